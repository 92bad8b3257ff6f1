package scale_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// The producer requests rebalancing during a burst, and the leader splits. After the burst it merges everything again
// and stops watching the topic.
func TestRunFollowsLoad_Slow(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{TargetMessages: 100})
	if rep := f.runLeader(); rep.Led {
		t.Fatalf("got report %+v, want an idle run", rep)
	}
	// 2,000 messages a second for two minutes.
	splits, most := 0, 0
	for range 120 {
		for range 10 {
			f.send("t", produce.Idempotency{}, keys("k", 200)...)
			f.Advance(100 * time.Millisecond)
		}
		if f.woken > 0 {
			f.woken = 0
			splits += f.runLeader().Splits
		}
		most = max(most, len(f.Topic("t").Open))
	}
	if most < 10 || most > 40 {
		t.Errorf("2,000 messages per second at a target of 100: got %d segments, want 10 to 40", most)
	}
	f.checkTiling("t")
	if n := f.countMessages("t"); n != 120*10*200 {
		t.Errorf("got %d messages, want all that were sent", n)
	}
	// Idle, with one run per minute.
	runs := 0
	for f.runLeader().Watched > 0 {
		f.Advance(time.Minute)
		runs++
		if runs > 240 {
			t.Fatalf("after %d minutes %d segments are left", runs, len(f.Topic("t").Open))
		}
	}
	f.checkTiling("t")
	if n := len(f.Topic("t").Open); n != 1 {
		t.Errorf("%d segments are left, want 1", n)
	}
	t.Logf("%d splits to %d segments, back to one after %d minutes", splits, most, runs)
}

// The leader stops watching a calm topic, unless a producer requests a rebalance during any of the run's store calls.
func TestRequestDuringARunIsKept(t *testing.T) {
	for at, calls := 0, 1; at <= calls; at++ {
		faketime.Test(t, func(t *testing.T) { calls = max(calls, requestAt(t, at)) })
	}
}

// requestAt runs the leader while a producer requests a rebalance at its at-th store call (0 for never). It returns the
// number of calls.
func requestAt(t *testing.T, at int) (calls int) {
	t.Helper()
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), true)
	f.runLeader()
	f.Advance(time.Hour)
	store := &interruptingStore{Store: f.Records, at: at, fault: noFault}
	store.change = func() {
		other := f.NewProcess()
		other.Catalog.RequestRebalance(t.Context(), other.Topic("t"), true)
	}
	f.Restart(testsys.WithMeta(store))
	f.runLeader()
	left, err := f.Records.Query(t.Context(), meta.Range{PK: record.RebalancePK, Limit: 10})
	if err != nil {
		t.Fatal(err)
	}
	if n := len(left.Items); (n == 0) != (at == 0) {
		t.Errorf("request at call %d of %d: %d requests remain, want one exactly if one was made", at, store.calls, n)
	}
	return store.calls
}

// failingHotEvents fails the write of a hot-slot event while fails is set.
type failingHotEvents struct {
	meta.Store
	fails bool
}

func (e *failingHotEvents) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if p, ok := op.(meta.Put); ok && e.fails && len(ops) == 2 && p.Record.Kind() == meta.KindEvent {
			return nil, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
		}
	}
	return e.Store.Transact(ctx, ops)
}

// A key with more load than a segment should carry ends up in a segment of one slot. Exactly one event reports it, even
// if the first writes of that event fail.
func TestHotSlotIsReportedOnce_Slow(t *testing.T) {
	f := newFixture(t)
	store := &failingHotEvents{Store: f.Records, fails: true}
	f.Restart(testsys.WithMeta(store))
	f.CreateTopic("t", topics.Config{TargetMessages: 100})
	hot, failed := 0, 0
	for range 40 {
		for range 100 {
			f.send("t", produce.Idempotency{}, slices.Repeat([]string{"one key"}, 120)...)
			f.Advance(200 * time.Millisecond)
		}
		rep, err := f.Scale.Run(t.Context())
		if err != nil {
			failed++
			store.fails = failed < 2
			continue
		}
		hot += rep.Hot
	}
	if n := len(f.Topic("t").Open); n != 3 {
		t.Errorf("%d segments, want 3 from a single split", n)
	}
	slot := queue.SlotOf([]byte("one key"))
	if got := f.Topic("t").Route(slot).Range.Len(); got != 1 {
		t.Errorf("the key's segment has %d slots, want 1", got)
	}
	events, _, err := f.Scale.Events(t.Context(), "t", "", 100)
	if err != nil {
		t.Fatal(err)
	}
	reported := 0
	for _, e := range events {
		if e.Action == record.ActionHot {
			reported++
		}
	}
	if failed != 2 || hot != 1 || reported != 1 {
		t.Errorf("got %d failures, %d hot slots in reports and %d events; want 2, 1 and 1", failed, hot, reported)
	}
	f.checkTiling("t")
	// The segment counts as hot only while the load lasts.
	if rep := f.runLeader(); rep.HotSegments != 1 {
		t.Errorf("%d hot segments, want 1", rep.HotSegments)
	}
	if n, err := f.Scale.Hot(t.Context(), f.Topic("t").ID()); n != 1 || err != nil {
		t.Errorf("Hot = %d, %v; want 1", n, err)
	}
	f.Advance(time.Hour)
	f.runLeader()
	f.Advance(time.Minute)
	if rep := f.runLeader(); rep.HotSegments != 0 {
		t.Errorf("after an hour without load %d segments are hot, want 0", rep.HotSegments)
	}
}

// endingStore ends a run when it reads the load samples of one topic too many.
type endingStore struct {
	meta.Store
	// isSamples holds the partitions of the samples, and read those that some run has read.
	isSamples, read map[string]bool
	left            int
	end             context.CancelFunc
}

func (s *endingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if s.isSamples[q.PK] {
		s.read[q.PK] = true
		s.left--
		if s.left == 0 {
			s.end()
		}
	}
	return s.Store.Query(ctx, q)
}

func TestUnfinishedRunsReachEveryTopic(t *testing.T) {
	const watched, perRun = 9, 2
	f := newFixture(t)
	store := &endingStore{Store: f.Records, isSamples: make(map[string]bool), read: make(map[string]bool)}
	for _, name := range keys("t", watched) {
		f.CreateTopic(name, topics.Config{})
		f.Catalog.RequestRebalance(t.Context(), f.Topic(name), true)
		store.isSamples[record.LoadSamplePK(f.Topic(name).ID())] = true
	}
	for range (watched + perRun - 1) / perRun {
		ctx, cancel := context.WithCancel(t.Context())
		store.left, store.end = perRun, cancel
		_, _ = f.NewProcess(testsys.WithMeta(store)).Scale.Run(ctx) // it fails because ctx ends
		cancel()
		f.Advance(time.Minute)
	}
	if len(store.read) != watched {
		t.Errorf("the runs have examined %d of %d topics", len(store.read), watched)
	}
}
