package backlog

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file describes a subscription's unfinished messages one by one.

// PendingState is the state of a message that a subscription has not finished. The values are those of the HTTP API.
type PendingState string

// The states of an unfinished message.
const (
	// PendingReady means that the message waits only for its turn, and that no delivery has been counted against it.
	PendingReady PendingState = "ready"
	// PendingInFlight means that the message is in a claim that has not expired.
	PendingInFlight PendingState = "in_flight"
	// PendingWaiting means that the message was released, or that its claim has expired, and that it waits for a retry.
	PendingWaiting PendingState = "waiting"
)

// PendingMessage is a message that a subscription has not finished, without its body.
type PendingMessage struct {
	ID queue.MessageID
	// Key is empty if the message has none, or if its index is unreadable.
	Key   []byte
	State PendingState
	// Attempts counts the deliveries so far, including one that is in flight.
	Attempts uint32
	// Reason is why the last finished attempt failed, if that is known.
	Reason string
	// Visible is when the message became visible in its topic; 0 if its ref is unreadable.
	Visible queue.Millis
	// Created is when it was sent, and JobID as for logview.JobID. Both are zero without its ref, for which a placeholder may stand.
	Created queue.Millis
	JobID   string
	// Started is when the claim of a job in flight began, less the time that its attempt had run before a postponement.
	Started queue.Millis
	// Claimed is set if a claim has the message, even an expired one.
	Claimed bool
	// ClaimExpires is set while the message is in flight.
	ClaimExpires queue.Millis
	// InFlightFor is a lower bound of how long the message has been in flight since its last failed delivery, if any.
	InFlightFor time.Duration
	// NextAttempt is when a waiting message can be claimed again. It is in the past if the message is due.
	NextAttempt queue.Millis
	// Consumer identifies the consumer that holds the message, or whose claim on it has expired.
	Consumer record.ConsumerHash
	// Progress is the last that a job's handler has reported. Only ListPending sets it.
	Progress []byte
	// Overdue is set if the message is in flight, and its consumer has reported that the handler ignores its timeout. Behind, unless nil,
	// is the earlier message of its key for which it waits in that consumer. MessageStatusIn sets neither; see ExplainInFlight.
	Overdue bool
	Behind  *queue.MessageID
}

// HasConsumer reports whether Consumer is set.
func (m PendingMessage) HasConsumer() bool { return m.Consumer != record.ConsumerHash{} }

// pendingRange is a part of a claim or a retry: consecutive unfinished messages with the same state.
type pendingRange struct {
	record.OffsetRange
	state    PendingState
	attempts uint32
	reason   string
	// until is when the claim expires if the messages are in flight, and when they are due if they are waiting.
	until queue.Millis
	// inFlightFor is as in PendingMessage.
	inFlightFor time.Duration
	// claim or retry is the entry of the cursor record that has the messages. Both are nil if no claim has reached them.
	claim *record.Claim
	retry *record.Retry
}

// pendingRanges returns the claim parts and the retries of a cursor record in offset order.
func pendingRanges(sub *record.Subscription, cur *record.Cursor, now queue.Millis) []pendingRange {
	var out []pendingRange
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			r := pendingRange{OffsetRange: p.OffsetRange, state: PendingInFlight, attempts: claim.Attempt, reason: claim.Reason, until: p.Expires}
			r.claim = &claim
			if p.Expires <= now {
				r.state, r.reason, r.until = PendingWaiting, cursors.ExpiryReason(&claim, p.Excuse), sub.RedeliverAt(claim.Attempt, p)
				r.attempts = cursors.AttemptsAfterExpiry(&claim, p.Excuse)
			} else {
				r.inFlightFor = cur.InFlightFor(sub, &claim, now)
			}
			out = append(out, r)
		}
	}
	for _, retry := range cur.Retries {
		r := pendingRange{
			OffsetRange: retry.OffsetRange, state: PendingWaiting, attempts: retry.Attempts, reason: cursors.RetryReason(&retry), until: retry.NotBefore,
		}
		if cur.Leaves.Distribution.Marks(retry) {
			r.until = 0 // they were claimable before their distribution
		}
		// Messages that were skipped behind their key or deferred by fairness are stored as retries too.
		r.retry = &retry
		if retry.Attempts == 0 && r.until <= now && cursors.Interruptions(r.reason) == 0 {
			r.state = PendingReady
		}
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b pendingRange) int { return cmp.Compare(a.Lo, b.Lo) })
	return out
}

// cutTo returns the parts of ranges that lie within offsets, which are ascending.
func cutTo(ranges []pendingRange, offsets []record.OffsetRange) (out []pendingRange) {
	for _, r := range ranges {
		for _, part := range rangeset.Intersect([]record.OffsetRange{r.OffsetRange}, offsets) {
			r.OffsetRange = part
			out = append(out, r)
		}
	}
	return out
}

// offsetsOf returns the offsets of ranges, which are ascending.
func offsetsOf(ranges []pendingRange) (out []record.OffsetRange) {
	for i := range ranges {
		out = rangeset.Append(out, ranges[i].OffsetRange)
	}
	return out
}

// validateFilter validates a state by which a request selects messages. The empty state selects both.
func (state PendingState) validateFilter() error {
	if state != "" && state != PendingInFlight && state != PendingWaiting {
		return queue.Invalid("state", nil, "must be %s or %s", PendingInFlight, PendingWaiting)
	}
	return nil
}

// message returns what the cursor knows about the message at off. describe adds the rest.
func (r *pendingRange) message(seg queue.SegmentID, off queue.Offset) PendingMessage {
	msg := PendingMessage{ID: queue.MessageID{Segment: seg, Offset: off}, State: r.state, Attempts: r.attempts, Reason: r.reason}
	if r.claim != nil {
		msg.Consumer, msg.Claimed = record.ConsumerOf(r.claim.ID), true
	}
	switch r.state {
	case PendingInFlight:
		msg.ClaimExpires, msg.InFlightFor, msg.Started = r.until, r.inFlightFor, r.claim.FirstDelivered
	case PendingWaiting:
		msg.NextAttempt = r.until
	case PendingReady:
	}
	return msg
}

// describe sets the key, the times and the job ID of a message of the view's segment, which may cost a read of its page and one of its
// index. They stay empty if those are permanently unreadable. exists is false if the message is dropped,
// which the cursor learns only from the next claim.
func describe(ctx context.Context, v *logview.View, msg *PendingMessage) (exists bool, _ error) {
	off := msg.ID.Offset
	loc, ok, truncated, err := v.Locate(ctx, off)
	switch {
	case logview.IsUnreadable(err):
		return true, nil
	case err != nil || truncated || !ok:
		return false, err
	}
	msg.Visible = loc.Ref.VisibleAt()
	if !loc.Ref.Dropped() {
		msg.Created, msg.JobID = loc.Ref.Created, logview.JobID(v.Map.Topic, loc, off, nil)
	}
	if cursors.DroppedOf(v, loc.Ref, v.Now) == cursors.AllDropped {
		return false, nil
	}
	if loc.Ref.Kind == record.RefPayload {
		msg.Key = loc.Ref.Key
		return true, nil
	}
	index, loc, err := v.BatchIndex(ctx, loc)
	if index == nil {
		return err == nil, err
	}
	entry, ok := index.Entry(int(loc.Ref.First) + int(off-loc.Offset))
	if !ok {
		return true, nil // the ref points outside its batch
	}
	msg.Key, msg.JobID = slices.Clone(entry.Key), logview.JobID(v.Map.Topic, loc, off, entry.Headers)
	return !cursors.HasExpired(segment.ExpiryOf(loc.Ref, &entry.Record), v.Now), nil
}
