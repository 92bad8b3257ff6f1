package cursors

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// AddDrained records that a cursor is drained, and reports whether that was not cached yet.
func (s *Store) AddDrained(sub queue.SubscriptionID, seg queue.SegmentID) bool {
	_, known, _ := s.drained.PeekOrAdd(drainedID{sub, seg}, struct{}{})
	return !known
}

// drainedID identifies a drained cursor.
type drainedID struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}

// LoadDrained adds the drained segments that a subscription's record lists, unless the last of them is cached already.
func (s *Store) LoadDrained(sub *record.Subscription) {
	if n := len(sub.Drained); n == 0 || s.KnownDrained(sub.ID, sub.Drained[n-1]) {
		return
	}
	for _, seg := range sub.Drained {
		s.AddDrained(sub.ID, seg)
	}
}

// KnownDrained reports whether the cache lists a cursor as drained.
func (s *Store) KnownDrained(sub queue.SubscriptionID, seg queue.SegmentID) bool {
	return s.drained.Contains(drainedID{sub, seg})
}

// IsDrained reports whether a segment is known to have nothing left for a subscription, permanently.
func (s *Store) IsDrained(sub *record.Subscription, seg *record.Segment) bool {
	return sub.StartsAfter(seg) || s.KnownDrained(sub.ID, seg.ID)
}

// UndrainedSegments returns the segments in which a subscription may have messages left.
func (s *Store) UndrainedSegments(m *catalog.Map, sub *record.Subscription) []*record.Segment {
	s.LoadDrained(sub)
	return slices.DeleteFunc(slices.Clone(m.Segments), func(seg *record.Segment) bool { return s.IsDrained(sub, seg) })
}
