package scale_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// callCounter counts store calls between successive calls of since.
type callCounter struct {
	m    *meter.Meter
	last meter.Snapshot
}

// since returns the calls by name, their total, and the number of ops in transactions since it was last called.
func (s *callCounter) since() (calls map[string]int64, total, ops int64) {
	now := s.m.Snapshot()
	diff := now.Sub(s.last)
	s.last = now
	calls = make(map[string]int64)
	for _, row := range diff.Rows {
		if row.Calls > 0 {
			calls[row.Op] = row.Calls
			total += row.Calls
		}
		ops += row.Ops - row.Calls
	}
	return calls, total, ops
}

// A manual change reads the Map and writes one transaction, with a fixed number of ops for each parent and child. The
// leader costs one query if no topic is watched.
func TestStoreCallsOfManualChanges(t *testing.T) {
	f := newFixture(t)
	counter := &callCounter{m: f.Meter}
	f.CreateTopic("t", topics.Config{})
	counter.since()
	for _, k := range []int{2, 4, queue.MaxSplit} {
		open := f.Topic("t").Open
		counter.since()
		made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: open[0].ID, Into: k})
		if err != nil {
			t.Fatal(err)
		}
		// The ops are the topic, the event, the rebalance request, and the descriptor and head of the parent and of
		// each child. The reads are the name, the Map, the head and the load samples.
		if calls, total, ops := counter.since(); total != 5 || calls["transact"] != 1 || ops != int64(3+2+2*k) {
			t.Errorf("split into %d: got %d calls %v with %d ops, want 5 calls with %d ops", k, total, calls, ops, 3+2+2*k)
		}
		f.Must(f.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: made.Successors}))
		if calls, total, ops := counter.since(); total != 3 || calls["transact"] != 1 || ops != int64(3+2*k+2) {
			t.Errorf("merge of %d: got %d calls %v with %d ops, want 3 calls with %d ops", k, total, calls, ops, 3+2*k+2)
		}
	}

	f.Advance(time.Hour)
	f.runLeader()
	counter.since()
	for range 3 {
		if rep := f.runLeader(); rep.Led {
			t.Fatalf("got report %+v, want an idle run", rep)
		}
	}
	if calls, total, _ := counter.since(); total != 3 {
		t.Errorf("three idle runs: got the calls %v, want 3", calls)
	}
}

// A watched topic costs one query for its Map, one for its load samples, one read per hundred heads, and one write of a
// sample. The run itself costs one query and the lease. Each change adds one transaction.
func TestStoreCallsOfALeaderRun(t *testing.T) {
	f := newFixture(t)
	counter := &callCounter{m: f.Meter}
	f.CreateTopic("t", topics.Config{MinSegments: 2, TargetMessages: 1000})
	watch := func(throttled bool) { f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), throttled) }
	watch(false)
	f.runLeader()
	f.Advance(time.Minute)
	counter.since()
	if rep := f.runLeader(); rep.Watched != 1 || rep.Splits != 0 {
		t.Fatalf("got report %+v, want one watched topic and no split", rep)
	}
	calls, total, _ := counter.since()
	want := map[string]int64{"query watch": 1, "get lease": 1, "put lease": 2, "query topic": 1, "get all head": 1, "query gauge": 1, "put gauge": 1, "transact": 0}
	for name, n := range want {
		if calls[name] != n {
			t.Errorf("a calm topic: %s %d times, want %d (%v)", name, calls[name], n, calls)
		}
	}
	const calm = 8
	if total != calm {
		t.Errorf("a calm topic: %d calls %v, want %d", total, calls, calm)
	}

	// Force a split of one of the two segments.
	minSegments := 3
	f.Must(f.Topics.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &minSegments}}))
	f.Advance(time.Minute)
	counter.since()
	if rep := f.runLeader(); rep.Splits != 1 {
		t.Fatalf("got report %+v, want one split", rep)
	}
	// The ops are the lease, the topic, the event, and the descriptor and head of the parent and of two children.
	calls, total, ops := counter.since()
	if total != calm+1 || calls["transact"] != 1 || ops != 3+2+4 {
		t.Errorf("split by the leader: got %d calls %v with %d ops, want 9 calls with 9 ops", total, calls, ops)
	}
}

// A plain commit costs the same after a split. An idempotent one reads each predecessor of a young segment once per
// process, and none once the segment is older than any possible retry.
func TestStoreCallsOfProduceAfterASplit(t *testing.T) {
	f := newFixture(t)
	counter := &callCounter{m: f.Meter}
	f.CreateTopic("t", topics.Config{})
	seg := f.send("t", produce.Idempotency{}, "a")[0].Segment
	f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg, Into: 2}))
	f.Topic("t")
	f.send("t", produce.Idempotency{}, "a")
	sequence := uint64(0)
	cost := func(idempotent bool) (map[string]int64, int64) {
		if _, err := f.Catalog.Open(t.Context(), "t"); err != nil { // caches the Map
			t.Fatal(err)
		}
		counter.since()
		idem := produce.Idempotency{}
		sequence++
		if idempotent {
			idem = produce.Idempotency{ProducerID: "p", Sequence: sequence}
		}
		f.send("t", idem, "a")
		calls, total, _ := counter.since()
		return calls, total
	}
	if calls, total := cost(false); total != 1 {
		t.Errorf("commit to a young segment: got the calls %v, want 1", calls)
	}
	if calls, total := cost(true); total != 2 || calls["get head"] != 1 {
		t.Errorf("first idempotent commit to a young segment: got the calls %v, want 2, one of them a head read", calls)
	}
	if calls, total := cost(true); total != 1 {
		t.Errorf("second idempotent commit to a young segment: got the calls %v, want 1", calls)
	}
	f.Restart() // another process
	f.Advance(queue.ProducerWindow + 2*queue.ClockSlack)
	if calls, total := cost(true); total != 1 {
		t.Errorf("idempotent commit to an old segment: got the calls %v, want 1", calls)
	}
}

// With 5,000 segments, the leader needs at most one query page per 100 segments, and one read per 100 heads.
//
// The test runs in simulated time. Loading the topic and saving its samples have timeouts of a few seconds, which a busy
// machine can exceed with the race detector.
func TestStoreCallsOfALeaderRunWithManySegments_Slow(t *testing.T) {
	faketime.Test(t, testLeaderRunWithManySegments)
}

func testLeaderRunWithManySegments(t *testing.T) {
	f := newFixture(t)
	counter := &callCounter{m: f.Meter}
	f.CreateTopic("t", topics.Config{MinSegments: queue.MaxSegments})
	f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), false)
	f.runLeader()
	f.Advance(time.Minute)
	counter.since()
	if rep := f.runLeader(); rep.Watched != 1 || rep.Splits+rep.Merges != 0 {
		t.Fatalf("got report %+v, want one watched topic and no change", rep)
	}
	calls, _, _ := counter.since()
	queries, heads := int64(0), calls["get all head"]
	for name, n := range calls {
		if len(name) > 5 && name[:5] == "query" {
			queries += n
		}
	}
	if queries > queue.MaxSegments/100 || heads != queue.MaxSegments/meta.MaxGetKeys {
		t.Errorf("got %d queries and %d reads of heads (%v), want one of each per 100 segments", queries, heads, calls)
	}
	t.Log(calls)
}
