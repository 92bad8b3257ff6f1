package topics

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReaderStart resolves a start for readers without a subscription: cut and behind are as in meta.Subscription, and belong to
// the map that is returned, which is m's topic as it is now. The earliest start, or a time, lies after the messages that
// were dropped already. Errors: Invalid; Conflict if its segments change all the time.
func (s *Service) ReaderStart(ctx context.Context, m *Map, start Start) (_ *Map, cut map[queue.SegmentID]queue.Offset, behind queue.Epoch, err error) {
	resolve := s.cut
	if start.Kind == StartEarliest || start.Kind == StartTime && start.Time > 0 {
		retention, err := s.hasHadRetention(ctx, m)
		switch truncated := m.Topic.Start; {
		case err != nil:
			return nil, nil, 0, err
		case !retention && start.Kind == StartEarliest && (m.Topic.Depth == 0 || truncated.IsZero()):
			return m, truncated.Offsets(), truncated.Behind, nil // without going through the archive
		case retention, !truncated.IsZero():
			resolve = s.readableCut
		}
	}
	for range maxTries {
		if m, err = s.OpenID(ctx, m.Name, m.ID()); err != nil {
			return nil, nil, 0, err
		}
		if cut, behind, err = resolve(ctx, m, start); !errors.Is(err, errTorn) {
			return m, cut, behind, err
		}
	}
	return nil, nil, 0, tooBusy("resolve start", m.Name, false)
}

// FindEach is Find for different ids, in no order, without those that the topic does not have.
func (m *Map) FindEach(ctx context.Context, ids []queue.SegmentID) ([]*record.Segment, error) {
	var out []*record.Segment
	var absent []queue.SegmentID
	for _, id := range ids {
		if seg := m.Segment(id); seg != nil {
			out = append(out, seg)
		} else if !m.HasAllSegments() {
			absent = append(absent, id)
		}
	}
	found, err := m.find(ctx, absent)
	for _, seg := range found {
		out = append(out, &seg.Segment)
	}
	return out, err
}
