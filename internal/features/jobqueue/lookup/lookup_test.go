package lookup_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStates(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(5, nil)...)
		expiring := f.send(produce.Message{TTL: time.Second})[0]
		jobs := f.claim(4)
		f.want(ids[0], wire.JobPending)
		f.ack(jobs[0])
		f.Ack(f.jobs, worker, jobs[1].Receipt)
		f.fail(jobs[2])
		f.wait(time.Second)

		f.want(ids[0], "0")
		f.wantFinished(ids[1], "without a result")
		f.want(ids[2], wire.JobDeadLettered)
		f.want(ids[3], wire.JobPending)
		f.want(ids[4], wire.JobPending)
		f.wantFinished(expiring, "expired")
		_, err := f.Lookup.Get(f.t.Context(), f.request(ids[4]+"00"))
		teststore.WantCode(f.t, err, queue.CodeMessageNotFound)
	})
}

func TestFilteredJobIsFinished(t *testing.T) {
	run(t, func(f *fixture) {
		filter := queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: new("video")}}}}
		f.Must(f.Topics.UpdateSubscriptionWith(f.t.Context(), f.jobs, worker, wire.SubscriptionConfig{}, topics.SubscriptionHooks{
			Edit: func(c *topics.SubscriptionConfig) error { c.Filter = filter; return nil },
		}))
		f.wantFinished(f.send(produce.Message{})[0], "filter")
	})
}

func TestDeadLettersAreRememberedWithoutTheirTopic(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(150, keyed)...)
		jobs := f.claim(150)
		var odd []result.Result // each needs a record of its own
		for i := 1; i < len(jobs); i += 2 {
			odd = append(odd, jobs[i])
		}
		f.fail(odd...)
		f.wait(time.Hour) // the other claims expire in their last attempt
		for range 3 {
			f.claim(150)
		}
		f.Must(f.Delay.Purge(f.t.Context(), "failed"))
		for _, id := range ids {
			f.want(id, wire.JobDeadLettered)
		}
	})
}

// Each dead letter needs an append, an object reference and an index record, which together exceed a transaction.
func TestDeadLettersThatNeedManyOps(t *testing.T) {
	run(t, func(f *fixture) {
		f.Must(f.Topics.Delete(f.t.Context(), "failed"))
		f.CreateTopic("failed", topics.Config{MinSegments: 64, MaxSegments: 64})
		const stride = 8 // spreads the dead letters over several pages, each of which needs a check
		var ids []string
		for i, used := 0, map[queue.SegmentID]bool{}; len(used) < queue.MaxCommitRefs; i++ {
			key := fmt.Append(nil, i)
			if segment := f.Topic("failed").Route(queue.SlotOf(key)).ID; !used[segment] {
				used[segment] = true
				for range stride {
					ids = append(ids, f.send(produce.Message{Key: key})...)
				}
			}
		}
		var failed []result.Result
		for _, job := range f.claim(len(ids)) {
			if job.Receipt.Lo%stride == 1 {
				failed = append(failed, job)
			}
		}
		f.fail(failed...)
		for i := 0; i < len(ids); i += stride {
			f.want(ids[i], wire.JobPending)
			f.want(ids[i+1], wire.JobDeadLettered)
		}
	})
}

func TestScatteredResultsExceedATransaction(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(300, nil)...)
		var halves [2][]result.Result
		for i, job := range f.claim(300) {
			halves[i%2] = append(halves[i%2], job)
		}
		f.ack(halves[1]...)
		f.want(ids[0], wire.JobPending)
		f.ack(halves[0]...)
		f.wantResults(ids)
	})
}

func TestLookupSurvivesChangesOfBothTopics(t *testing.T) {
	for _, located := range []bool{true, false} {
		t.Run(fmt.Sprint("located=", located), func(t *testing.T) {
			runOnEachProfile(t, func(f *fixture) {
				ctx := f.t.Context()
				var ids []string
				work := func() {
					for i, jobs := range slices.Collect(slices.Chunk(numbered(240, keyed), 3)) {
						if i == 50 {
							f.split(f.jobs, 2)
						}
						if i == 60 {
							f.split(f.results, 4)
						}
						ids = append(ids, f.send(jobs...)...)
						f.work(3)
						f.Advance(time.Second)
					}
				}
				if located {
					work()
				} else {
					f.withoutOffsets(work)
				}
				if slices.ContainsFunc(f.indexRecords(), func(r *record.JobIndex) bool { return r.Located != located }) {
					f.t.Fatalf("not all records have Located=%t", located)
				}
				f.wantResults(ids)

				f.wait(2 * time.Hour)
				f.Must(f.Compact.CollectAll(ctx))
				f.Must(f.Topics.Rename(ctx, f.jobs, "jobs-2", false))
				f.Must(f.Topics.Rename(ctx, f.results, "results-2", false))
				f.jobs, f.results = "jobs-2", "results-2"
				f.Restart()
				f.wantResults(ids)
				if findings := f.Fsck(); len(findings) > 0 {
					f.t.Errorf("fsck found %q", findings)
				}
			})
		})
	}
}

func TestMergedResults(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Embedded()}, func(f *fixture) {
		ids := f.send(numbered(400, nil)...)
		f.withoutOffsets(func() {
			for _, job := range f.claim(400) {
				job.Body = append(job.Body, strings.Repeat(" ", 30_000)...)
				f.ack(job)
			}
		})
		f.wait(2 * time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
		f.Restart()
		if object := f.get(ids[0]).Result.Ref.Object; !strings.HasPrefix(object, blob.PrefixSegments) {
			f.t.Fatalf("the first result is in %s, which is not a merged object", object)
		}
		for i, id := range ids {
			if got := strings.TrimSpace(describe(f.get(id))); got != fmt.Sprint(i) {
				f.t.Fatalf("job %d has the result %q", i, got)
			}
		}
	})
}

func TestResultTopicCompactedByKey(t *testing.T) {
	run(t, func(f *fixture) {
		f.Must(f.Topics.Delete(f.t.Context(), f.results))
		f.CreateTopic(f.results, topics.Config{Compaction: record.LatestPerKey})
		replaced := f.send(numbered(10, keyed)...)
		f.work(10)
		f.send(numbered(5, keyed)...)
		for range queue.RollRefs + 1 { // only pages are compacted
			f.send(produce.Message{})
		}
		f.work(1)
		f.wait(2 * time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
		f.Restart()
		for i, id := range replaced {
			if i < 5 {
				f.wantFinished(id, "had a result")
			} else {
				f.want(id, fmt.Sprint(i))
			}
		}
	})
}

func TestResultOutlivesItsJob(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(3, nil)...)
		f.ack(f.claim(1)...)
		f.Must(f.Backlog.Purge(f.t.Context(), f.jobs, worker))
		f.want(ids[0], "0")
		f.wantFinished(ids[1], "skipped")
		f.Must(f.Delay.Purge(f.t.Context(), f.jobs))
		f.want(ids[0], "0")
		f.wantFinished(ids[1], "removed from its topic")
		f.Must(f.Delay.Purge(f.t.Context(), f.results))
		f.wantFinished(ids[0], "had a result")
	})
}

func TestSeekRunsJobsAgain(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(4, nil)...)
		jobs := f.claim(4)
		f.ack(jobs[:3]...)
		f.fail(jobs[3])
		other := f.NewProcess()
		f.Must(other.Topics.Seek(f.t.Context(), f.jobs, worker, topics.Start{Kind: topics.StartEarliest}))
		for _, id := range ids {
			f.want(id, wire.JobPending)
		}
		f.wait(time.Minute)
		jobs = f.claim(4)
		jobs[1].Body = []byte("again")
		f.ack(jobs[1])
		f.fail(jobs[2])
		f.Ack(f.jobs, worker, jobs[0].Receipt, jobs[3].Receipt)
		f.wantFinished(ids[0], "without a result")
		f.want(ids[1], "again")
		f.want(ids[2], wire.JobDeadLettered)
		f.wantFinished(ids[3], "without a result")

		f.Must(f.Backlog.Purge(f.t.Context(), f.jobs, worker))
		f.want(ids[1], "again")
	})
}

func TestRecreatedResources(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ctx := f.t.Context()
		ids := f.send(numbered(3, nil)...)
		f.ack(f.claim(1)...)
		f.want(ids[0], "0")

		other := f.NewProcess()
		f.Must(other.Topics.Delete(ctx, f.results))
		other.CreateTopic(f.results, topics.Config{})
		f.wait(time.Minute)
		f.ack(f.claim(1)...)
		f.wantFinished(ids[0], "earlier result topic")
		f.want(ids[1], "1")

		f.Must(f.Topics.DeleteSubscription(ctx, f.jobs, worker))
		f.Must(f.Topics.CreateSubscription(ctx, f.jobs, worker, f.workerConfig(), topics.Start{Kind: topics.StartLatest}))
		f.wantFinished(ids[1], "skipped")

		f.Must(f.Topics.Delete(ctx, f.jobs))
		f.CreateTopic(f.jobs, jobsConfig())
		f.Subscribe(f.jobs, worker, f.workerConfig())
		f.send(numbered(3, nil)...)
		f.work(3)
		f.wantUnknown(ids[1])
	})
}

// A restore of DynamoDB can have a part of a transaction, and the offset of a lost result is then used again.
func TestRecordOfALostResult(t *testing.T) {
	run(t, func(f *fixture) {
		ids := f.send(numbered(2, nil)...)
		head, err := f.Records.Get(f.t.Context(), record.HeadKey(f.Topic(f.results).Open[0].ID))
		f.Must(err)
		f.ack(f.claim(1)...)
		f.PutRecord(head.Record)
		f.Restart()
		f.ack(f.claim(1)...)
		f.wantFinished(ids[0], "had a result")
		f.want(ids[1], "1")
	})
}

func TestRecordsExpire(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ids := f.send(numbered(2, nil)...)
		jobs := f.claim(2)
		f.ack(jobs[0])
		f.fail(jobs[1])
		f.wait(lookupTime - time.Millisecond)
		f.want(ids[0], "0")
		f.want(ids[1], wire.JobDeadLettered)
		for _, pass := range []func(time.Duration){f.Advance, f.wait} { // a store may remove the records much later
			pass(time.Millisecond)
			f.wantFinished(ids[0], "time has passed")
			f.wantFinished(ids[1], "time has passed")
		}
		f.wantIndexRecords(0)
	})
}

func TestRecordsAreFreedWithTheirOwner(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ctx := f.t.Context()
		collect := func() {
			for range 4 {
				f.Advance(queue.GracePeriod + time.Minute)
				f.Must(f.Compact.CollectAll(ctx))
			}
		}
		ids := f.send(numbered(40, delayed)...)
		f.promote()
		f.work(1)
		f.wantIndexRecords(41)
		f.Must(f.Backlog.Purge(ctx, f.jobs, worker))
		collect()
		f.wantResults(ids)

		f.Must(f.Topics.DeleteSubscription(ctx, f.jobs, worker))
		f.Advance(time.Second)
		f.Subscribe(f.jobs, worker, f.workerConfig())
		f.work(40)
		collect()
		f.wantIndexRecords(2)
		f.wantResults(ids)

		f.Must(f.Topics.Delete(ctx, f.jobs))
		collect()
		f.wantIndexRecords(0)
	})
}

func TestLargeResultHasAURLOfItsOwn(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Lambda(), MaxInlineBytes: 10_000}, func(f *fixture) {
		ids := f.send(numbered(2, nil)...)
		jobs := f.claim(2)
		jobs[0].Body, jobs[1].Body = []byte("another job's secret"), make([]byte, 100_000)
		for i := range jobs[1].Body {
			jobs[1].Body[i] = f.Stores.IDs.Nonce()[0]
		}
		f.ack(jobs...)
		d := f.get(ids[1]).Result
		if d.Presigned == nil || !strings.Contains(d.Presigned.URL, d.Ref.Object) {
			f.t.Fatalf("the result is not delivered by reference: %+v", d.Presigned)
		}
		object, err := f.Blob.Get(f.t.Context(), d.Ref.Object, blob.Span{}, nil)
		f.Must(err)
		if !strings.Contains(string(object), string(jobs[1].Body)) || strings.Contains(string(object), "secret") {
			f.t.Error("the URL must show the result, and no other")
		}
	})
}

func TestLookupIsOptIn(t *testing.T) {
	run(t, func(f *fixture) {
		f.Must(f.Topics.UpdateSubscription(f.t.Context(), f.jobs, worker, wire.SubscriptionConfig{ResultLookup: new(0.0)}))
		ids := f.send(numbered(2, delayed)...)
		f.promote()
		jobs := f.claim(2)
		f.ack(jobs[0])
		f.fail(jobs[1])
		f.wantIndexRecords(0)
		teststore.WantCode(f.t, teststore.LastError(f.Lookup.Get(f.t.Context(), f.request(ids[0]))), queue.CodeResultLookupDisabled)
	})
}
