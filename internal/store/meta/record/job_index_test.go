package record_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func jobIndexes() map[string]record.JobIndexID {
	return map[string]record.JobIndexID{
		"results":    record.ResultIndexID(&record.Subscription{Topic: topID, Name: "workers"}, segID),
		"promotions": record.PromotionIndexID(topID, queue.DelayedID{Visible: 1, Entry: "ent0000000000001"}),
	}
}

// endJobs returns the records of the index with that name in jobIndexes.
func endJobs(t *testing.T, name string, how record.JobEnd, jobs []record.IndexedJob) []meta.Op {
	ending := record.Ending{How: how, Segment: segID, Jobs: jobs, Keep: time.Hour}
	if name == "promotions" {
		ending.Topic, ending.Entry = topID, queue.DelayedID{Visible: 1, Entry: "ent0000000000001"}
	}
	return record.EndJobs(&record.Subscription{Topic: topID, Name: "workers"}, meta.Key{}, 0, seed.IDs(t), ending)
}

func indexedJob(position uint64) record.IndexedJob {
	return record.IndexedJob{Position: position, Ref: record.IndexedRef{Segment: segID, First: uint32(position / 50)}, Index: uint32(position % 50)}
}

// The jobs are divided among transactions in any way. Their records never share a key, and each job is under one of its keys.
func TestEveryIndexedJobIsFoundUnderItsKeys(t *testing.T) {
	const jobs = 1500
	for name, id := range jobIndexes() {
		for _, longestRun := range []int{1, 5, 200} {
			random := rand.New(rand.NewPCG(1, uint64(longestRun)))
			transactions, runs := make([][]record.IndexedJob, 4), make([]int, 4)
			for position := uint64(0); position < jobs; {
				i := random.IntN(len(transactions))
				runs[i]++
				for range 1 + random.IntN(longestRun) {
					transactions[i] = append(transactions[i], indexedJob(position))
					position++
				}
			}
			stored := map[meta.Key]*record.JobIndex{}
			for i, jobs := range transactions {
				puts := endJobs(t, name, record.EndResultStored, jobs)
				if name == "promotions" && len(puts) > runs[i] {
					t.Errorf("%s: %d records for %d runs", name, len(puts), runs[i])
				}
				for _, put := range puts {
					if stored[put.Target()] != nil {
						t.Fatalf("%s: two records have the key %s", name, put.Target())
					}
					stored[put.Target()] = put.(meta.Put).Record.(*record.JobIndex)
				}
			}
			for position := range uint64(jobs) {
				var found []record.IndexedJob
				for _, key := range id.Keys(position) {
					if rec := stored[key]; rec != nil {
						if job, ok := rec.Find(position); ok {
							found = append(found, job)
						}
					}
				}
				if want := indexedJob(position); !slices.Equal(found, []record.IndexedJob{want}) {
					t.Fatalf("%s: found %+v, want %+v", name, found, want)
				}
			}
		}
	}
}

func TestConsecutiveJobsShareOneRecord(t *testing.T) {
	for name, limits := range map[string]struct{ jobs, keys int }{"results": {256, 10}, "promotions": {queue.MaxBatchRecords - 600, 16}} {
		id, partitions := jobIndexes()[name], map[string]bool{}
		for first := uint64(0); first < 600; first += 7 {
			jobs := make([]record.IndexedJob, limits.jobs)
			for i := range jobs {
				jobs[i] = record.IndexedJob{Position: first + uint64(i), Index: uint32(i)}
			}
			puts := endJobs(t, name, record.EndResultStored, jobs)
			if len(puts) != 1 || len(puts[0].(meta.Put).Record.(*record.JobIndex).Runs) != 1 {
				t.Fatalf("%s: the jobs from %d have the records %+v", name, first, puts)
			}
			keys := id.Keys(first)
			if len(keys) > limits.keys {
				t.Fatalf("%s: job %d has %d keys", name, first, len(keys))
			}
			for _, key := range keys {
				partitions[key.PK] = true
			}
		}
		all := record.JobIndexPKs(id.Owner)
		if len(partitions) != len(all) || slices.ContainsFunc(all, func(pk string) bool { return !partitions[pk] }) {
			t.Errorf("%s: the keys use the partitions %v, want all of %v", name, partitions, all)
		}
	}
}

func TestTheLargestDetailsAreSpreadOverSmallRecords(t *testing.T) {
	details := func(position uint64) record.JobDetails {
		return record.JobDetails{
			Key: fmt.Sprintf("%0*d", queue.MaxKeyBytes, position), Attempts: uint32(position), Reason: fmt.Sprintf("%0*d", record.MaxReasonBytes, position),
		}
	}
	id := record.ResultIndexID(&record.Subscription{Topic: topID, Name: "workers"}, segID)
	var jobs []record.IndexedJob
	for position := uint64(130); len(jobs) < 256; position++ {
		jobs = append(jobs, record.IndexedJob{Position: position, JobDetails: details(position)})
	}
	puts := endJobs(t, "results", record.EndCancelled, jobs)
	if len(puts) > meta.MaxTransactOps/2 {
		t.Fatalf("%d records", len(puts))
	}
	stored := map[meta.Key]*record.JobIndex{}
	for _, put := range puts {
		rec := put.(meta.Put).Record.(*record.JobIndex)
		if size := len(rec.Details) * (queue.MaxKeyBytes + record.MaxReasonBytes); size > meta.MaxRecordBytes/10 {
			t.Errorf("the record %d has %d bytes of details", rec.Pivot, size)
		}
		stored[put.Target()] = rec
	}
	for _, want := range jobs {
		var found []record.IndexedJob
		for _, key := range id.Keys(want.Position) {
			if rec := stored[key]; rec != nil {
				if job, ok := rec.Find(want.Position); ok {
					found = append(found, job)
				}
			}
		}
		if !slices.Equal(found, []record.IndexedJob{want}) {
			t.Fatalf("job %d was found %d times, or with other details", want.Position, len(found))
		}
	}
}
