package lookup_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// runOnServer runs a test on a job queue, in a process that caches its writes as one on PostgreSQL does, and has finished one job.
func runOnServer(t *testing.T, test func(*fixture)) {
	t.Helper()
	runWith(t, system.Deps{Profile: system.PostgreSQL()}, func(f *fixture) {
		f.useJobQueue()
		f.Restart(func(d *system.Deps) { d.RecordCache, d.Meta = teststore.NewRecordCache(d.Meta) })
		f.send(numbered(1, nil)...)
		f.work(1)
		test(f)
	})
}

// startPoll returns once a long poll sleeps.
func (f *fixture) startPoll() <-chan consume.Claimed {
	claimed := make(chan consume.Claimed, 1)
	go func() {
		got, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: f.jobs, Subscription: worker, MaxMessages: 1, Wait: queue.MaxWait})
		if err != nil {
			f.t.Errorf("the long poll failed: %v", err)
		}
		claimed <- got
	}()
	time.Sleep(time.Millisecond)
	return claimed
}

// A caller waits for each of these calls in turn.
func TestStoreCallsOfARoundTrip(t *testing.T) {
	const ackAndWait = "add jobs 1, append 1, get all head 1, get all job index 1, put job index 2, put payload 1, settle 1, transact 1"
	runOnServer(t, func(f *fixture) {
		poll := f.startPoll()
		var id string
		var claimed consume.Claimed
		f.WantOps("the send and the claim", "append 1, put payload 1, take 1, transact 1", func() {
			id = f.send(numbered(1, nil)...)[0]
			claimed = <-poll
		})
		f.WantOps("the ack and the wait", ackAndWait, func() {
			out, late := f.waitWhile(id, func() {
				time.Sleep(10 * time.Millisecond)
				f.ack(f.resultsOf(claimed)...)
			})
			if describe(out) != "0" || out.Attempts != 1 || late > 0 {
				f.t.Errorf("got %q of attempt %d after %v", describe(out), out.Attempts, late)
			}
		})
	})
}

func TestLookupFindsTheOffsetOfAResultInTheCachedHead(t *testing.T) {
	runOnServer(t, func(f *fixture) {
		f.Restart(func(d *system.Deps) { d.RecordCache, d.Meta = teststore.NewRecordCache(refusingOffsets{f.Meta}) })
		ids := f.send(numbered(6, nil)...)
		f.work(3)
		f.wantResults(ids)
		f.WantOps("a lookup", "get all job index 1, get name 1, query topic 1", func() { f.want(ids[4], "4") })
	})
}

// The first job is running, the second has finished, and the third is queued.
func TestCachedCursorRaisesNoFalseAlarm(t *testing.T) {
	runOnServer(t, func(f *fixture) {
		ids := f.send(numbered(3, nil)...)
		f.ack(f.claim(2)[1])
		m, sub, err := f.Catalog.OpenSubscription(f.t.Context(), f.jobs, worker)
		f.Must(err)
		for i, want := range []bool{true, false, true} {
			id, err := queue.ParseMessageID(ids[i])
			f.Must(err)
			unfinished, err := f.Backlog.Unfinished(f.t.Context(), m, sub, []queue.MessageID{id})
			if err != nil || unfinished[id] != want {
				f.t.Errorf("job %d: got %v and %v, want unfinished: %t", i, unfinished, err, want)
			}
		}
	})
}

func TestNoJobIsHandedOffOnceItsResultTopicIsUnusable(t *testing.T) {
	runOnServer(t, func(f *fixture) {
		poll := f.startPoll()
		f.Must(f.Delay.Seal(f.t.Context(), f.results, false))
		f.send(numbered(1, nil)...)
		if got := <-poll; len(got.Deliveries) > 0 || !got.Paused {
			f.t.Errorf("the long poll has returned %+v", got)
		}
	})
}

// The result topic has a backlog limit, whose last measurement is too old for the handoff. The first read of a new one never returns.
func TestSendDoesNotWaitLongForTheResultTopic(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Embedded()}, func(f *fixture) {
		f.jobs, f.results = "other", "limited"
		f.CreateTopic(f.jobs, topics.Config{})
		f.CreateTopic(f.results, topics.Config{MaxBacklogBytes: 1 << 20})
		f.Subscribe(f.jobs, worker, f.workerConfig())
		var hang atomic.Bool
		hangOnce := func(ctx context.Context) {
			if hangs := hang.Swap(false); hangs {
				<-ctx.Done()
			}
		}
		f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{Before: hangOnce}, fault.Rule{Fault: fault.Delay})))
		f.Hub.SetReliable(true)
		f.send(numbered(1, nil)...)
		f.work(1)
		poll := f.startPoll()
		time.Sleep(2 * time.Second)
		for _, topic := range []string{f.jobs, f.results} { // so that only the measurement reads
			_, err := f.Catalog.Reload(f.t.Context(), topic)
			f.Must(err)
		}

		hang.Store(true)
		began := time.Now()
		f.send(numbered(1, nil)...)
		if got, took := <-poll, time.Since(began); len(got.Deliveries) != 1 || took != 100*time.Millisecond {
			f.t.Errorf("got %d deliveries after %v, want 1 after 100ms", len(got.Deliveries), took)
		}
	})
}

func TestHandedOffJobCanBeCancelled(t *testing.T) {
	runOnServer(t, func(f *fixture) {
		poll := f.startPoll()
		id := f.send(numbered(1, nil)...)[0]
		f.Must(f.JobQueues.Cancel(f.t.Context(), f.jobs, id))
		errs, err := f.Results.Ack(f.t.Context(), f.jobs, worker, f.resultsOf(<-poll))
		if err != nil || queue.CodeOf(errs[0]) != queue.CodeJobCancelled {
			f.t.Errorf("the ack has returned %v and %v", errs, err)
		}
		f.want(id, wire.JobCancelled)
	})
}

// The acking process has cached the cursor and the head with only the first job.
func TestAckLooksPastCachedRecordsThatLackItsJobs(t *testing.T) {
	for name, first := range map[string]int{"with a cached claim": 0, "alone": 1} {
		t.Run(name, func(t *testing.T) {
			runOnServer(t, func(f *fixture) {
				keys := []string{"here", "elsewhere"}
				ids := f.send(produce.Message{Key: []byte(keys[0])})
				jobs := f.claim(1)
				server := f.Process
				f.Process = f.NewProcess()
				ids = append(ids, f.send(produce.Message{Key: []byte(keys[1])})...)
				f.release(consume.ReleaseOptions{HasDelay: true}, f.claim(1)...)
				jobs = append(jobs, f.claim(1)...)
				f.Process = server
				f.ack(jobs[first:]...)
				for i := first; i < len(jobs); i++ {
					if out := f.get(ids[i]); out.Key != keys[i] || int(out.Attempts) != i+1 {
						f.t.Errorf("got the key %q and attempt %d, want %q and %d", out.Key, out.Attempts, keys[i], i+1)
					}
				}
			})
		})
	}
}

// The job has no record, so the wait must read the subscription again. What it has read of the index remains valid.
func TestStoreCallsOfAWaitThatEndsWithoutARecord(t *testing.T) {
	const want = "check job index 1, get all 1, get all head 2, get cursor 1, get head 1, get name 1, query topic 1, settle 1, transact 1"
	runWith(t, system.Deps{Profile: system.PostgreSQL()}, func(f *fixture) {
		id := f.send(numbered(1, nil)...)[0]
		job := f.claim(1)[0]
		f.WantOps("the ack and the wait", want, func() {
			if out, _ := f.waitWhile(id, func() { f.Ack(f.jobs, worker, job.Receipt) }); out.State != wire.JobFinished {
				f.t.Errorf("got %q", describe(out))
			}
		})
	})
}

// The waiting process still has the round from before the seek in its cache.
func TestWaitAfterASeekElsewhereGetsTheNewResult(t *testing.T) {
	runOnServer(t, func(f *fixture) {
		id := f.send(numbered(1, nil)...)[0]
		f.work(1)
		other := f.NewProcess()
		f.Must(other.Topics.Seek(f.t.Context(), f.jobs, worker, topics.Start{Kind: topics.StartEarliest}))
		out, _ := f.waitWhile(id, func() {
			time.Sleep(10 * time.Millisecond)
			f.Process = other
			jobs := f.claim(2)
			jobs[1].Body = []byte("again")
			f.ack(jobs...)
		})
		if describe(out) != "again" {
			f.t.Errorf("got %q", describe(out))
		}
	})
}

// A worker that has not heard of the seek ends the job in the new round, and without a record.
func TestWaitEndsWithAPlainAckOfAJobThatASeekHasKept(t *testing.T) {
	runWith(t, system.Deps{Profile: system.PostgreSQL()}, func(f *fixture) {
		id := f.send(numbered(1, nil)...)[0]
		job := f.claim(1)[0]
		out, late := f.waitWhile(id, func() {
			f.Must(f.NewProcess().Topics.Seek(f.t.Context(), f.jobs, worker, topics.Start{Kind: topics.StartEarliest}))
			f.Ack(f.jobs, worker, job.Receipt)
		})
		if out.State != wire.JobFinished || late > time.Second {
			f.t.Errorf("got %q after %v", describe(out), late)
		}
	})
}
