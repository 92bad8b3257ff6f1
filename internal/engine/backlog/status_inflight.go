package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/logview"
)

// HeldMessage is a message in flight.
type HeldMessage struct {
	PendingMessage
	// ClaimedSuccessors counts the later messages of its key that are in flight too, if the subscription is ordered by key.
	// Their consumer handles them only after this message. The count is a lower bound.
	ClaimedSuccessors uint64
}

// examineInFlight notes a range if it has been in flight longer than all earlier ones.
func (e *Examination) examineInFlight(c *segmentCount, r *unfinishedRange) {
	if r.state == stateInFlight && (e.longest == nil || r.entry.inFlightFor > e.Progress.LongestInFlight) {
		e.longest = &position{c, r, r.firstOffset}
		e.Progress.LongestInFlight = r.entry.inFlightFor
	}
}

// longestInFlight describes the message that has been in flight longest. It returns nil if none is in flight.
func (e *Examination) longestInFlight(ctx context.Context) *HeldMessage {
	if e.longest == nil {
		return nil
	}
	held := &HeldMessage{PendingMessage: *e.longest.describe(ctx)}
	if !e.sub.OrderedByKey() || len(held.Key) == 0 {
		return held
	}
	c, key := e.longest.segment, logview.HashKey(held.Key)
	refs := &readLimit{limit: keyScanRefs}
	for i := range c.ranges {
		r := &c.ranges[i]
		if r.state != stateInFlight || r.Hi <= e.longest.offset+1 {
			continue
		}
		e.eachMessage(ctx, c, r, refs, func(m examined) bool {
			if m.key == key && m.offset > e.longest.offset {
				held.ClaimedSuccessors++
			}
			return true
		})
	}
	return held
}
