package catalog_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// failingRequests fails the puts of rebalance requests while fails is set.
type failingRequests struct {
	meta.Store
	fails bool
}

func (u *failingRequests) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if p, ok := op.(meta.Put); ok && u.fails && p.Record.Kind() == meta.KindRebalanceRequest {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	}
	return u.Store.Apply(ctx, op)
}

// A request because of load does not replace one that reports throttling, but one that reports throttling replaces any.
// New scaling bounds are never stored without a request of their own.
func TestRebalanceRequestsKeepReportsOfThrottling(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		now := time.UnixMilli(1_700_000_000_000)
		store := &failingRequests{Store: memmeta.New(t)}
		woken := 0
		start := func() process {
			return newProcess(catalog.Deps{Meta: store, IDs: seed.IDs(t), Clock: func() time.Time { return now }, Wake: func() { woken++ }})
		}
		a := start()
		if _, _, err := a.topics.Create(t.Context(), "t", topics.Config{}); err != nil {
			t.Fatal(err)
		}
		m, err := a.Open(t.Context(), "t")
		if err != nil {
			t.Fatal(err)
		}
		request := func() *record.RebalanceRequest {
			w, _, err := meta.Fetch[*record.RebalanceRequest](t.Context(), store, meta.Key{PK: record.RebalancePK, SK: string(m.ID())})
			if err != nil {
				t.Fatal(err)
			}
			return w
		}
		a.RequestRebalance(t.Context(), m, false)
		if w := request(); w.LastContention != 0 || woken != 1 {
			t.Errorf("after a request for load: got %+v and %d wake-ups, want no contention and 1", w, woken)
		}
		now = now.Add(time.Second)
		start().RequestRebalance(t.Context(), m, true)
		first := queue.MillisOf(now)
		if w := request(); w.LastContention != first || woken != 2 {
			t.Errorf("after a request for throttling: got %+v and %d wake-ups, want contention and 2", w, woken)
		}
		now = now.Add(time.Second)
		start().RequestRebalance(t.Context(), m, false)
		if w := request(); w.LastContention != first {
			t.Errorf("a request for load cleared the contention: %+v", w)
		}
		start().RequestRebalance(t.Context(), m, true)
		if woken != 2 {
			t.Errorf("%d wake-ups, want no more while the request is recent", woken)
		}
		now = now.Add(20 * time.Second)
		start().RequestRebalance(t.Context(), m, false)
		if w := request(); w.LastContention != first || woken != 3 {
			t.Errorf("after a renewal: got %+v and %d wake-ups, want the contention and 3", w, woken)
		}
		minSegments := 3
		store.fails = true
		_, err = a.topics.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &minSegments}})
		if !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("Update with a failing rebalance request: got %v, want Unavailable", err)
		}
		if m, err = a.Reload(t.Context(), "t"); err != nil || m.Topic.Config.MinSegments != 1 {
			t.Errorf("got %+v, %v; want unchanged bounds", m.Topic.Config, err)
		}
		store.fails = false
		now = now.Add(time.Second)
		_, err = a.topics.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &minSegments}})
		if err != nil || request().Written != queue.MillisOf(now) || request().LastContention != 0 {
			t.Errorf("got %v and the request %+v, want a fresh request without contention", err, request())
		}
	})
}
