package engine

import (
	"context"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// resendingStore sends each transaction twice, and fails every Get once the first copy has succeeded.
type resendingStore struct {
	meta.Store
	sent bool
}

func (s *resendingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	_, err := s.Store.Transact(ctx, ops)
	s.sent = err == nil
	return s.Store.Transact(ctx, ops)
}

func (s *resendingStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.sent {
		return meta.Item{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func TestUnverifiableConditionalAppendHasUnknownOutcome(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("a", topics.Config{MinSegments: 2})
	open := fx.Status("a").Open
	req := produce.Request{Topic: "a", ExpectedOffset: map[queue.SegmentID]queue.Offset{open[0].ID: 0, open[1].ID: 0}}
	for i := range 16 {
		req.Messages = append(req.Messages, produce.Message{Key: fmt.Append(nil, i)})
	}
	_, err := fx.processOn(&resendingStore{Store: fx.Records}).Produce.Produce(t.Context(), req)
	if n := fx.Status("a").Messages; n != 16 || !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("got %d stored messages and code %s, want 16 and an unknown outcome", n, queue.CodeOf(err))
	}
}
