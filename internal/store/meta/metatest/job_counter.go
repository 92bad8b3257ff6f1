package metatest

import (
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func testAddJobs(t *testing.T, h Harness) {
	s := open(t, h)
	add := record.AddJobs{Round: subID, Shard: 7, JobCounts: record.JobCounts{Succeeded: 2}}
	wantCounts := func(step string, want record.JobCounts) {
		t.Helper()
		got, err := record.FetchJobCounters(t.Context(), s.Store, subID)
		if err != nil || len(got) != 1 || *got[0] != (record.JobCounter{Round: subID, Shard: 7, JobCounts: want}) {
			t.Fatalf("%s: got %+v and %v, want one counter with %+v", step, got, err, want)
		}
	}
	guarded := func(guard int) error {
		_, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: name(guard), If: meta.Absent(), Version: 1}, add})
		return err
	}
	res := s.must(add)
	s.sameItem("result", &res.Item, s.find(add.Target()))
	wantCounts("created", add.JobCounts)

	s.must(meta.Put{Record: &record.JobCounter{Round: subID, Shard: 7, JobCounts: record.JobCounts{DeadLettered: 5}}, Version: 9})
	add.JobCounts = record.JobCounts{Succeeded: 1, DeadLettered: 2, DelayedDeadLettered: 3, Cancelled: 4, DelayedCancelled: 5, Retried: 6, Foreign: 7}
	var wg sync.WaitGroup
	for guard := range 4 {
		wg.Go(func() {
			if err := guarded(guard); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if err := guarded(0); !meta.IsConditionFailed(err, meta.ReasonExists) {
		t.Errorf("a repeated transaction: got %v, want a failed condition", err)
	}
	wantCounts("added", record.JobCounts{
		Succeeded: 4, DeadLettered: 13, DelayedDeadLettered: 12, Cancelled: 16, DelayedCancelled: 20, Retried: 24, Foreign: 28,
	})
	if v := s.find(add.Target()).Version; v != 9 {
		t.Errorf("got version %d, want 9", v)
	}

	add.Shard = record.JobCounterShards
	if _, err := s.Apply(t.Context(), add); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("a shard out of range: got %v, want invalid", err)
	}
}
