package scale_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TestRequestDuringARun: a leader that finds a topic calm forgets it, but not if a producer asks for more segments meanwhile, at
// whichever of its store calls.
func TestRequestDuringARun(t *testing.T) {
	for at, calls := 0, 1; at <= calls; at++ {
		synctest.Test(t, func(t *testing.T) { calls = max(calls, requestAt(t, at)) })
	}
}

// requestAt has a producer ask at the leader's call of that number; 0 for never. It gives the number of calls.
func requestAt(t *testing.T, at int) (calls int) {
	t.Helper()
	r := newRig(t)
	r.create("t", topics.Config{})
	r.topics.RequestRebalance(t.Context(), r.load("t"), true)
	r.runLeader()
	r.now = r.now.Add(time.Hour)
	store := &interrupted{Store: r.bare, at: at, mishap: justTheChange}
	store.change = func() {
		other := &rig{t: t, store: r.bare, now: r.now}
		other.assemble(r.bare)
		other.topics.RequestRebalance(t.Context(), other.load("t"), true)
	}
	r.assemble(store)
	r.runLeader()
	left, err := r.bare.Query(t.Context(), meta.Range{PK: record.RebalancePK, Limit: 10})
	if err != nil {
		t.Fatal(err)
	}
	if n := len(left.Items); (n == 0) != (at == 0) {
		t.Errorf("after a request at call %d of %d there are %d", at, store.calls, n)
	}
	return store.calls
}
