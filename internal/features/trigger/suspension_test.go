package trigger_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

// forEachHold runs test for each suspension that no record states, in functions and on a server. held switches it.
func forEachHold(t *testing.T, test func(t *testing.T, s setup, held *atomic.Bool, start func(*fixture) (stop func()), want trigger.Suspension)) {
	for name, want := range map[string]trigger.Suspension{"copy": trigger.SuspendedInCopy, "revoked": trigger.SuspendedByRevocation} {
		for runner, start := range map[string]func(*fixture) func(){"function": func(*fixture) func() { return func() {} }, "server": (*fixture).serve} {
			t.Run(name+"/"+runner, func(t *testing.T) {
				var held atomic.Bool
				configure := func(d *system.Deps) {
					d.Hold = copyhold.New(func(context.Context) (v copyhold.Verdict, _ error) {
						if held.Load() && want == trigger.SuspendedInCopy {
							v.Reason = "it is a copy"
						}
						return v, nil
					}, time.Now)
					d.Triggers.ManagedScope = func() record.Scope {
						if held.Load() && want == trigger.SuspendedByRevocation {
							return "other"
						}
						return "other t"
					}
				}
				test(t, setup{configure: configure}, &held, start, want)
			})
		}
	}
}

// setByTeam sets the trigger of a subscription of "t" anew, as a token with the prefix "t".
func (f *fixture) setByTeam() {
	f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
	f.Must(f.Triggers.Put(catalog.WithScope(f.ctx, "t"), "t", "s", f.trigger))
	time.Sleep(5 * sec)
}

func (f *fixture) wantSuspension(want trigger.Suspension) {
	f.t.Helper()
	got, err := f.Triggers.Get(f.ctx, "t", "s")
	f.Must(err)
	f.want("suspension, paused", []any{got.Suspension, got.Paused}, []any{want, want != trigger.NotSuspended})
}

func TestSuspendedTriggerKeepsItsMessagesAndTheirAttempts(t *testing.T) {
	forEachHold(t, func(t *testing.T, s setup, held *atomic.Bool, start func(*fixture) func(), want trigger.Suspension) {
		s.sub = topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
		s.trigger, s.callTime = trigger.Config{BatchSize: 1, Concurrency: 2}, sec
		simulate(t, s, func(f *fixture) {
			f.setByTeam()
			defer start(f)()
			f.send(100)
			f.after(5 * sec)
			held.Store(true) // while calls are running
			handled := f.after(copyhold.RecheckInterval + 5*sec).handled
			wantBetween(f, "handled before the suspension", handled, 1, 40)
			f.send(10)
			f.runMinutes(10)
			f.want("handled, left, dead", []int{f.after(0).handled, f.remaining("t"), f.remaining("dead")}, []int{handled, 110 - handled, 0})
			f.wantSuspension(want)

			held.Store(false)
			f.runMinutes(3)
			f.wantIdle(0, 110)
			f.want("dead", f.remaining("dead"), 0)
			f.wantSuspension(trigger.NotSuspended)
		})
	})
}

func TestSuspendedForwardKeepsItsMessages(t *testing.T) {
	forEachHold(t, func(t *testing.T, s setup, held *atomic.Bool, start func(*fixture) func(), want trigger.Suspension) {
		simulateForward(t, s, topics.Config{}, func(f *fixture) {
			f.setByTeam()
			f.CreateTopic("operator", topics.Config{})
			f.Subscribe("operator", "s", byKey)
			f.Subscribe("t", "operator", byKey)
			f.Must(f.Triggers.Put(f.ctx, "t", "operator", trigger.Config{Topic: "operator"}))
			defer start(f)()
			sendFor := func(seconds int) { // keeps one dispatcher running
				for range 5 * seconds {
					f.send(1)
					f.after(200 * ms)
				}
			}
			sendFor(4)
			held.Store(true)
			sendFor(16)
			forwarded, byOperator := f.remaining("to"), f.remaining("operator")
			wantBetween(f, "forwarded before the suspension", forwarded, 15, 85)
			sendFor(4)
			f.runMinutes(2)
			if want == trigger.SuspendedByRevocation {
				byOperator = 120
			}
			f.want("forwarded for the team, and the operator", []int{f.remaining("to"), f.remaining("operator")}, []int{forwarded, byOperator})

			held.Store(false)
			f.runMinutes(2)
			f.wantForwarded(120)
			f.wantOnceInOrder("operator", 120)
		})
	})
}

func TestNothingIsDeliveredUntilTheHoldIsKnown(t *testing.T) {
	var known atomic.Bool
	configure := func(d *system.Deps) {
		d.Hold = copyhold.New(func(context.Context) (copyhold.Verdict, error) {
			if !known.Load() {
				return copyhold.Verdict{}, errDown
			}
			return copyhold.Verdict{Final: true}, nil
		}, time.Now)
	}
	simulate(t, setup{configure: configure}, func(f *fixture) {
		defer f.serve()()
		f.send(3)
		f.want("calls", len(f.after(time.Minute).calls), 0)
		known.Store(true)
		f.wantIdle(time.Minute, 3)
	})
}
