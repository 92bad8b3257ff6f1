package backlog

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minHoldAge keeps a slow handler on a topic with a short retention from counting as a hold, unless the disk is short of space.
const minHoldAge = time.Hour

// RetentionHold describes the finished messages that retention.consumed cannot drop, because it drops only the start of a
// segment, and an old message before them is unfinished. A job queue has none.
type RetentionHold struct {
	// Messages and Bytes are the totals of all segments. Bytes is estimated from each segment's mean size.
	Messages, Bytes uint64
	// Holder is the message with the most bytes behind it, and Visible is when it became visible.
	Holder      queue.MessageID
	HolderBytes uint64
	Visible     queue.Millis
}

func (h *RetentionHold) examine(c *segmentCount, now queue.Millis, disk *diskspace.Volume) {
	consumed, head := c.view.Retention.Consumed, c.view.Head
	if c.view.Map.Topic.FreesFinishedJobs() {
		return
	}
	var holder *unfinishedRange
	var unfinished queue.Offset
	for i := range c.ranges {
		r := &c.ranges[i]
		if r.existing == 0 {
			continue
		}
		if holder == nil {
			holder = r
		}
		unfinished += r.Hi - r.firstOffset
	}
	if consumed == 0 || holder == nil || holder.firstRef == nil || holder.firstOffset+unfinished >= head.Next {
		return
	}
	visible := holder.firstRef.VisibleAt()
	if age := now.Sub(visible); age < consumed || age < minHoldAge && !disk.Short() {
		return
	}
	finished := uint64(head.Next - holder.firstOffset - unfinished)
	bytes := uint64(float64(head.RetainedBytes()) / float64(head.Next-head.Start) * float64(finished))
	h.Messages, h.Bytes = h.Messages+finished, h.Bytes+bytes
	if bytes > h.HolderBytes {
		h.Holder, h.HolderBytes, h.Visible = queue.MessageID{Segment: c.seg.ID, Offset: holder.firstOffset}, bytes, visible
	}
}
