package lookup_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// redrive runs an operator's redrive, and checks how many messages it has moved and skipped.
func (f *fixture) redrive(topic string, cfg record.RedriveConfig, moved, skipped uint64) {
	f.t.Helper()
	r, _, err := f.Redrive.Start(f.t.Context(), topic, cfg)
	f.Must(err)
	f.Must(f.Redrive.Run(f.t.Context()))
	r, err = f.Redrive.Get(f.t.Context(), topic, r.ID)
	f.Must(err)
	if r.State != record.RedriveDone || r.Moved != moved || r.Skipped != skipped {
		f.t.Fatalf("the redrive is %s, has moved %d and skipped %d: %s", r.State, r.Moved, r.Skipped, r.Reason)
	}
}

func (f *fixture) wantRetry(id string, retried bool, state string) {
	f.t.Helper()
	gotRetried, gotState, err := f.Redrive.RetryJob(f.t.Context(), f.jobs, id)
	if err != nil || gotRetried != retried || gotState != state {
		f.t.Fatalf("the retry of %s: got %t, %s, %v; want %t, %s", id, gotRetried, gotState, err, retried, state)
	}
}

// failedJob makes the fixture a job queue, and returns a dead-lettered job.
func (f *fixture) failedJob() string {
	f.t.Helper()
	f.useJobQueue()
	id := f.send(numbered(1, keyed)...)[0]
	f.reject("bad", f.claim(1)...)
	return id
}

// wantRuns checks how many jobs wait, and lets them succeed.
func (f *fixture) wantRuns(n int) {
	f.t.Helper()
	jobs := f.claim(1000)
	if len(jobs) != n {
		f.t.Fatalf("%d jobs run, want %d", len(jobs), n)
	}
	if n > 0 {
		f.ack(jobs...)
	}
}

func TestLookupFollowsRedrives(t *testing.T) {
	for _, located := range []bool{true, false} {
		t.Run(fmt.Sprint("located=", located), func(t *testing.T) {
			runOnEachProfile(t, func(f *fixture) {
				ids := f.send(numbered(40, keyed)...)
				steps := func() {
					f.reject("first", f.claim(40)...)
					f.wait(2 * lookupTime) // the record of the failure has expired
					f.split(f.jobs, 2)
					f.redrive("failed", record.RedriveConfig{}, 40, 0)
					f.wantJob(ids[7], "pending queued key=7 attempts=0")
					f.reject("second", f.claim(40)...)
					f.wantJob(ids[7], "dead_lettered key=7 attempts=1 second")
					f.redrive("failed", record.RedriveConfig{To: f.jobs}, 40, 0)
					f.work(40)
				}
				if located {
					steps()
				} else {
					f.withoutOffsets(steps)
				}
				f.wantResults(ids)
				framing.EachMessage(framing.FromDelivery(f.wantJob(ids[7], "succeeded key=7 attempts=1").Result), func(m wire.Delivered, _ error) {
					if first, _ := m.Headers.Get(queue.HeaderJobID); first != ids[7] {
						f.t.Errorf("the result names the job %q, want %s", first, ids[7])
					}
				})
			})
		})
	}
}

func TestLookupIgnoresRedrivesThatDoNotContinueAJob(t *testing.T) {
	run(t, func(f *fixture) {
		f.CreateTopic("other", jobsConfig())
		f.Subscribe("other", worker, f.workerConfig())
		ids := f.send(numbered(3, nil)...)
		jobs := f.claim(3)
		f.reject("bad", jobs[0])
		f.ack(jobs[1])
		f.redrive("failed", record.RedriveConfig{To: "other"}, 1, 0)
		f.wantJob(ids[0], "dead_lettered key= attempts=1 bad")

		// As a forged dead letter would, these records name jobs that have not failed.
		sub := f.Topic(f.jobs).Subscriptions[worker]
		for _, job := range jobs[1:] {
			position := uint64(job.Receipt.Lo)
			f.PutRecord(&record.JobIndex{
				JobIndexID: record.RedriveIndexID(sub, job.Receipt.Segment), Pivot: position, Round: sub.ID, Located: true, Failed: f.Millis(),
				Expires: f.Millis().Add(time.Hour), Refs: []record.IndexedRef{{Segment: job.Receipt.Segment, Count: 1}},
				Runs: []record.JobRun{{Position: position, Count: 1}},
			})
		}
		f.wantJob(ids[1], "succeeded key= attempts=1")
		f.wantJob(ids[2], "pending running key= attempts=1")
	})
}

func TestRetryFollowsAJobToItsEnd(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		id := f.send(numbered(1, delayedAndKeyed)...)[0]
		f.wantRetry(id, false, wire.JobPending)
		f.promote()
		for _, reason := range []string{"first", "second"} {
			f.reject(reason, f.claim(1)...)
			f.wantJob(id, "dead_lettered key=0 attempts=1 "+reason)
			f.wantRetry(id, true, wire.JobPending)
			f.wantJob(id, "pending queued key=0 attempts=0")
			f.wantRetry(id, false, wire.JobPending)
		}
		f.redrive(jobQueueDead, record.RedriveConfig{}, 0, 0)
		f.wantRuns(1)
		f.wantJob(id, "succeeded key=0 attempts=1")
		f.wantRetry(id, false, wire.JobSucceeded)
	})
}

func TestConcurrentRetriesRedriveEachJobOnce(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		ids := f.send(numbered(6, nil)...)
		f.reject("bad", f.claim(6)...)
		var retried atomic.Int32
		var requests sync.WaitGroup
		for range 3 {
			for _, id := range ids[1:] {
				p := f.NewProcess()
				requests.Go(func() {
					ok, state, err := p.Redrive.RetryJob(f.t.Context(), f.jobs, id)
					if err != nil || state != wire.JobPending {
						f.t.Errorf("the retry of %s: got %s, %v", id, state, err)
					}
					if ok {
						retried.Add(1)
					}
				})
			}
		}
		requests.Wait()
		if n := retried.Load(); n != 5 {
			f.t.Errorf("%d requests have retried their job, want 5", n)
		}
		f.wantRuns(5)
		f.wantJob(ids[0], "dead_lettered key= attempts=1 bad")
		f.redrive(jobQueueDead, record.RedriveConfig{}, 1, 0)
		f.wantRuns(1)
		f.wantResults(ids)
	})
}

func TestRetryUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		id := f.failedJob()
		retried, _, err := f.faulty(plan).Redrive.RetryJob(f.t.Context(), f.jobs, id)
		if err == nil && !retried || err != nil && !queue.Retryable(err) && !plan.Crashed() {
			f.t.Fatalf("got %t, %v", retried, err)
		}
		if retried {
			f.want(id, wire.JobPending)
		}
		f.wantRetry(id, f.get(id).State == wire.JobDeadLettered, wire.JobPending)
		plan.Release()
		f.wantRuns(1)
		f.want(id, "0")
		f.redrive(jobQueueDead, record.RedriveConfig{}, 0, 0)
	})
}

func TestRetryAndARedriveFromAnotherSubscription(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		first := f.failedJob()
		f.Subscribe(jobQueueDead, "alerts", topics.SubscriptionConfig{})
		second := f.send(produce.Message{})[0]
		f.reject("bad", f.claim(1)...)
		f.wantRetry(first, true, wire.JobPending)
		f.redrive(jobQueueDead, record.RedriveConfig{Subscription: "alerts"}, 1, 1)
		f.wantRetry(second, false, wire.JobPending)
		f.redrive(jobQueueDead, record.RedriveConfig{Subscription: redrive.DefaultSubscription}, 0, 1)
		f.wantRuns(2)
	})
}

func TestRetryAfterASeek(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		id := f.failedJob()
		f.wantRetry(id, true, wire.JobPending)
		f.wait(time.Second)
		f.Must(f.Topics.Seek(f.t.Context(), f.jobs, worker, topics.Start{Kind: topics.StartEarliest}))
		if out := f.wantJob(id, "pending queued key=0 attempts=0"); out.Job.String() == id {
			f.t.Errorf("the job is the message %s, want its retry", out.Job)
		}
		f.reject("again", f.claim(1)...)
		f.wantJob(id, "dead_lettered key=0 attempts=1 again")
		f.wantRetry(id, true, wire.JobPending)
		f.wantJob(id, "pending queued key=0 attempts=0")
	})
}

func TestRetryIsRefusedWithoutItsDeadLetter(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*fixture)
		code   queue.Code
	}{
		"discarded": {func(f *fixture) { f.redrive(jobQueueDead, record.RedriveConfig{Discard: true}, 1, 0) }, queue.CodeConflict},
		"purged":    {func(f *fixture) { f.Must(f.Delay.Purge(f.t.Context(), jobQueueDead)) }, queue.CodeConflict},
		"deleted":   {func(f *fixture) { f.Must(f.Topics.Delete(f.t.Context(), jobQueueDead)) }, queue.CodeConflict},
		"claimed": {func(f *fixture) {
			f.Subscribe(jobQueueDead, redrive.DefaultSubscription, topics.SubscriptionConfig{})
			f.Claim(jobQueueDead, redrive.DefaultSubscription, 1)
		}, queue.CodeConflict},
		"sealed": {func(f *fixture) { f.Must(f.Delay.Seal(f.t.Context(), f.jobs, false)) }, queue.CodeTopicSealed},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				id := f.failedJob()
				c.change(f)
				teststore.WantCode(f.t, teststore.LastError(f.Redrive.RetryJob(f.t.Context(), f.jobs, id)), c.code)
				f.wantJob(id, "dead_lettered key=0 attempts=1 bad")
				f.wantRuns(0)
			})
		})
	}
}

func (f *fixture) wantTotals(subscription string, want record.Totals) {
	f.t.Helper()
	ctx, m := f.t.Context(), f.Topic(f.jobs)
	status, err := f.Backlog.StatusOf(ctx, m, m.Subscriptions[subscription], backlog.StatusReads)
	f.Must(err)
	round, err := f.Completion.Round(ctx, m, m.Subscriptions[subscription], &status)
	if err != nil || round.Totals != want {
		f.t.Fatalf("the totals of %s are %+v, %v; want %+v", subscription, round.Totals, err, want)
	}
}

func TestARetriedJobCountsOnce(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		id := f.failedJob()
		f.Subscribe(f.jobs, "audit", topics.SubscriptionConfig{CompletionTopic: "results"})
		f.Ack(f.jobs, "audit", testsys.Receipts(f.Claim(f.jobs, "audit", 1))...)
		f.wantTotals(worker, record.Totals{DeadLettered: 1})
		f.wantRetry(id, true, wire.JobPending)
		f.wantTotals(worker, record.Totals{})
		f.reject("again", f.claim(1)...)
		f.wantTotals(worker, record.Totals{DeadLettered: 1})
		f.redrive(jobQueueDead, record.RedriveConfig{}, 1, 0)
		f.wantRuns(1)
		f.wantTotals(worker, record.Totals{Succeeded: 1})
		f.Claim(f.jobs, "audit", 1)
		f.wantTotals("audit", record.Totals{Succeeded: 1})

		// The failure of an earlier round is not in these totals.
		earlier := f.send(produce.Message{})[0]
		f.reject("bad", f.claim(1)...)
		f.wait(time.Second)
		f.Must(f.Topics.Seek(f.t.Context(), f.jobs, worker, topics.Start{Kind: topics.StartLatest}))
		f.send(produce.Message{})
		f.reject("bad", f.claim(1)...)
		f.wantRetry(earlier, true, wire.JobPending)
		f.wantRuns(1)
		f.wantTotals(worker, record.Totals{Succeeded: 1, DeadLettered: 1})
	})
}
