package topics_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// unbalanced fails puts of rebalance requests.
type unbalanced struct {
	meta.Store
	fails bool
}

func (u *unbalanced) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if p, ok := op.(meta.Put); ok && u.fails && p.Record.Kind() == meta.KindRebalanceRequest {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	}
	return u.Store.Apply(ctx, op)
}

// TestRebalanceRequests: an alert of load does not replace a request with Pressed set; one of throttling replaces any;
// new bounds are not written without a request of their own.
func TestRebalanceRequests(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	store := &unbalanced{Store: memmeta.New(t)}
	woken := 0
	process := func() *topics.Service {
		return topics.New(topics.Deps{Meta: store, IDs: queue.NewIDs(nil), Clock: func() time.Time { return now }, Wake: func() { woken++ }})
	}
	a := process()
	if _, _, err := a.Create(t.Context(), "t", topics.Config{}); err != nil {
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
		t.Errorf("after an alert of load: %+v, woken %d times", w, woken)
	}
	now = now.Add(time.Second)
	process().RequestRebalance(t.Context(), m, true)
	first := queue.MillisOf(now)
	if w := request(); w.LastContention != first || woken != 2 {
		t.Errorf("after an alert of pressure: %+v, woken %d times", w, woken)
	}
	now = now.Add(time.Second)
	process().RequestRebalance(t.Context(), m, false)
	if w := request(); w.LastContention != first {
		t.Errorf("an alert of load took the pressure away: %+v", w)
	}
	least := 3
	store.fails = true
	if _, err := a.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &least}}); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("bounds without a request: %v", err)
	}
	if m, err = a.Reload(t.Context(), "t"); err != nil || m.Topic.Config.MinSegments != 1 {
		t.Errorf("the bounds were put: %+v, %v", m.Topic.Config, err)
	}
	store.fails = false
	now = now.Add(time.Second)
	if _, err := a.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &least}}); err != nil || request().Written != queue.MillisOf(now) || request().LastContention != 0 {
		t.Errorf("%v, %+v", err, request())
	}
}
