package topics

import (
	"context"
	"errors"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A status examines about maxLostRefs refs that the compactor has not reached yet, and at least minLostRefs of each segment. It
// begins with the oldest, whose payloads expire first.
const (
	maxLostRefs = 100_000
	minLostRefs = 2_000
)

// Loss describes the messages that a raised retention age cannot save, because their payload records expire by the former age.
type Loss struct {
	// Segments has the segments with lost messages. It is empty if nothing is lost.
	Segments map[queue.SegmentID]record.LostMessages
	// More means that some refs were not examined; the compactor completes the count.
	More bool
}

// Total returns the number of lost messages and the size of their bodies.
func (l Loss) Total() (messages, bytes uint64) {
	for _, lost := range l.Segments {
		messages, bytes = messages+lost.Messages, bytes+lost.Bytes
	}
	return messages, bytes
}

// raisesAge reports whether stored payload records may expire too early after a patch. Setting the same age again counts too:
// it repairs a raise that an earlier version made without moving any payloads.
func (s *Service) raisesAge(old *record.Topic, patch *wire.TopicPatch) bool {
	if patch.Retention == nil || patch.Retention.Age == nil {
		return false
	}
	if swept := s.payloads.SweptUntil; s.payloads.Disabled && (swept == 0 || old.Depth == 0 && old.Created > swept) {
		return false // no payload of this topic has expired, and none will
	}
	age, was := amount.FromSeconds(*patch.Retention.Age), old.Config.Retention.Age
	return age == 0 || was != 0 && age >= was
}

// subtractLost completes the status of a topic whose age was raised. It adds the losses that the compactor has not recorded yet
// to those that it has, so that the counts are right even while no compactor runs.
func (s *Service) subtractLost(ctx context.Context, st *Status) error {
	move := &st.Retained.Move
	st.MovingPayloads = !s.payloads.Disabled && !move.Finished(st.Topic)
	heads, err := s.headsWithLoss(ctx, st, move)
	if err != nil {
		return err
	}
	lost, more := make([]record.LostMessages, len(heads)), make([]bool, len(heads))
	budget := max(maxLostRefs/max(len(heads), 1), minLostRefs)
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for i, head := range heads {
		g.Go(func() (err error) {
			lost[i], more[i], err = s.countLost(gctx, st.Topic, head, move.Resume(st.Topic, head), budget)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	st.Lost = Loss{Segments: make(map[queue.SegmentID]record.LostMessages), More: slices.Contains(more, true)}
	for i, head := range heads {
		if lost[i].Messages > 0 {
			st.Lost.Segments[head.Segment] = lost[i]
		}
	}
	messages, bytes := st.Lost.Total()
	st.Messages, st.Bytes = st.Messages-min(st.Messages, messages), st.Bytes-min(st.Bytes, bytes)
	return nil
}

// headsWithLoss returns the heads of the segments that may have lost messages, as the topic sees them.
func (s *Service) headsWithLoss(ctx context.Context, st *Status, move *record.PayloadMove) ([]*record.Head, error) {
	unread := make(map[queue.SegmentID]bool)
	if move.Finished(st.Topic) {
		for id := range move.Segments {
			unread[id] = true
		}
	} else if !st.HasAllSegments() {
		for seg, err := range st.older(ctx, "", 0) {
			if err != nil {
				return nil, err
			}
			unread[seg.ID] = true
		}
	}
	heads := slices.Clone(st.heads)
	for _, head := range heads {
		delete(unread, head.Segment)
	}
	items, err := meta.GetEach(ctx, s.meta, slices.Sorted(maps.Keys(unread)), record.HeadKey)
	for _, item := range items {
		if head, ok := item.Record.(*record.Head); ok {
			heads = append(heads, st.VisibleHead(head))
		}
	}
	return heads, err
}

// countLost adds the lost messages from at.Next on to those below. more is true if it stopped before the end of the segment.
func (s *Service) countLost(ctx context.Context, t *record.Topic, head *record.Head, at record.SegmentMove, budget int) (_ record.LostMessages, more bool, _ error) {
	now := s.clock.Millis()
	err := s.walk(ctx, head, record.OffsetRange{Lo: at.Next, Hi: head.Next}, func(first queue.Offset, ref *record.Ref) bool {
		if more = budget == 0; more {
			return false
		}
		budget--
		if s.payloads.Status(ref, t.Config.Retention, now) == record.PayloadLost {
			at.Lost.Add(head, first, ref)
		}
		return true
	})
	if errors.Is(err, errTorn) || queue.Is(err, queue.KindNotFound) {
		return at.Lost, true, nil // retention has dropped the pages since the head was read
	}
	return at.Lost, more, err
}
