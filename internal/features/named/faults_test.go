package named_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func allFaults() []fault.Fault { return append(fault.DefaultFaults(), fault.Late, fault.Repeat) }

func TestReplaceUnderFaults(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) { testReplaceUnderFaults(t, fault.CrashAfter) })
}

func TestReplaceWhoseRetryFails_Slow(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) { testReplaceUnderFaults(t, allFaults()...) })
}

func testReplaceUnderFaults(t *testing.T, recoveryFaults ...fault.Fault) {
	for _, delay := range []time.Duration{0, time.Hour} {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			run(t, withWindow(time.Hour), func(f *fixture) {
				ctx := f.t.Context()
				f.send(job("old", time.Hour))
				first, err := f.NewProcess(testsys.WithFaults(plan)).Named.Replace(ctx, topic, job("new", delay), "key")
				if err != nil && !plan.Crashed() && !queue.Is(err, queue.KindOutcomeUnknown) {
					f.wantWaiting("old")
				}
				f.Must(plan.Recover(func(plan *fault.Plan) error {
					retry, retryErr := f.NewProcess(testsys.WithFaults(plan)).Named.Replace(ctx, topic, job("new", delay), "key")
					if retryErr == nil && (!retry.Replaced || err == nil && (!retry.Replayed || retry.ID != first.ID || retry.Visible != first.Visible)) {
						f.t.Errorf("%+v, %v; the retry: %+v", first, err, retry)
					}
					return retryErr
				}, recoveryFaults...))
				plan.Release()
				f.wantDelivered("new")
			})
		}, allFaults()...)
	}
}

func TestCancelUnderFaults(t *testing.T) {
	for what, cancel := range cancellations {
		t.Run(what, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				run(t, withWindow(time.Hour), func(f *fixture) {
					id := *f.send(job("old", time.Hour)).Delayed
					if err := cancel(f, f.NewProcess(testsys.WithFaults(plan)), id, "key"); err != nil && !plan.Crashed() && !queue.Is(err, queue.KindOutcomeUnknown) {
						f.wantWaiting("old")
					}
					f.Must(plan.Recover(func(plan *fault.Plan) error { return cancel(f, f.NewProcess(testsys.WithFaults(plan)), id, "key") }))
					f.send(job("new", time.Hour))
					plan.Release()
					f.wantDelivered("new")
				})
			}, allFaults()...)
		})
	}
}

var cancellations = map[string]func(f *fixture, p *testsys.Process, id queue.DelayedID, key string) error{
	"by name": func(f *fixture, p *testsys.Process, _ queue.DelayedID, key string) error {
		return p.Named.Cancel(f.t.Context(), topic, name, nil, key)
	},
	"by ID": func(f *fixture, p *testsys.Process, id queue.DelayedID, key string) error {
		return p.Delay.Cancel(f.t.Context(), topic, id, key)
	},
}

func TestRetriedCancellationGetsTheFirstResult(t *testing.T) {
	for what, cancel := range cancellations {
		t.Run(what, func(t *testing.T) {
			run(t, withWindow(0), func(f *fixture) {
				id := *f.replace(job("old", time.Minute), false).Delayed
				f.Must(cancel(f, f.Process, id, "first"))
				teststore.WantCode(f.t, cancel(f, f.Process, id, "second"), queue.CodeDelayedNotFound)
				f.replace(job("new", day), false)
				f.Advance(2 * time.Minute) // without its receipt, the old message would now count as promoted
				f.Must(cancel(f, f.NewProcess(), id, "first"))
				teststore.WantCode(f.t, cancel(f, f.NewProcess(), id, "second"), queue.CodeDelayedNotFound)
				f.wantWaiting("new")

				f.Advance(queue.IdempotencyWindow) // the store has not removed the receipts yet
				f.Must(cancel(f, f.Process, *f.replace(job("last", day), true).Delayed, "second"))
				f.wantDelivered()
			})
		})
	}
}

func TestRetriedCancellationSparesTheNextTopicOfItsName(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		ctx := f.t.Context()
		f.replace(job("old", day), false)
		f.Must(f.Named.Cancel(ctx, topic, name, nil, "key"))
		f.Must(f.Topics.Delete(ctx, topic))
		f.CreateTopic(topic, withWindow(0))
		f.replace(job("new", day), false)
		f.Must(f.Named.Cancel(ctx, topic, name, nil, "key"))
		f.wantWaiting("new")
	})
}

// TestReplacementIsAcknowledged checks the call by which a failover's loss report learns of a message.
func TestReplacementIsAcknowledged(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		var got []produce.Run
		f.Restart(func(d *system.Deps) {
			d.Acknowledged = func(_ string, runs []produce.Run) { got = append(got, runs...) }
		})
		if result := f.replace(job("body", day), false); len(got) != 1 || *got[0].Delayed != *result.Delayed {
			f.t.Errorf("acknowledged %+v, want %+v", got, result.Run)
		}
	})
}

func TestRetriedReplacement(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		ctx := f.t.Context()
		first, err := f.Named.Replace(ctx, topic, job("first", day), "key")
		f.Must(err)
		f.replace(job("second", day), true)
		retry, err := f.Named.Replace(ctx, topic, job("first", day), "key")
		if err != nil || !retry.Replayed || retry.Replaced || *retry.Delayed != *first.Delayed {
			f.t.Errorf("the retry: %+v, %v; want %+v", retry, err, first)
		}
		f.wantWaiting("second")

		_, err = f.Named.Replace(ctx, topic, job("other", day), "key")
		teststore.WantCode(f.t, err, queue.CodeIdempotencyMismatch)
		f.Advance(queue.IdempotencyWindow) // the store has not removed the receipt yet
		f.Must(f.Named.Replace(ctx, topic, job("other", day), "key"))
		f.wantDelivered("other")
	})
}

func TestRetriedSendDoesNotUndoACancellation(t *testing.T) {
	for what, remove := range map[string]func(*fixture, queue.DelayedID) error{
		"by ID":   func(f *fixture, id queue.DelayedID) error { return f.Delay.Cancel(f.t.Context(), topic, id, "") },
		"by name": func(f *fixture, _ queue.DelayedID) error { return f.cancel() },
		"after a replacement": func(f *fixture, _ queue.DelayedID) error {
			f.replace(job("replacement", time.Hour), true)
			return f.cancel()
		},
	} {
		t.Run(what, func(t *testing.T) {
			run(t, withWindow(time.Hour), func(f *fixture) {
				send := func(body string, sequence uint64) queue.DelayedID {
					result, err := f.TrySend(produce.Request{
						Topic: topic, Messages: []produce.Message{job(body, time.Hour)}, Idempotency: produce.Idempotency{ProducerID: "p", Sequence: sequence},
					})
					f.Must(err)
					return *result.Runs[0].Delayed
				}
				id := send("old", 1)
				f.Must(remove(f, id))
				if retried := send("old", 1); retried != id {
					f.t.Errorf("the retry got %s, want %s", retried, id)
				}
				send("new", 2)
				f.wantDelivered("new")
			})
		})
	}
}

// TestRaces runs a second request just before each store call of a first one.
func TestRaces(t *testing.T) {
	type request func(*fixture, *testsys.Process) error
	replaceBy := func(body string) request {
		return func(f *fixture, p *testsys.Process) error {
			return teststore.LastError(p.Named.Replace(f.t.Context(), topic, job(body, time.Hour), ""))
		}
	}
	cancel := func(f *fixture, p *testsys.Process) error { return p.Named.Cancel(f.t.Context(), topic, name, nil, "") }
	get := func(f *fixture, p *testsys.Process) error {
		return teststore.LastError(p.Named.Get(f.t.Context(), topic, name, nil, nil))
	}
	send := func(_ *fixture, p *testsys.Process) error {
		return teststore.LastError(p.TrySend(produce.Request{Topic: topic, Messages: []produce.Message{job("sent", time.Hour)}}))
	}
	for what, c := range map[string]struct {
		first, second request
		want          []string
	}{
		"replace":                {replaceBy("first"), replaceBy("second"), []string{"first"}},
		"cancel":                 {cancel, replaceBy("second"), nil},
		"get":                    {get, replaceBy("second"), []string{"second"}},
		"send":                   {send, replaceBy("second"), []string{"second"}},
		"replace after a cancel": {replaceBy("first"), cancel, []string{"first"}},
	} {
		t.Run(what, func(t *testing.T) {
			for nth, raced := 1, true; raced; nth++ {
				run(t, withWindow(time.Minute), func(f *fixture) {
					f.send(job("old", time.Hour))
					f.wait(2 * time.Minute)
					before := func(context.Context) { f.Must(c.second(f, f.Process)) }
					plan := fault.NewPlan(fault.Options{Before: before}, fault.Rule{Nth: nth, Fault: fault.Delay})
					if err := c.first(f, f.NewProcess(testsys.WithFaults(plan))); err != nil {
						f.t.Fatalf("%v\n%s", err, plan.Trace())
					}
					raced = len(plan.Fired()) > 0
					if raced {
						f.wantDelivered(c.want...)
					}
				})
			}
		})
	}
}

// The receipt of a replacement can be read before the standby has it, and a failover would then undo the replacement.
func TestRepeatedReplacementWaitsForTheStandby(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		store := fault.NewReplicated(f.Stores.Meta, memmeta.New(f.t))
		f.Restart(testsys.WithMeta(store))
		f.send(job("old", time.Hour))
		replace := func() (named.Result, error) {
			return f.Named.Replace(f.t.Context(), topic, job("new", time.Hour), "key")
		}

		store.DisconnectAfter(0)
		for _, request := range []string{"first", "repeated"} {
			if _, err := replace(); !queue.Is(err, queue.KindOutcomeUnknown) {
				f.t.Errorf("%s request: got %v, want an unknown outcome", request, err)
			}
			f.wantWaiting("new")
		}

		store.DisconnectAfter(-1)
		if result, err := replace(); err != nil || !result.Replaced {
			f.t.Errorf("with the standby: got %+v, %v; want the result of the first request", result, err)
		}
	})
}
