package jobqueue_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestJobsKeepRunningThroughASeek(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(5, "")
		r := receiptsOf(f.claim(5)...)
		f.want("before the seek", []string{f.ack(r[0]), f.report(r[1], "1")}, "[ok ok]")
		f.cancelRunning(ids[4])
		f.in(f.NewProcess()).seek()
		f.Restart()
		f.want("the running job", []any{f.job(ids[1]).Phase, string(f.job(ids[1]).Progress)}, "[running 1]")
		f.want("jobs that run again", f.work(10), ids[:1])
		f.cancelRunning(ids[3])
		f.want("the handlers", []string{f.report(r[2], "2"), f.succeed(r[2]), f.extend(r[3]), f.extend(r[4])}, "[ok ok job_cancelled job_cancelled]")
		f.want("the stops", []string{f.ack(r[3]), f.ack(r[4]), f.release(consume.ReleaseOptions{HasDelay: true}, r[1])}, "[ok ok ok]")
		f.want("the checkpoint of the next attempt", progressOf(f.wantClaim(ids[1])), "[1]")
		f.wantCounts("1 running, 2 succeeded, 1 cancelled, 1 removed")
	})
}

func TestJobThatASeekPassesEndsInTheNewRound(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(3, "")
		r := receiptsOf(f.claim(2)...)
		f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartLatest}))
		f.want("the handlers", []string{f.report(r[0], "1"), f.succeed(r[0]), f.release(consume.ReleaseOptions{HasDelay: true}, r[1])}, "[ok ok ok]")
		f.want("the jobs that run, and the first one's state", []any{f.work(10), f.job(ids[0]).State}, "[[] succeeded]")
		f.wantCounts("1 succeeded, 1 removed")
	})
}

func TestJobThatASeekPassesCanBeSeenCancelledAndRejected(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(4, "")
		r := receiptsOf(f.claim(3)...)
		f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartLatest}))
		f.want("a running job and a waiting one", []any{f.job(ids[0]).Phase, f.job(ids[3]).State}, "[running removed]")
		f.cancelRunning(ids[1])
		f.want("the handlers", []string{f.succeed(r[0]), f.extend(r[1]), f.ack(r[1]), f.reject(r[2])}, "[ok job_cancelled ok ok]")
		f.want("the dead letters", f.stored(".dead"), 1)
		f.wantCounts("1 succeeded, 1 dead, 1 cancelled")
	})
}

func TestCancelWaitsForASeekThatHasTheClaim(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		receipt := f.claim(1)[0].Receipt
		crash := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put cursor", Nth: 1, Fault: fault.CrashAfter})
		_, seekErr := f.faulty(crash).Topics.Seek(f.t.Context(), f.name, workers, topics.Start{})
		_, cancelErr := f.tryCancel(id)
		f.want("the errors", []any{seekErr != nil, queue.Retryable(cancelErr), f.workers().Seek != nil}, "[true true true]")
		f.want("the extension, which finishes the seek", f.extend(receipt), "ok")
		f.cancelRunning(id)
	})
}

// interruptSeek leaves a seek that has moved the live claims.
func (f *fixture) interruptSeek() {
	f.t.Helper()
	crash := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put cursor", Nth: 1, Fault: fault.CrashAfter})
	_, err := f.faulty(crash).Topics.Seek(f.t.Context(), f.name, workers, topics.Start{})
	f.Restart()
	f.want("the seek has failed, and is pending", []bool{err != nil, f.workers().Seek != nil}, "[true true]")
}

func TestLastProgressOutlastsTheWaitForASeek(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		receipt := f.claim(1)[0].Receipt
		f.interruptSeek()
		f.Consume.StoreLastProgress(f.t.Context(), f.name, workers, consume.Progress{receipt: []byte("7")})
		f.want("the release", f.release(consume.ReleaseOptions{HasDelay: true}, receipt), "ok")
		f.want("the checkpoint of the next attempt", progressOf(f.wantClaim(id)), "[7]")
	})
}

func TestSeekReplacesItsDamagedCursor(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		receipt := f.claim(1)[0].Receipt
		crash := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put cursor", Nth: 1, Fault: fault.CrashBefore})
		_, err := f.faulty(crash).Topics.Seek(f.t.Context(), f.name, workers, topics.Start{})
		f.want("the seek has failed", err != nil, true)
		f.Restart()
		cursor := &record.Cursor{Subscription: f.workers().Seek.ID, Segment: receipt.Segment}
		f.Must(f.Records.Apply(f.t.Context(), meta.Put{Record: cursor, Version: 1}))
		f.Records.Damage(cursor.Key())
		f.seek()
		f.want("the job", []string{f.job(id).Phase, f.ack(receipt)}, "[running ok]")
	})
}

func TestCallKeepsRunningThroughASeek(t *testing.T) {
	run(t, settings{MaxInFlightPerKey: new(1)}, func(f *fixture) {
		ids := f.submit(2, "k")
		next := f.dispatch(trigger.Config{URL: webhook, Timeout: 10 * time.Minute})
		next().respond <- trigger.Result{}
		running := next()
		f.seek()
		f.Advance(9 * time.Minute)
		f.want("whether the call has ended, and the next one", []any{running.hasEnded(), next().ids()}, "[false []]")
		running.respond <- trigger.Result{}
		replayed := next()
		f.want("the replayed job", replayed.ids(), ids[:1])
		replayed.respond <- trigger.Result{}
		f.want("the next call, and the state", []any{next().ids(), f.job(ids[1]).State}, []any{"[]", wire.JobSucceeded})
		f.wantCounts("2 succeeded")
	})
}

func TestSeekDoesNotStartAJobBesideItsRetry(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		f.failAndRetry(id, f.claim(1)[0])
		f.Advance(time.Second)
		f.failAndRetry(id, f.claim(1)[0])
		running := f.claim(1)[0]
		f.seek()
		f.want("jobs that start, and the phase", []any{idsOf(f.claim(10)), f.job(id).Phase}, "[[] running]")
		f.want("the result", f.succeed(running.Receipt), "ok")
		f.want("jobs that start, and the state", []any{f.work(10), f.job(id).State}, "[[] succeeded]")
	})
}

func TestRedriveSkipsADeadLetterThatASeekHasOutdated(t *testing.T) {
	for _, c := range []struct {
		name   string
		replay func(f *fixture, id string)
		// moved counts the dead letters that the redrive moves, and runs the attempts after it.
		moved, runs int
		state       string
	}{
		{name: "waiting", replay: func(*fixture, string) {}, runs: 1, state: wire.JobSucceeded},
		{name: "running", replay: func(f *fixture, _ string) { f.claim(1) }, state: wire.JobPending},
		{name: "succeeded", replay: func(f *fixture, _ string) { f.workOnce(1) }, state: wire.JobSucceeded},
		{name: "cancelled", replay: func(f *fixture, id string) { f.cancel(id) }, state: wire.JobCancelled},
		{name: "failed again", replay: func(f *fixture, _ string) { f.reject(f.claim(1)[0].Receipt) }, moved: 1, runs: 1, state: wire.JobSucceeded},
	} {
		t.Run(c.name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				id := f.submit(1, "")[0]
				f.want("the rejection", f.reject(f.claim(1)[0].Receipt), "ok")
				f.Advance(time.Second)
				f.seek()
				c.replay(f, id)
				f.Must(f.Redrive.Start(f.t.Context(), f.name+wire.DeadLettersSuffix, record.RedriveConfig{}))
				f.Must(f.Redrive.Run(f.t.Context()))
				f.want("moved dead letters, runs, and the state", []any{f.stored("") - 1, len(f.work(10)), f.job(id).State}, []any{c.moved, c.runs, c.state})
			})
		})
	}
}

// A seek, and a claim of the replayed job, come at each step of a redrive.
func TestRedriveRacesWithASeek(t *testing.T) {
	for name, redrive := range map[string]func(*fixture, string){
		"redrive": func(f *fixture, _ string) { _ = f.Redrive.Run(f.t.Context()) }, // it reports a step that has to be repeated
		"retry":   func(f *fixture, id string) { f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, id)) },
	} {
		t.Run(name, func(t *testing.T) {
			for n, more := 1, true; more; n++ {
				run(t, settings{}, func(f *fixture) {
					id := f.submit(1, "")[0]
					f.want("the rejection", f.reject(f.claim(1)[0].Receipt), "ok")
					f.Advance(time.Second)
					if name == "redrive" {
						f.Must(f.Redrive.Start(f.t.Context(), f.name+wire.DeadLettersSuffix, record.RedriveConfig{}))
					}
					var running []wire.Delivered
					more = f.interleave(n, func(f *fixture) { redrive(f, id) }, func(f *fixture) {
						f.seek()
						running = f.claim(10)
					})
					f.Restart()
					f.want(fmt.Sprint("the runs after a seek at call ", n), len(running)+len(f.claim(10)), 1)
				})
			}
		})
	}
}

func TestCountOfAReplayIsExactUntilARetry(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		for _, want := range []bool{false, true} {
			got, err := f.JobQueues.MayHaveRetried(f.t.Context(), f.Topic(f.name), f.workers())
			f.want("whether jobs may have earlier copies", []any{got, err}, []any{want, nil})
			f.failAndRetry(id, f.claim(1)[0])
		}
	})
}

func TestSeekReplaysARetriedJobOnce(t *testing.T) {
	for _, c := range []struct {
		name                string
		beforeSeek, andThen func(f *fixture, id string)
		runs                int
		state               string
	}{
		{name: "waiting", runs: 1, state: wire.JobSucceeded},
		{name: "finished", beforeSeek: func(f *fixture, _ string) { f.workOnce(1) }, runs: 1, state: wire.JobSucceeded},
		{name: "cancelled before", beforeSeek: func(f *fixture, id string) { f.cancel(id) }, state: wire.JobCancelled},
		{name: "cancelled after", andThen: func(f *fixture, id string) { f.cancel(id) }, state: wire.JobCancelled},
	} {
		t.Run(c.name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				id := f.submit(1, "")[0]
				f.failAndRetry(id, f.claim(1)[0])
				if c.beforeSeek != nil {
					c.beforeSeek(f, id)
				}
				f.seek()
				if c.andThen != nil {
					c.andThen(f, id)
				}
				jobs := f.claim(10)
				for _, job := range jobs {
					f.want("the result", f.succeed(job.Receipt), "ok")
				}
				f.want("the runs, later ones, and the state", []any{len(jobs), f.work(10), f.job(id).State}, []any{c.runs, "[]", c.state})
			})
		})
	}
}
