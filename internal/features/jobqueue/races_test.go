package jobqueue_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// rival is a request that competes with the cancel of a queue's only job, whose first attempt is its last.
type rival struct {
	// prepare returns the job's ID, and the request. That reports whether it was told that it has ended the job, or was given the job.
	prepare func(*fixture) (id string, request func(*fixture) bool)
	// wins is the job's state if the request comes first, or empty if the job can still be cancelled then.
	wins string
}

func rivals() map[string]rival {
	running := func(settle func(*fixture, ...queue.Receipt) string) func(*fixture) (string, func(*fixture) bool) {
		return func(f *fixture) (string, func(*fixture) bool) {
			id, receipt := f.submit(1, "k")[0], f.claim(1)[0].Receipt
			return id, func(f *fixture) bool { return settle(f, receipt) == "ok" }
		}
	}
	claim := func(f *fixture) bool {
		claimed, _ := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: f.name, Subscription: workers})
		return len(claimed.Deliveries) > 0
	}
	return map[string]rival{
		"claim":       {prepare: func(f *fixture) (string, func(*fixture) bool) { return f.submit(1, "k")[0], claim }},
		"result":      {running((*fixture).succeed), wire.JobSucceeded},
		"dead letter": {running((*fixture).reject), wire.JobDeadLettered},
		"ack":         {running(func(f *fixture, r ...queue.Receipt) string { f.ack(r...); return "" }), wire.JobSucceeded},
		"promotion": {prepare: func(f *fixture) (string, func(*fixture) bool) {
			id := f.send(delayed("name"))[0]
			f.Advance(time.Hour)
			return id, claim
		}},
		"dead letter by a claim": {func(f *fixture) (string, func(*fixture) bool) {
			id := f.submit(1, "k")[0]
			f.claim(1)
			f.Advance(time.Minute)
			return id, claim
		}, wire.JobDeadLettered},
		"dead letter by an operator": {func(f *fixture) (string, func(*fixture) bool) {
			id := f.submit(1, "k")[0]
			return id, func(f *fixture) bool {
				changed, err := f.change(backlog.ActionDeadLetter, id)
				return err == nil && changed.Changed == 1
			}
		}, wire.JobDeadLettered},
		"another cancel": {prepare: func(f *fixture) (string, func(*fixture) bool) {
			id := f.submit(1, "k")[0]
			return id, func(f *fixture) bool { _, _ = f.tryCancel(id); return false }
		}},
	}
}

func oneAttempt() settings { return settings{MaxDeliveries: new(1)} }

// wantOneOutcome lets all claims expire, and checks that the job has ended as the cancel has said, and in no other way.
func (f *fixture) wantOneOutcome(rival, id string, cancel wire.CancelResult) {
	f.t.Helper()
	f.Advance(time.Minute)
	f.Restart()
	f.wantClaim()
	f.want("state", []any{f.job(id).State, cancel.Cancelled}, []any{cancel.State, cancel.State == wire.JobCancelled})
	want := map[string][]string{
		wire.JobCancelled: {"1 cancelled", "[0 0]"}, wire.JobSucceeded: {"1 succeeded", "[1 0]"}, wire.JobDeadLettered: {"1 dead", "[0 1]"},
	}[cancel.State]
	if rival == "ack" {
		want[1] = "[0 0]"
	}
	f.wantCounts(want[0])
	f.want("results and dead letters", []int{f.stored(wire.ResultsSuffix), f.stored(wire.DeadLettersSuffix)}, want[1])
}

// interleave runs inner before the nth store call of outer, each in a new process. It reports whether there is such a call.
func (f *fixture) interleave(n int, outer, inner func(*fixture)) bool {
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { inner(f.in(f.NewProcess())) }}, fault.Rule{Nth: n, Fault: fault.Delay})
	outer(f.faulty(plan))
	return len(plan.Fired()) > 0
}

func TestRaces(t *testing.T) {
	for name, r := range rivals() {
		for _, cancelIsInner := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", cancelIsInner), func(t *testing.T) {
				eachProfile(t, func(t *testing.T) {
					states := make(map[string]bool)
					for n, more := 1, true; more; n++ {
						run(t, oneAttempt(), func(f *fixture) {
							id, request := r.prepare(f)
							var cancel wire.CancelResult
							var told bool
							outer := func(f *fixture) {
								var err error
								cancel, err = f.tryCancel(id)
								f.Must(err)
							}
							inner := func(f *fixture) { told = request(f) }
							if cancelIsInner {
								outer, inner = inner, outer
							}
							more = f.interleave(n, outer, inner)
							if !more {
								inner(f)
							}
							if told && (r.wins == "" && !cancel.Running || r.wins != "" && cancel.Cancelled) {
								f.t.Fatalf("step %d: the request has succeeded, and the cancel said %+v", n, cancel)
							}
							states[cancel.State] = true
							f.wantOneOutcome(name, id, cancel)
						})
					}
					if !states[wire.JobCancelled] || r.wins != "" && !states[r.wins] {
						t.Errorf("only the states %v have occurred", states)
					}
				})
			})
		}
	}
}

func eachFault(t *testing.T, config settings, scenario func(*fixture, *fault.Plan)) {
	t.Helper()
	eachProfile(t, func(t *testing.T) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			run(t, config, func(f *fixture) { scenario(f, plan) })
		}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
	})
}

// A cancel fails at some step, its rival follows, a lost write arrives, and the client repeats the cancel.
func TestCancelUnderFaults(t *testing.T) {
	for name, r := range rivals() {
		t.Run(name, func(t *testing.T) {
			eachFault(t, oneAttempt(), func(f *fixture, plan *fault.Plan) {
				id, request := r.prepare(f)
				first, firstErr := f.faulty(plan).tryCancel(id)
				told := request(f)
				plan.Release()
				repeat, err := f.tryCancel(id)
				f.Must(err)
				if firstErr == nil && (told || !first.Cancelled || !repeat.Cancelled) || told && r.wins != "" && repeat.Cancelled {
					f.t.Fatalf("the cancels said %+v and %+v, and the request between them has succeeded: %t", first, repeat, told)
				}
				f.wantOneOutcome(name, id, repeat)
			})
		})
	}
}

// The rival fails at some step, either after the cancel or before it.
func TestRivalsUnderFaults(t *testing.T) {
	for name, r := range rivals() {
		for _, cancelFirst := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", cancelFirst), func(t *testing.T) {
				eachFault(t, oneAttempt(), func(f *fixture, plan *fault.Plan) {
					id, request := r.prepare(f)
					if cancelFirst {
						f.Must(f.tryCancel(id))
					}
					told := request(f.faulty(plan))
					cancel, err := f.tryCancel(id)
					f.Must(err)
					plan.Release()
					if told && cancel.Cancelled && (cancelFirst || r.wins != "") || cancelFirst && !cancel.Cancelled {
						f.t.Fatalf("the cancel said %+v, and the request has succeeded: %t", cancel, told)
					}
					f.wantOneOutcome(name, id, cancel)
				})
			})
		}
	}
}

// The claim finds only a request, and has to confirm it.
func TestClaimCompletesACancelUnderFaults(t *testing.T) {
	eachFault(t, settings{}, func(f *fixture, plan *fault.Plan) {
		ids := f.submit(2, "")
		_, err := f.faulty(fault.NewPlan(fault.Options{}, fault.Rule{Op: "put cancel marks", Nth: 1, Fault: fault.CrashAfter})).tryCancel(ids[0])
		f.want("the interrupted cancel", []any{err != nil, f.job(ids[0]).State}, "[true pending]")
		claimed, _ := f.faulty(plan).Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: f.name, Subscription: workers})
		plan.Release()
		f.Advance(time.Minute)
		f.want("other jobs than the second", without(append(idsOf(f.messagesOf(claimed)), f.work(10)...), ids[1:]), "[]")
		f.wantCounts("1 succeeded, 1 cancelled")
	})
}

// A seek comes at each step of the cancel, and the job then runs to its end if it can.
func TestRaceWithASeek(t *testing.T) {
	for n, more := 1, true; more; n++ {
		run(t, settings{}, func(f *fixture) {
			id := f.submit(1, "")[0]
			var cancel wire.CancelResult
			var ran []string
			more = f.interleave(n, func(f *fixture) { cancel, _ = f.tryCancel(id) }, func(f *fixture) {
				f.seek()
				ran = f.work(1)
			})
			f.Restart()
			f.want("whether it is cancelled", []bool{cancel.Cancelled, f.job(id).State == wire.JobCancelled}, []bool{len(ran) == 0, len(ran) == 0})
			f.seek() // a request that came too late must not stay
			f.want("jobs that run again", f.work(1), ran)
		})
	}
}

// The job succeeds after the cancel's lookup, and the cancel crashes before it can withdraw its request.
func TestInterruptedLateCancelDoesNotOutlastASeek(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(2, "")
		f.cancel(ids[1])
		f.want("result", f.succeed(f.wantClaim(ids[0])[0].Receipt), "ok")
		crash := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put cancel marks", Nth: 1, Fault: fault.CrashAfter})
		_, err := f.faulty(crash).Backlog.CancelJob(f.t.Context(), f.Topic(f.name), f.workers(), f.messageID(ids[0]))
		f.want("the interrupted cancel", []any{err != nil, f.job(ids[0]).State}, "[true succeeded]")
		f.seek()
		f.Restart()
		f.want("jobs that run again", f.work(10), ids[:1])
	})
}

func TestConcurrentCancelsAndWorkers(t *testing.T) {
	runOnEachProfile(t, settings{MaxInFlightPerKey: new(4)}, func(f *fixture) {
		ids := slices.Concat(f.submit(100, "a"), f.submit(100, "b"), f.submit(100, ""))
		cancelled := make([]bool, len(ids))
		var all sync.WaitGroup
		for first := range 6 {
			at := f.in(f.NewProcess())
			all.Go(func() {
				for jobs := at.claim(1 + first%2); len(jobs) > 0; jobs = at.claim(1 + first%2) {
					f.Advance(time.Millisecond)
					at.succeed(receiptsOf(jobs...)...)
				}
			})
			for _, from := range []int{first, 150 + first} {
				all.Go(func() {
					for i := from; i < from+144; i += 12 {
						answer, err := at.tryCancel(ids[i])
						cancelled[i] = answer.Cancelled
						if err != nil {
							f.t.Error(err)
						}
						f.Advance(time.Millisecond)
					}
				})
			}
		}
		all.Wait()
		f.Advance(time.Minute)
		f.work(10)
		n := 0
		for i, id := range ids {
			f.want("whether "+id+" is cancelled", f.job(id).State == wire.JobCancelled, cancelled[i])
			if cancelled[i] {
				n++
			}
		}
		f.wantCounts(fmt.Sprintf("%d succeeded, %d cancelled", len(ids)-n, n))
	})
}
