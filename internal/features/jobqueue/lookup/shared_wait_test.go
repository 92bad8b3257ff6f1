package lookup_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (f *fixture) waitRequest(wait time.Duration, ids ...string) lookup.WaitRequest {
	req := lookup.WaitRequest{Request: f.request(""), IDs: ids}
	req.Wait = wait
	return req
}

// ended returns what a wait says of each job that it reports: the result's body, the state, or the error's code.
func (f *fixture) ended(req lookup.WaitRequest) (ended map[string]string, pause time.Duration) {
	f.t.Helper()
	ended = make(map[string]string)
	pause, err := f.Lookup.Wait(f.t.Context(), req, func(e lookup.Ended) bool {
		switch {
		case e.Err != nil:
			ended[e.ID] = string(queue.CodeOf(e.Err))
		case e.State == wire.JobSucceeded:
			ended[e.ID] = describe(e.Outcome)
		default:
			ended[e.ID] = e.State
		}
		return true
	})
	if err != nil {
		f.t.Errorf("the wait failed: %v", err)
	}
	return ended, pause
}

func (f *fixture) wantEnded(ids []string, want map[string]string) {
	f.t.Helper()
	if got, _ := f.ended(f.waitRequest(0, ids...)); !maps.Equal(got, want) {
		f.t.Errorf("got %v, want %v", got, want)
	}
}

func TestIdleWaitsShareTheirScans(t *testing.T) {
	const idle = "get all head 10, get name 10, query topic 15"
	for _, waits := range []int{1, 1000} {
		runWith(t, system.Deps{Profile: system.PostgreSQL()}, func(f *fixture) {
			ids := f.send(numbered(waits, nil)...)
			jobs := f.claim(waits/2 + 1)
			ctx, cancel := context.WithCancel(f.t.Context())
			var running sync.WaitGroup
			for _, id := range ids {
				req := f.request(id)
				req.Wait = queue.MaxWait
				running.Go(func() { _, _ = f.Lookup.Get(ctx, req) })
			}
			time.Sleep(5 * time.Second)
			teststore.WantOps(f.t, fmt.Sprint(waits, " idle waits"), f.Count(func() { time.Sleep(10 * time.Second) }), idle)
			if waits > 1 {
				calls := f.Count(func() {
					f.ack(jobs[0])
					time.Sleep(time.Second)
				})
				if lookups := calls.Ops("get all job index"); lookups != 1 {
					f.t.Errorf("one result caused %d lookups", lookups)
				}
			}
			cancel()
			running.Wait()
		})
	}
}

// A function's request stands alone, so its cost must not grow with its jobs either.
func TestStoreCallsOfAWaitForManyJobs(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		ids := f.send(numbered(150, nil)...)
		ids = append(ids, f.send(numbered(50, delayed)...)...)
		jobs := f.claim(100)
		f.Restart()
		f.WantOps("200 pending jobs", "get all delayed 1, get all head 1, get name 2, query topic 2", func() { f.wantEnded(ids, nil) })
		f.withoutOffsets(func() { f.ack(jobs[:28]...) })
		want := make(map[string]string)
		for i, id := range ids[:28] {
			want[id] = fmt.Sprint(i)
		}
		const calls = "get all delayed 1, get all head 1, get all job index 1, get head 2, get name 3, get payload 1, query topic 3"
		f.WantOps("28 results among them", calls, func() { f.wantEnded(ids, want) })
	})
}

func TestResultsOfOneBatchReserveItsMemoryOnce(t *testing.T) {
	run(t, func(f *fixture) {
		const size = 1000
		ids := f.send(numbered(queue.MaxWaitIDs, func(m *produce.Message) { m.Body = make([]byte, size) })...)
		f.work(len(ids))
		f.Restart()
		var reserved, ended int64
		ctx := logview.WithReserve(f.t.Context(), func(_ context.Context, n int64) error {
			reserved += n
			return nil
		})
		f.Must(f.Lookup.Wait(ctx, f.waitRequest(0, ids...), func(lookup.Ended) bool {
			ended++
			return true
		}))
		if ended != queue.MaxWaitIDs || reserved != ended*size {
			f.t.Errorf("%d results of %d bytes reserved %d bytes", ended, size, reserved)
		}
	})
}

func TestWaitReportsEveryKindOfEnd(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		jobs := numbered(7, nil)
		jobs[5].TTL = time.Minute
		ids := f.send(jobs...)
		later := numbered(4, delayed)
		later[0].Body, later[0].Delay = []byte("promoted"), time.Second
		delayedIDs := f.send(later...)
		all := slices.Concat(ids, delayedIDs)
		f.wantEnded(all, nil)

		claimed := f.claim(4)
		f.ack(claimed[0])
		f.fail(claimed[1])
		f.Ack(f.jobs, worker, claimed[2].Receipt)
		f.Must(f.Delay.Cancel(f.t.Context(), f.jobs, f.delayedID(delayedIDs[1]), ""))
		want := map[string]string{ids[0]: "0", ids[1]: wire.JobDeadLettered, ids[2]: wire.JobFinished, delayedIDs[1]: wire.JobFinished}
		f.wantEnded(all, want)

		f.ack(claimed[3])
		f.wait(2 * time.Minute)
		want[ids[3]], want[ids[5]] = "3", wire.JobFinished
		f.wantEnded(all, want)

		f.work(10)
		want[ids[4]], want[ids[6]], want[delayedIDs[0]] = "4", "6", "promoted"
		f.wantEnded(all, want)

		f.Must(f.Delay.Purge(f.t.Context(), f.jobs))
		want[delayedIDs[2]], want[delayedIDs[3]] = wire.JobFinished, wire.JobFinished
		f.wantEnded(all, want)
	})
}

func TestWaitReportsAFilteredJob(t *testing.T) {
	run(t, func(f *fixture) {
		config := f.workerConfig()
		config.Filter = queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: new("video")}}}}
		f.jobs = "filtered"
		f.CreateTopic(f.jobs, topics.Config{})
		f.Subscribe(f.jobs, worker, config)
		ids := f.send(produce.Message{}, produce.Message{Headers: map[string]string{"kind": "video"}})
		f.wantEnded(ids, map[string]string{ids[0]: wire.JobFinished})
	})
}

func TestBadIDFailsOnlyItsOwnWait(t *testing.T) {
	run(t, func(f *fixture) {
		ids := f.send(numbered(2, nil)...)
		f.ack(f.claim(1)...)
		beyond, foreign := ids[1]+"99", f.IDs.ID()+"-0"
		began := f.Now()
		got, _ := f.ended(f.waitRequest(queue.MaxWait, ids[0], ids[0], ids[1], "nonsense", beyond, foreign))
		unknown := string(queue.CodeMessageNotFound)
		want := map[string]string{ids[0]: "0", "nonsense": string(queue.CodeInvalidArgument), beyond: unknown, foreign: unknown}
		if !maps.Equal(got, want) || f.Now() != began {
			f.t.Errorf("got %v after %v, want %v at once", got, f.Now().Sub(began), want)
		}
		for _, n := range []int{0, queue.MaxWaitIDs + 1} {
			if _, err := f.Lookup.Wait(f.t.Context(), f.waitRequest(0, slices.Repeat(ids[:1], n)...), nil); !queue.Is(err, queue.KindInvalid) {
				f.t.Errorf("%d IDs: got %v", n, err)
			}
		}
	})
}

// A fragmented cursor moves its jobs to leaves: by offset, or with ordering to one for each key.
func TestWaitFindsJobsInLeaves(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		// With the default size, the first record would hold all of the ordered jobs.
		runWith(t, system.Deps{Profile: system.PostgreSQL(), MaxCursorBytes: 1000}, func(f *fixture) {
			f.jobs = "fragmented"
			f.CreateTopic(f.jobs, topics.Config{})
			config := f.workerConfig()
			config.Ordering = ordering
			f.Subscribe(f.jobs, worker, config)
			var running []string
			var first result.Result
			for batch := range 24 {
				jobs := numbered(100, keyed)
				for i := 0; i < len(jobs); i += 2 {
					jobs[i].Key, jobs[i].Body = []byte(f.IDs.ID()), []byte("quick")
				}
				for i, id := range f.send(jobs...) {
					if i%2 == 1 {
						running = append(running, id)
					}
				}
				var finished []queue.Receipt
				for _, job := range f.claim(1000) {
					switch {
					case string(job.Body) == "quick":
						finished = append(finished, job.Receipt)
					case string(job.Body) == "1" && batch == 0:
						first = job
					}
				}
				if len(finished) > 0 {
					f.Ack(f.jobs, worker, finished...)
				}
			}
			for _, n := range []int{1, 3, queue.MaxWaitIDs} {
				calls := f.Count(func() { f.wantEnded(running[50:][:n], nil) })
				if queries := calls.Ops("query cursor"); queries == 0 || queries > 4 || calls.Ops("get all job index") > 0 {
					f.t.Errorf("%d running jobs with ordering %s took %v", n, ordering, calls)
				}
			}
			f.ack(first)
			for _, n := range []int{1, 3, queue.MaxWaitIDs} {
				f.wantEnded(running[:n], map[string]string{running[0]: "1"})
			}
		})
	}
}

func TestWaitIsPacedByItsAge(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		profile             system.Profile
		waited, held, pause time.Duration
	}{
		{system.PostgreSQL(), 0, time.Second, 0},
		{system.PostgreSQL(), 3 * time.Second, 6 * time.Second, 0},
		{system.PostgreSQL(), time.Hour, queue.MaxWait, 0},
		{system.Lambda(), 0, time.Second, 200 * ms},
		{system.Lambda(), time.Minute, 0, 6 * time.Second},
		{system.Lambda(), time.Hour, 0, 30 * time.Second},
	} {
		runWith(t, system.Deps{Profile: c.profile}, func(f *fixture) {
			req := f.waitRequest(queue.MaxWait, f.send(numbered(1, nil)...)...)
			req.Waited = &c.waited
			began := f.Now()
			ended, pause := f.ended(req)
			if held := f.Now().Sub(began).Truncate(ms); len(ended) > 0 || held != c.held || pause != c.pause {
				f.t.Errorf("after %v: got %v after %v with a pause of %v, want %v and %v", c.waited, ended, held, pause, c.held, c.pause)
			}
		})
	}
}

func TestFullResponseAsksForNoPause(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		req := f.waitRequest(0, f.send(numbered(3, nil)...)...)
		req.Waited = new(time.Hour)
		f.work(3)
		added := 0
		pause, err := f.Lookup.Wait(f.t.Context(), req, func(lookup.Ended) bool {
			added++
			return added < 2
		})
		if err != nil || added != 2 || pause != 0 {
			f.t.Errorf("got %d jobs, a pause of %v and %v", added, pause, err)
		}
	})
}

// stuckOnce lets its first GetAll hang.
type stuckOnce struct {
	meta.Store
	once *sync.Once
}

func (s stuckOnce) GetAll(ctx context.Context, keys []meta.Key) (_ []meta.Item, err error) {
	stuck := false
	s.once.Do(func() { stuck = true })
	if stuck {
		<-ctx.Done()
		return nil, meta.Canceled(ctx, "get all")
	}
	return s.Store.GetAll(ctx, keys)
}

func TestScanThatNeverReturnsDoesNotHoldUpLaterWaits(t *testing.T) {
	run(t, func(f *fixture) {
		ids := f.send(numbered(1, nil)...)
		f.work(1)
		f.Restart(testsys.WithMeta(stuckOnce{f.Meta, new(sync.Once)}))
		first := make(chan error)
		go func() {
			_, err := f.Lookup.Wait(f.t.Context(), f.waitRequest(queue.MaxWait, ids...), nil)
			first <- err
		}()
		synctest.Wait()
		f.wantEnded(ids, map[string]string{ids[0]: "0"})
		if err := <-first; !queue.Is(err, queue.KindUnavailable) {
			f.t.Errorf("the first wait: got %v, want an error that its client retries", err)
		}
	})
}

func TestCancellingOneWaitLeavesTheOthers(t *testing.T) {
	run(t, func(f *fixture) {
		ids := f.send(numbered(2, nil)...)
		ctx, cancel := context.WithCancel(f.t.Context())
		go func() { _, _ = f.Lookup.Wait(ctx, f.waitRequest(queue.MaxWait, ids[1]), nil) }()
		synctest.Wait()
		out, late := f.waitWhile(ids[0], func() {
			cancel()
			time.Sleep(5 * time.Second)
			f.work(1)
		})
		if describe(out) != "0" || late > 250*time.Millisecond {
			f.t.Errorf("got %q after %v", describe(out), late)
		}
	})
}
