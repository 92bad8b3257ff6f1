package topics

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReaderStart resolves a start for readers without a subscription: cut and behind are as in meta.Subscription, and belong to
// the map that is returned, which is m's topic as it is now. Errors: Invalid; Conflict if its segments change all the time.
func (s *Service) ReaderStart(ctx context.Context, m *Map, start Start) (_ *Map, cut map[queue.SegmentID]queue.Offset, behind queue.Epoch, err error) {
	if start.Kind == StartEarliest {
		cut, behind, err = m.earliest(ctx)
		return m, cut, behind, err
	}
	for range maxTries {
		if m, err = s.OpenID(ctx, m.Name, m.ID()); err != nil {
			return nil, nil, 0, err
		}
		if cut, behind, err = s.cut(ctx, m, start); !errors.Is(err, errTorn) {
			return m, cut, behind, err
		}
	}
	return nil, nil, 0, tooBusy("resolve start", m.Name, false)
}

// FindEach is Find for different ids, in no order, without those that the topic does not have.
func (m *Map) FindEach(ctx context.Context, ids []queue.SegmentID) ([]*meta.Segment, error) {
	var out []*meta.Segment
	var absent []queue.SegmentID
	for _, id := range ids {
		if seg := m.Segment(id); seg != nil {
			out = append(out, seg)
		} else if !m.Whole() {
			absent = append(absent, id)
		}
	}
	found, err := m.find(ctx, absent)
	for _, seg := range found {
		out = append(out, &seg.Segment)
	}
	return out, err
}
