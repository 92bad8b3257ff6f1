package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// The map of a sealed topic has all segments that there will ever be. Its last ones have closed heads and no successors.

func isSealed(m *topics.Map) bool { return m.Topic.State == record.TopicSealed }

// atEnd reports whether the call has found that its subscription will never get another message. It makes no store call.
func (s *Service) atEnd(c *call) bool {
	return isSealed(c.m) && !c.m.Partial() &&
		!slices.ContainsFunc(c.m.Segments, func(seg *record.Segment) bool { return !c.drained[seg.ID] && !s.isDrained(c, seg) })
}

// stillMeant reports whether the names of a request lead to what the call has looked at. Consumers stop at the end, so it must not
// be that of a topic which a link has just left: the call has refreshed its map by id. After an error the next look decides.
func (s *Service) stillMeant(ctx context.Context, req *ClaimRequest, c *call) bool {
	m, err := s.Topics.Open(ctx, req.Topic)
	if err != nil {
		return false
	}
	sub := m.Subscriptions[req.Subscription]
	return isSealed(m) && sub != nil && sub.ID == c.sub.ID
}

// atEnd is End, by the counts.
func (st *Status) atEnd(m *topics.Map) bool {
	return isSealed(m) && st.Ready+st.InFlight+st.Delayed == 0 &&
		!slices.ContainsFunc(st.Segments, func(seg SegmentStatus) bool { return !seg.closed })
}
