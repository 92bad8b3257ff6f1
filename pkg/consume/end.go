package consume

import (
	"slices"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/topics"
)

// The map of a sealed topic has all segments that there will ever be. Its last ones have closed heads and no successors.

func isSealed(m *topics.Map) bool { return m.Topic.State == meta.TopicSealed }

// atEnd reports whether the call has found that its subscription will never get another message. It makes no store call.
func (s *Service) atEnd(c *call) bool {
	return isSealed(c.m) && !c.m.Partial() &&
		!slices.ContainsFunc(c.m.Segments, func(seg *meta.Segment) bool { return !c.drained[seg.ID] && !s.isDrained(c, seg) })
}

// atEnd is End, by the counts.
func (st *Status) atEnd(m *topics.Map) bool {
	return isSealed(m) && st.Ready+st.InFlight+st.Delayed == 0 &&
		!slices.ContainsFunc(st.Segments, func(seg SegmentStatus) bool { return !seg.closed })
}
