package streams

import (
	"context"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// doubling sends a transaction twice, and cannot read from then on.
type doubling struct {
	meta.Store
	sent bool
}

func (s *doubling) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	_, err := s.Store.Transact(ctx, ops)
	s.sent = err == nil
	return s.Store.Transact(ctx, ops)
}

func (s *doubling) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.sent {
		return meta.Item{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func TestConditionalCallThatCannotFindItselfIsUnknown(t *testing.T) {
	r := newRig(t)
	r.create("a", topics.Config{MinSegments: 2})
	open := r.status("a").Open
	req := produce.Request{Topic: "a", ExpectedOffset: map[queue.SegmentID]queue.Offset{open[0].ID: 0, open[1].ID: 0}}
	for i := range 16 {
		req.Messages = append(req.Messages, produce.Message{Key: fmt.Append(nil, i)})
	}
	_, err := r.process(&doubling{Store: r.store}).Produce.Produce(t.Context(), req)
	if n := r.status("a").Messages; n != 16 || !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("%d messages are stored, and the answer is %s", n, queue.CodeOf(err))
	}
}
