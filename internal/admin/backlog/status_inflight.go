package backlog

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeldMessage is a message in flight.
type HeldMessage struct {
	PendingMessage
	// ClaimedSuccessors counts the later messages of its key that are in flight too, if the subscription is ordered by key.
	// Their consumer handles them only after this message. The count is a lower bound.
	ClaimedSuccessors uint64
}

// examineInFlight adds up the time in flight, and notes a range if it has been in flight longer than all earlier ones.
func (e *Examination) examineInFlight(c *segmentCount, r *unfinishedRange) {
	if r.state != stateInFlight {
		return
	}
	e.Progress.SecondsInFlight += r.entry.inFlightFor.Seconds() * float64(r.Len())
	if e.longest == nil || r.entry.inFlightFor > e.Progress.LongestInFlight {
		e.longest = &position{c, r, r.firstOffset}
		e.Progress.LongestInFlight = r.entry.inFlightFor
	}
}

// examineOverdue finds the messages in flight that the list names.
func (e *Examination) examineOverdue(list cursors.Overdue) {
	for _, c := range e.segments {
		for i := range c.ranges {
			r := &c.ranges[i]
			if r.state != stateInFlight {
				continue
			}
			r.overdue = list.In(c.seg.ID, r.entry.claim.ID, r.OffsetRange)
			e.Progress.Overdue += uint64(len(r.overdue))
			if e.overdue == nil && len(r.overdue) > 0 {
				e.overdue = &position{c, r, r.overdue[0]}
			}
		}
	}
}

// Redelivery is a claim of messages that have failed before, and a time at which it existed. It is stored as JSON.
type Redelivery struct {
	Claim string       `json:"claim"`
	Since queue.Millis `json:"since"`
}

// TrackRedelivery corrects Progress.LongestInFlight with an earlier result, because the claims of an SQS queue store the time
// of the first delivery instead of their own. It returns that result while its claim lasts. Otherwise it returns the claim
// that may have lasted longest, or zero if none can have lasted for HeldAfter.
func (e *Examination) TrackRedelivery(earlier Redelivery) (tracked Redelivery) {
	if !e.sub.KeepFirstDelivery || e.sub.Trigger.IsAsync() {
		return Redelivery{}
	}
	oldest := e.Now.Add(-HeldAfter)
	for _, c := range e.segments {
		for i := range c.ranges {
			r := &c.ranges[i]
			if r.state != stateInFlight || r.existing == 0 || r.entry.attempts == 1 {
				continue
			}
			claim := fmt.Sprintf("%x", r.entry.claim.ID)
			if claim == earlier.Claim {
				r.entry.inFlightFor = max(r.entry.inFlightFor, e.Now.Sub(earlier.Since))
				e.examineInFlight(c, r)
				return earlier
			}
			if first := r.entry.claim.FirstDelivered; first <= oldest {
				oldest, tracked = first, Redelivery{Claim: claim, Since: e.Now.Add(-r.entry.inFlightFor)}
			}
		}
	}
	return tracked
}

// heldMessage describes a message in flight, or else the earlier one of its key for which it waits. It returns nil if p is nil.
func (e *Examination) heldMessage(ctx context.Context, p *position) *HeldMessage {
	if p == nil {
		return nil
	}
	held := &HeldMessage{PendingMessage: *p.describe(ctx)}
	if !e.sub.OrderedByKey() || len(held.Key) == 0 {
		return held
	}
	c, key, first := p.segment, logview.HashKey(held.Key), *p
	refs := &readLimit{limit: keyScanRefs}
	for i := range c.ranges {
		r := &c.ranges[i]
		if r.state != stateInFlight || record.ConsumerOf(r.entry.claim.ID) != held.Consumer {
			continue
		}
		e.eachMessage(ctx, c, r, refs, func(m examined) bool {
			if m.key == key && m.offset < first.offset && !held.Overdue {
				first = m.position
			}
			if m.key == key && m.offset != p.offset && m.offset >= first.offset {
				held.ClaimedSuccessors++
			}
			return true
		})
	}
	if first != *p {
		held.PendingMessage = *first.describe(ctx)
	}
	return held
}
