package backlog

import (
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeldAfter is how long a message must have been in flight to count as holding back its key.
const HeldAfter = time.Minute

// Sample is a subscription's position at one time. It comes from the stored offsets, so the difference between two samples
// covers the requests of all processes. Samples are stored as JSON.
type Sample struct {
	At queue.Millis `json:"at"`
	// Appended is the sum of the segments' ends. Unfinished counts the offsets that the subscription has yet to finish or
	// skip, so it includes messages outside its filter.
	Appended   uint64 `json:"appended"`
	Unfinished uint64 `json:"unfinished"`
	// Failing is Progress.Failing.
	Failing uint64 `json:"failing,omitempty"`
	// Segments is the number of segments in these sums, and Epoch the greatest of their epochs.
	Segments int         `json:"segments"`
	Epoch    queue.Epoch `json:"epoch"`
	// Delivery identifies the delivery of the oldest message in flight, if the subscription has rules by key.
	Delivery string `json:"delivery,omitempty"`
	// Deliverable is the sum of Status.Ready, InFlight and Delayed, and Dropped is Status.Dropped.
	Deliverable uint64 `json:"deliverable,omitempty"`
	Dropped     uint64 `json:"dropped,omitempty"`
	// NextExpiry is about when the first time to live of the deliverable messages ends, or 0.
	NextExpiry queue.Millis `json:"next_expiry,omitempty"`
}

// PositionOnly returns the sample with only the fields that the trend needs.
func (s Sample) PositionOnly() Sample {
	return Sample{At: s.At, Appended: s.Appended, Unfinished: s.Unfinished, Failing: s.Failing, Segments: s.Segments, Epoch: s.Epoch}
}

// Sample returns the subscription's current position.
func (e *Examination) Sample() Sample {
	st := &e.Status
	s := Sample{At: e.Now, Failing: e.Progress.Failing, Segments: len(e.segments), Deliverable: st.Ready + st.InFlight + st.Delayed, Dropped: st.Dropped}
	var oldest queue.Millis
	for _, c := range e.segments {
		s.Appended += uint64(c.status.End)
		s.Epoch = max(s.Epoch, c.seg.Epoch)
		for i := range c.ranges {
			r := &c.ranges[i]
			s.Unfinished += uint64(r.Hi - min(r.Hi, max(r.Lo, c.view.Start)))
			if r.existing > 0 && r.firstRef != nil {
				s.NextExpiry = queue.Earlier(s.NextExpiry, r.firstRef.MinExpires)
			}
			if e.mayHoldKey(r) && r.firstRef != nil && (oldest == 0 || r.firstRef.VisibleAt() < oldest) {
				oldest = r.firstRef.VisibleAt()
				s.Delivery = deliveryID(c, r)
			}
		}
	}
	return s
}

// Comparable reports whether an earlier sample covers the same segments, apart from those that were created since.
func (e *Examination) Comparable(earlier Sample) bool {
	segments := 0
	for _, c := range e.segments {
		if c.seg.Epoch <= earlier.Epoch {
			segments++
		}
	}
	return segments == earlier.Segments
}

// MarkHolders marks the messages that have been in flight for HeldAfter, so that Inspect finds what waits for them. It
// reports whether there are any. A claim that does not store when it began is no younger than its segment's last claim,
// or than a sample that names it.
func (e *Examination) MarkHolders(earlier []Sample) bool {
	isOld := func(at queue.Millis) bool { return at != 0 && e.Now.Sub(at) >= HeldAfter }
	for _, c := range e.segments {
		for i := range c.ranges {
			r := &c.ranges[i]
			sampled := func(s Sample) bool { return isOld(s.At) && s.Delivery == deliveryID(c, r) }
			if e.mayHoldKey(r) && (r.entry.inFlightFor >= HeldAfter || isOld(c.lastClaim) || slices.ContainsFunc(earlier, sampled)) {
				r.longInFlight = true
				e.hasHolders = true
			}
		}
	}
	return e.hasHolders
}

// mayHoldKey reports whether r is in flight without failing, while other messages may be waiting for it.
func (e *Examination) mayHoldKey(r *unfinishedRange) bool {
	mayWait := e.sub.TracksKeys() && e.Status.Ready > 0 || e.Progress.MayHaveFollowers
	return mayWait && r.state == stateInFlight && r.existing > 0 && !r.failing()
}

func deliveryID(c *segmentCount, r *unfinishedRange) string {
	return fmt.Sprintf("%s-%d/%d", c.seg.ID, r.Lo, r.entry.attempts)
}
