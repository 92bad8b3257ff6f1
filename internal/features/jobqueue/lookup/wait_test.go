package lookup_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// waitWhile waits for a job while during runs. It returns the outcome, and how much simulated time the wait took after that.
func (f *fixture) waitWhile(id string, during func()) (out lookup.Outcome, late time.Duration) {
	f.t.Helper()
	req, service := f.request(id), f.Lookup
	req.Wait = queue.MaxWait
	done := make(chan error)
	go func() {
		var err error
		out, err = service.Get(f.t.Context(), req)
		done <- err
	}()
	synctest.Wait()
	during()
	since := time.Now()
	f.Must(<-done)
	return out, time.Since(since)
}

func TestWaitEndsWhenTheJobFinishes(t *testing.T) {
	for name, c := range map[string]struct {
		finish func(*fixture, result.Result)
		state  string
		// signals says that a wait in the same process ends at once.
		signals bool
	}{
		"result":      {func(f *fixture, job result.Result) { f.ack(job) }, wire.JobSucceeded, true},
		"dead letter": {func(f *fixture, job result.Result) { f.fail(job) }, wire.JobDeadLettered, true},
		"plain ack":   {func(f *fixture, job result.Result) { f.Ack(f.jobs, worker, job.Receipt) }, wire.JobFinished, false},
		"purge":       {func(f *fixture, _ result.Result) { f.Must(f.Backlog.Purge(f.t.Context(), f.jobs, worker)) }, wire.JobFinished, false},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, func(f *fixture) {
				for _, sameProcess := range []bool{true, false} {
					id := f.send(numbered(1, nil)...)[0]
					job := f.claim(1)[0]
					out, late := f.waitWhile(id, func() {
						time.Sleep(5 * time.Second)
						if !sameProcess {
							f.Restart()
						}
						c.finish(f, job)
					})
					if out.State != c.state || late > time.Second || sameProcess && c.signals && late > 0 {
						f.t.Errorf("in the same process: %t: got %s after %v", sameProcess, out.State, late)
					}
				}
			})
		})
	}
}

func TestWaitFollowsADelayedJob(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		jobs := numbered(2, delayed)
		jobs[0].Delay = 3 * time.Second
		ids := f.send(jobs...)
		out, late := f.waitWhile(ids[0], func() {
			time.Sleep(5 * time.Second)
			f.work(1)
		})
		if describe(out) != "0" || late > 10*time.Millisecond {
			f.t.Errorf("got %q after %v", describe(out), late)
		}
		out, late = f.waitWhile(ids[1], func() { f.Must(f.Delay.Cancel(f.t.Context(), f.jobs, f.delayedID(ids[1]), "")) })
		if out.State != wire.JobFinished || late > time.Second {
			f.t.Errorf("a cancelled job: got %q after %v", describe(out), late)
		}
	})
}

func TestWaitBacksOff(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		id := f.send(numbered(1, nil)...)[0]
		calls := f.Count(func() {
			if out, late := f.waitWhile(id, func() {}); out.State != wire.JobPending || late != queue.MaxWait {
				f.t.Errorf("got %s after %v", out.State, late)
			}
		})
		teststore.WantOps(f.t, "an idle wait", calls, "get 1, get all 1, get all head 27, get head 1, get name 20, get payload 1, query topic 29")
	})
}

// The results of other jobs wake a wait, which must neither read for each of them nor miss a plain ack.
func TestWaitOnABusyResultTopic(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Embedded()}, func(f *fixture) {
		ids := f.send(numbered(1000, nil)...)
		jobs := f.claim(1000)
		req := f.request(ids[0])
		req.Wait = queue.MaxWait
		var took time.Duration
		calls := f.Count(func() {
			done := make(chan error)
			began := time.Now()
			go func() {
				_, err := f.Lookup.Get(f.t.Context(), req)
				took = time.Since(began)
				done <- err
			}()
			for i, job := range jobs[1:] {
				time.Sleep(10 * time.Millisecond)
				f.ack(job)
				if i == 500 {
					f.Ack(f.jobs, worker, jobs[0].Receipt)
				}
			}
			f.Must(<-done)
		})
		if took < 5*time.Second || took > 6500*time.Millisecond {
			f.t.Errorf("the wait took %v for a job that finished after 5s", took)
		}
		if scans := calls.Ops("get all head"); scans < 20 || scans > 60 {
			f.t.Errorf("the wait scanned %d times during 500 results", scans)
		}
	})
}

func TestWaitEndsWithItsRequestOrServer(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.send(numbered(1, nil)...)[0]
		req := f.request(id)
		req.Wait = queue.MaxWait
		ctx, cancel := context.WithCancel(f.t.Context())
		time.AfterFunc(time.Second, cancel)
		if _, err := f.Lookup.Get(ctx, req); !queue.Is(err, queue.KindCanceled) {
			f.t.Errorf("a cancelled wait: %v", err)
		}
		if out, late := f.waitWhile(id, f.Hub.Close); out.State != wire.JobPending || late > 0 {
			f.t.Errorf("at a shutdown: got %s after %v", out.State, late)
		}
	})
}
