package backlog

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file derives the facts that package diagnose needs from the records that a status reads anyway.

// RepeatedFailures is the number of failed deliveries from which a message counts as failing even while it is due or in
// flight again. A single failure is normal.
const RepeatedFailures = 2

// PersistentFailures is the number of failures from which those of one message are not transient.
const PersistentFailures = 3

// RepeatedInterruptions is the number of stops in a row from which a message makes no headway.
const RepeatedInterruptions = 3

// Examination is a Status with the facts that explain it. It is not safe for concurrent use.
type Examination struct {
	// Now is when the subscription was read.
	Now      queue.Millis
	Status   Status
	Progress Progress
	// Damaged are the segments that Progress.DamagedSegments counts.
	Damaged []queue.SegmentID
	// Claimed counts the messages in claims by their consumer.
	Claimed map[record.ConsumerHash]ClaimedCount

	sub      *record.Subscription
	segments []*segmentCount
	// opensByKey is the result of cursors.Store.OpensByKey.
	opensByKey bool
	// retained is nil unless retention may have dropped messages.
	retained *record.Retained
	// longest is the message of Progress.LongestInFlight, or nil.
	longest *position
	// overdue is the first of the messages that Progress.Overdue counts, or nil.
	overdue *position
	// hasHolders is the result of MarkHolders.
	hasHolders bool
}

// ClaimedCount counts the messages in the live and in the expired claims of a consumer.
type ClaimedCount struct{ InFlight, Expired uint64 }

// Progress describes how a subscription's unfinished messages are moving. A time is 0 if it is unknown or does not apply.
type Progress struct {
	// LastClaim is when a claim last took or skipped messages.
	LastClaim queue.Millis
	// LastAppend is when the topic last received messages.
	LastAppend queue.Millis
	// ClaimableSince is since when a message has been waiting for a claim, ignoring the rules by key. DeadLetters is set if
	// that message is a dead letter.
	ClaimableSince queue.Millis
	DeadLetters    bool
	// OldestClaimable is when the oldest message that a claim could take became visible, even if it has been delivered since.
	OldestClaimable queue.Millis
	// OldestWaiting is the same for all messages that are not in flight, and OldestPersistentFailure for those that have failed
	// PersistentFailures times, in any state.
	OldestWaiting, OldestPersistentFailure queue.Millis
	// FinishedAfterOldest counts the messages that are finished or skipped, after the first unfinished one of their segment.
	FinishedAfterOldest uint64
	// RetryDueSince is since when a failed message has been due.
	RetryDueSince queue.Millis
	// Expired counts the messages that are due because their claim expired.
	Expired uint64
	// LongestInFlight is the largest PendingMessage.InFlightFor. It continues when a claim is extended, or released uncounted
	// and claimed again. It restarts after a failed delivery.
	LongestInFlight time.Duration
	// SecondsInFlight is the sum of that time over all messages in flight.
	SecondsInFlight float64
	// Overdue counts the messages in flight whose handlers were reported to ignore their timeout.
	Overdue uint64
	// MayHaveFollowers is set if messages in flight may be waiting for an earlier one of their key, in the same consumer.
	MayHaveFollowers bool

	// HeldByLimit counts the ready messages of the segments that have reached MaxInFlight. FirstClaimEnd and LastClaimEnd are
	// when the claims in those segments expire.
	HeldByLimit                 uint64
	FirstClaimEnd, LastClaimEnd queue.Millis

	// Failing counts the messages that wait for a delay or have failed repeatedly, except for unreadable and exhausted ones.
	// BackingOff counts those among them whose delay has not ended, and NextAttempt is when the first delay ends.
	Failing, BackingOff uint64
	NextAttempt         queue.Millis
	// MostFailures is the largest number of failed deliveries of such a message.
	MostFailures uint32
	// Postponed counts the messages whose last delivery a handler has postponed. They are not failing.
	Postponed uint64
	// Interrupted counts the messages that stops have interrupted RepeatedInterruptions times, and MostInterruptions is the maximum.
	Interrupted       uint64
	MostInterruptions int
	// Exhausted counts the messages that wait to be moved to the dead-letter topic.
	Exhausted uint64

	// DamagedSegments counts the segments whose cursor, head or refs are unreadable.
	DamagedSegments int
	// Ahead has the cursors that are beyond the end of their segments.
	Ahead []record.CursorAhead

	// AgeDeadline is when the retention age ends for the first message that is not in flight, and TTLDeadline when the first
	// time to live does.
	AgeDeadline, TTLDeadline queue.Millis
	// BacklogBytes estimates the size of all bodies from the oldest unfinished message of each segment on.
	BacklogBytes uint64
	// RetentionHold is what old unfinished messages keep from being dropped.
	RetentionHold RetentionHold
	// Aged counts the messages, among Status.Dropped, that a longer retention age would bring back. LastDrop is the latest
	// time at which Status.Dropped can have grown.
	Aged     uint64
	LastDrop queue.Millis
	// NewestDropped is the latest time at which one of these messages can have become visible.
	NewestDropped queue.Millis
	// ExpiredUnread is a lower bound of the messages that passed their time to live unfinished, within the last day and since
	// the subscription started. It omits those that a claim has skipped since. ExpiredFailing counts those among them that
	// waited for a retry. LastExpiry is about when the last one did.
	ExpiredUnread, ExpiredFailing uint64
	LastExpiry                    queue.Millis

	// Clock has what a wrong clock has left behind.
	Clock ClockErrors
}

// Examine is like StatusOf, but Status.Dropped includes Progress.Aged. It makes the same store calls unless messages were
// dropped or have expired, or a handler has ever been overdue. A segment whose cursor or head is corrupt is not an error: it is left out
// of the Status, and counted in Progress.DamagedSegments.
func (s *Service) Examine(ctx context.Context, m *catalog.Map, sub *record.Subscription, reads int64) (*Examination, error) {
	e, err := s.count(ctx, m, sub, reads)
	if err != nil {
		return nil, err
	}
	e.Claimed = make(map[record.ConsumerHash]ClaimedCount)
	for _, c := range e.segments {
		if c.err != nil || c.counter.damaged {
			e.Progress.DamagedSegments++
			e.Damaged = append(e.Damaged, c.seg.ID)
		}
		if c.err == nil {
			e.examineSegment(c)
			e.Progress.RetentionHold.examine(c, e.Now, s.Disk)
		}
	}
	if e.Status.InFlight > 0 {
		overdue, err := s.Cursors.ReadOverdue(ctx, e.sub)
		if err != nil {
			return nil, err
		}
		e.examineOverdue(overdue)
	}
	if err := e.examineExpiry(ctx, m); err != nil {
		return nil, err
	}
	if err := e.examineLoss(ctx, m); err != nil {
		return nil, err
	}
	return e, nil
}

func (e *Examination) examineSegment(c *segmentCount) {
	p := &e.Progress
	p.LastClaim = max(p.LastClaim, c.lastClaim)
	p.LastAppend = max(p.LastAppend, c.view.Head.LastAppend)
	p.Clock.examine(c, e.Now)
	if c.view.IsBeyondHead(c.status.Next) {
		p.Ahead = append(p.Ahead, record.CursorAhead{Segment: c.seg.ID, End: c.status.End, Next: c.status.Next})
	}
	atLimit := c.status.InFlight >= uint64(e.sub.MaxInFlight) && c.status.Ready > 0
	if atLimit {
		p.HeldByLimit += c.status.Ready
	}
	first, unfinished := c.status.End, uint64(0)
	for i := range c.ranges {
		r := &c.ranges[i]
		if r.existing == 0 {
			continue
		}
		first, unfinished = min(first, r.firstOffset), unfinished+uint64(r.Len())
		e.examineFailures(r)
		e.examineClaim(r)
		e.examineInFlight(c, r)
		switch {
		case r.state != stateInFlight && r.firstRef != nil:
			e.examineWaiting(r, c.view.Retention)
		case r.state == stateInFlight && atLimit:
			p.FirstClaimEnd, p.LastClaimEnd = queue.Earlier(p.FirstClaimEnd, r.entry.until), max(p.LastClaimEnd, r.entry.until)
		}
	}
	p.FinishedAfterOldest += excess(uint64(c.status.End-first), unfinished)
	if n := c.counter.refMessages; n > 0 {
		p.BacklogBytes += uint64(float64(c.counter.refBytes) / float64(n) * float64(c.status.End-first))
	}
}

func (e *Examination) examineClaim(r *unfinishedRange) {
	if r.entry.claim == nil {
		return
	}
	consumer := record.ConsumerOf(r.entry.claim.ID)
	count := e.Claimed[consumer]
	if r.state == stateInFlight {
		count.InFlight += r.existing
	} else {
		count.Expired += r.existing
	}
	e.Claimed[consumer] = count
	e.Progress.MayHaveFollowers = e.Progress.MayHaveFollowers || count.InFlight > 1 && handlesKeysInTurn(e.sub)
}

func (e *Examination) examineFailures(r *unfinishedRange) {
	p := &e.Progress
	if r.entry.state == PendingWaiting && r.entry.until <= e.Now {
		p.RetryDueSince = queue.Earlier(p.RetryDueSince, r.entry.until)
		if r.entry.reason == cursors.ReasonClaimExpired {
			p.Expired += r.existing
		}
	}
	if r.firstRef != nil && r.failures() >= PersistentFailures {
		p.OldestPersistentFailure = queue.Earlier(p.OldestPersistentFailure, r.firstRef.VisibleAt())
	}
	if r.keepsBeingInterrupted() {
		p.Interrupted += r.existing
		p.MostInterruptions = max(p.MostInterruptions, cursors.Interruptions(r.entry.reason))
	}
	switch {
	case e.isExhausted(r):
		p.Exhausted += r.existing
	case r.postponed():
		p.Postponed += r.existing
	case r.failing() && !r.unreadable():
		p.Failing, p.MostFailures = p.Failing+r.existing, max(p.MostFailures, r.failures())
		if r.state == stateHidden {
			p.BackingOff, p.NextAttempt = p.BackingOff+r.existing, queue.Earlier(p.NextAttempt, r.entry.until)
		}
	}
}

// examineWaiting examines a range that is not in flight, and whose first ref is known.
func (e *Examination) examineWaiting(r *unfinishedRange, retention record.Retention) {
	p, ref := &e.Progress, r.firstRef
	if since := max(ref.VisibleAt(), r.entry.until); r.entry.until <= e.Now && since == queue.Earlier(p.ClaimableSince, since) {
		p.ClaimableSince = since
		_, p.DeadLetters = batch.Headers(ref.Headers).Get(queue.HeaderDeadSourceTopic)
	}
	if r.entry.until <= e.Now {
		p.OldestClaimable = queue.Earlier(p.OldestClaimable, ref.VisibleAt())
	}
	p.OldestWaiting = queue.Earlier(p.OldestWaiting, ref.VisibleAt())
	p.AgeDeadline = queue.Earlier(p.AgeDeadline, retention.ExpiresAt(ref))
	if ref.MinExpires > e.Now {
		p.TTLDeadline = queue.Earlier(p.TTLDeadline, ref.MinExpires)
	} else {
		p.TTLDeadline = queue.Earlier(p.TTLDeadline, ref.MaxExpires)
	}
}

// failing reports whether the messages of r wait for a delay or for the dead-letter topic, or have failed repeatedly.
func (r *unfinishedRange) failing() bool {
	return !r.postponed() && (r.state == stateHidden || r.failures() >= RepeatedFailures)
}

func (r *unfinishedRange) postponed() bool { return r.entry.reason == queue.ReasonPostponed }

func (r *unfinishedRange) keepsBeingInterrupted() bool {
	return cursors.Interruptions(r.entry.reason) >= RepeatedInterruptions
}

func (e *Examination) isExhausted(r *unfinishedRange) bool {
	return r.state == stateHidden && e.sub.Exhausted(r.entry.attempts)
}

// failures returns how many deliveries of the messages have failed.
func (r *unfinishedRange) failures() uint32 {
	if r.state == stateInFlight {
		return r.entry.attempts - 1
	}
	return r.entry.attempts
}
