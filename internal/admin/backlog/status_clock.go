package backlog

import (
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxHarmlessLead is how far a segment's last commit may be in the future before that is reported. A smaller lead only
// delays compaction and retention a little.
const maxHarmlessLead = 3 * time.Hour

// ClockErrors describes stored times that are further ahead than a correct clock can have set them.
//
// They are reported and not corrected, because this process's clock may be the wrong one. Ending a claim early would
// then deliver its messages to two consumers at once, and a head's time is what rejects late appends.
type ClockErrors struct {
	// Claimed and Waiting count the messages whose claim or retry delay ends too late, at the latest at HiddenUntil.
	Claimed, Waiting uint64
	HiddenUntil      queue.Millis
	// Segment is an open segment whose last commit, at LastAppend, is in the future. Until then its new pages count as too
	// young to merge or delete.
	Segment    queue.SegmentID
	LastAppend queue.Millis
}

func (e *ClockErrors) examine(c *segmentCount, now queue.Millis) {
	if head := c.view.Head; !head.Sealed && head.LastAppend > max(e.LastAppend, now.Add(maxHarmlessLead)) {
		e.Segment, e.LastAppend = c.seg.ID, head.LastAppend
	}
	for i := range c.ranges {
		r := &c.ranges[i]
		longest := queue.MaxReleaseDelay
		if r.state == stateInFlight {
			longest = queue.MaxVisibilityTimeout
		}
		if r.entry.until <= now.Add(longest+queue.ClockSlack) || r.existing == 0 {
			continue
		}
		e.HiddenUntil = max(e.HiddenUntil, r.entry.until)
		if r.state == stateInFlight {
			e.Claimed += r.existing
		} else {
			e.Waiting += r.existing
		}
	}
}
