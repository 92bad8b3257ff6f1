package compact_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// dueGarbage stores n payload records, and a due garbage record that frees them. If shared is set, each has had a second
// owner, which has left a release record.
func (f *fixture) dueGarbage(n int, shared bool) (runs []record.Run) {
	for range n {
		run := record.Run{Object: f.Stores.IDs.ID(), Inline: true, Count: 1, Total: 1}
		f.PutRecord(&record.Payload{ID: run.Object, Data: []byte("small")})
		if shared {
			run.Total = 2
			f.PutRecord(&record.ObjectRelease{Run: run})
			run.First = 1
		}
		runs = append(runs, run)
	}
	f.Must(f.Records.Apply(f.T.Context(), record.PutGarbage(f.Millis(), f.Stores.IDs, runs...)))
	f.Advance(queue.GracePeriod + time.Minute)
	return runs
}

func (f *fixture) wantFreed(runs []record.Run) {
	f.T.Helper()
	if n := f.countStored(); n != 0 {
		f.T.Errorf("%d payload records are left, want 0", n)
	}
	for _, run := range runs {
		for _, item := range f.QueryAll(record.ObjectPK(run.Object, true)) {
			if _, ok := item.Record.(*record.ObjectRelease); ok {
				f.T.Errorf("the release record %s is left", item.Record.Key())
			}
		}
	}
}

func TestDeletionsAreBatchedUnlessCallsArePaid(t *testing.T) {
	const releasing = "put condemned 250, put drop 1, put freed 250, query condemned 500, query drop 1, query freed 500"
	for name, tc := range map[string]struct {
		paid, shared bool
		want         string
	}{
		"one owner":        {false, false, "delete drop 1, query 250, query drop 1, transact 3"},
		"two owners":       {false, true, "delete drop 1, put drop 1, query condemned 500, query drop 1, query freed 500, transact 14"},
		"paid, one owner":  {true, false, "delete drop 1, delete payload 250, query 250, query drop 1"},
		"paid, two owners": {true, true, "delete drop 1, delete freed 500, delete payload 250, " + releasing},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.paidCalls = tc.paid
			runs := f.dueGarbage(250, tc.shared)
			s := f.compactor(f.Stores.Meta, f.Stores.Blob)
			counts := f.Count(func() { f.Must(s.Run(t.Context())) })
			var calls []string
			for _, row := range counts.Rows {
				if row.Calls > 0 { // the ops of a transaction are not calls
					calls = append(calls, fmt.Sprint(row.Op, " ", row.Calls))
				}
			}
			if got := strings.Join(calls, ", "); got != tc.want {
				t.Errorf("got the store calls %q, want %q", got, tc.want)
			}
			f.wantFreed(runs)
		})
	}
}

func TestBatchedDeletionsSurviveFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		runs := append(f.dueGarbage(2, true), f.dueGarbage(2, false)...)
		_, _ = f.compactor(f.Faulty(plan)).Run(t.Context())
		plan.Heal()
		f.recoverAll(plan)
		f.wantFreed(runs)
	})
}

// A repeated recovery lists a run twice. That must not count as the release of the object's other owner.
func TestRunInTwoGarbageRecordsIsReleasedOnce(t *testing.T) {
	f := newFixture(t)
	run := record.Run{Object: f.Stores.IDs.ID(), Inline: true, Count: 1, Total: 2}
	f.PutRecord(&record.Payload{ID: run.Object, Data: []byte("small")})
	for range 2 {
		f.Must(f.Records.Apply(t.Context(), record.PutGarbage(f.Millis(), f.Stores.IDs, run)))
	}
	f.collectAll()
	if f.countStored() != 1 {
		t.Error("a payload record that still has an owner was deleted")
	}
}

// damagedPartition fails the queries of one partition, and all batched reads.
type damagedPartition struct {
	meta.Store
	pk string
}

func (s damagedPartition) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.pk {
		return meta.Page{}, &queue.Error{Op: "query", Kind: queue.KindCorrupt}
	}
	return s.Store.Query(ctx, q)
}

func (damagedPartition) ReadPartitions(context.Context, []string) ([]meta.Item, error) {
	return nil, &queue.Error{Op: "read partitions", Kind: queue.KindCorrupt}
}

func TestFailingGarbageRecordHoldsBackNoOther(t *testing.T) {
	f := newFixture(t)
	store := damagedPartition{f.Records, record.ObjectPK(f.dueGarbage(1, false)[0].Object, true)}
	f.dueGarbage(3, false)
	s := f.compactor(store, f.Objects)
	s.Partitions = store
	if _, err := s.Run(t.Context()); !queue.Is(err, queue.KindCorrupt) || f.countStored() != 1 {
		t.Errorf("got %v and %d payload records, want Corrupt and 1", err, f.countStored())
	}
}

func TestPendingGarbageStaysWhileItsWriterCanCommit(t *testing.T) {
	for _, injected := range []fault.Fault{fault.Delay, fault.FailBefore} {
		f := newFixture(t)
		f.putObject(orphanKey)
		pending := &record.Garbage{Due: f.Millis(), ID: "pending", Pending: true, Runs: []record.Run{{Object: orphanKey, Count: 1, Total: 1}}}
		f.PutRecord(pending)
		commit := func(ctx context.Context) {
			f.Must(f.Records.Apply(ctx, meta.Delete{Key: pending.Key(), Kind: pending.Kind()}))
		}
		plan := fault.NewPlan(fault.Options{Before: commit}, fault.Rule{Op: "put drop", Nth: 1, Fault: injected})
		_, err := f.compactor(f.Faulty(plan)).Run(t.Context())
		if len(plan.Fired()) != 1 || f.countStored() != 1 || (err != nil) != (injected == fault.FailBefore) {
			t.Errorf("%v: got %v and the objects %q", injected, err, f.ObjectKeys())
		}
	}
}
