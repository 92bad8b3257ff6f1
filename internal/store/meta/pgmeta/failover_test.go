//go:build postgres

package pgmeta

import (
	"context"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// losingStore lets the first append miss the standby, and fails over just before the first claim is written.
type losingStore struct {
	meta.Store
	pair              *pair
	appended, claimed sync.Once
}

func (s *losingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	lost := false
	switch op.(type) {
	case record.Append:
		s.appended.Do(func() {
			s.pair.Disconnect(func() { _, _ = s.Store.Apply(context.WithoutCancel(ctx), op) })
			lost = true
		})
	case record.ClaimUpdate:
		s.claimed.Do(func() { s.pair.FailOver() })
	}
	if lost {
		return meta.Result{}, &queue.Error{Op: op.Name(), Kind: queue.KindInternal} // so that the producer does not wait for the standby
	}
	return s.Store.Apply(ctx, op)
}

func TestClaimDoesNotTakeOffsetsThatAFailoverHasLost(t *testing.T) {
	store, standby := newReplicated(t)
	s := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{
		Meta: &losingStore{Store: store, pair: standby.(*pair)}, Profile: system.Profile{CacheWrites: true},
	})
	s.CreateTopic("t", topics.Config{})
	s.Subscribe("t", "s", topics.SubscriptionConfig{})
	send := func(body string) {
		s.Must(s.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: []byte(body)}}}))
	}
	claim := consume.ClaimRequest{Topic: "t", Subscription: "s"}

	send("lost")
	if got, err := s.Consume.Claim(t.Context(), claim); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("the claim during the failover got %d messages and the error %v, want Unavailable", len(got.Deliveries), err)
	}
	s = testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{Meta: standby.(*pair).store})
	send("acknowledged")
	got, err := s.Consume.Claim(t.Context(), claim)
	if err != nil || len(got.Deliveries) != 1 {
		t.Errorf("the next claim got %+v and the error %v, want the acknowledged message", got.Deliveries, err)
	}
}
