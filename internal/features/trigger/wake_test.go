package trigger_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestStoreCallsOfCommitDispatchAndTick(t *testing.T) {
	simulate(t, setup{callTime: 10 * ms}, func(f *fixture) {
		const commit = "append 1, put payload 1"
		f.send(1)
		f.wantIdle(sec, 1)
		f.want("a dispatcher for one message", opsDuring(f.dispatchers, func() {
			f.want("a commit", opsDuring(f.Meter, func() { f.send(1) }), commit)
			f.wantIdle(sec, 2)
		}), "get cursor 1, get head 1, get payload 1, get trigger state 1, query topic 1, settle 1, take 1")
		f.runMinutes(5)
		for range 10 {
			f.want("a tick without messages", f.tick(), "get cursor 1, get head 1")
			f.want("events", f.after(time.Minute).events, 2)
		}
		f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
		f.send(1)
		f.want("a commit without a trigger", opsDuring(f.Meter, func() { f.send(1) }), commit)
		f.want("a tick without a trigger", f.tick(), "")
		f.want("events", f.after(sec).events, 2)
	})
}

func TestAwakeMarksSuppressEvents(t *testing.T) {
	simulate(t, setup{callTime: 100 * ms}, func(f *fixture) {
		for range 1000 {
			f.send(1)
			time.Sleep(20 * ms)
		}
		wantBetween(f, "events", f.wantIdle(time.Minute, 1000).events, 1, 15)
		wantBetween(f, "marks in 20 s", int(f.dispatchers.Snapshot().Row("mark awake").Ops), 4, 6)
	})
}

// beforeWrite calls a function before each Apply.
type beforeWrite struct {
	meta.Store
	do func(meta.Op)
}

func (b beforeWrite) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	b.do(op)
	return b.Store.Apply(ctx, op)
}

func TestCommitDuringDispatcherExitIsDelivered(t *testing.T) {
	for _, delay := range []time.Duration{0, 20 * sec} {
		for _, at := range []string{"mark", "lease"} {
			simulate(t, setup{topic: topics.Config{Delays: record.DelaysAllowed}}, func(f *fixture) {
				var done atomic.Bool
				late := func(op meta.Op) {
					mark, isMark := op.(record.MarkAwake)
					put, _ := op.(meta.Put)
					state, isState := put.Record.(*record.TriggerState)
					if (at == "mark" && isMark && mark.Until == 0 || at == "lease" && isState && state.Owner == 0) && !done.Swap(true) {
						f.produce(produce.Message{Delay: delay, HasDelay: true})
						time.Sleep(sec)
					}
				}
				f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return beforeWrite{s, late} } })
				f.send(50)
				time.Sleep(200 * ms)
				f.send(1)
				f.wantIdle(delay+3*sec, 52)
			})
		}
	}
}

func TestTickRecoversFromLostEvents(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.runMinutes(5)
		f.setEventCopies(0)
		f.send(3)
		time.Sleep(40 * sec)
		f.want("lag", f.health().Lag, 40*sec)
		f.setEventCopies(1)
		f.tick()
		f.wantIdle(sec, 3)
	})
}

func TestDelayedMessagesAreDeliveredOnTime(t *testing.T) {
	simulate(t, setup{topic: topics.Config{Delays: record.DelaysAllowed}}, func(f *fixture) {
		for _, delay := range []time.Duration{10 * sec, 3 * sec, 10*time.Minute + 20*sec} {
			f.produce(produce.Message{Delay: delay, HasDelay: true})
		}
		f.want("events", f.after(sec).events, 1)
		f.wantIdle(59*sec, 2)
		f.runMinutes(10)
		s := f.wantIdle(0, 3)
		for _, c := range s.calls {
			f.want("late by", c.waited, "0s")
		}
		wantBetween(f, "awake", s.billed, 30*sec, 32*sec)
	})
}

func TestResumeAndSeekWakeTheTrigger(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		for i, stop := range []func(bool){
			func(on bool) { f.Must(f.Topics.Pause(f.ctx, "t", on)) },
			func(on bool) { f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", on)) },
			func(on bool) {
				f.putTrigger("t")
				if on {
					f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
				}
			},
		} {
			stop(true)
			events := f.after(sec).events
			f.send(1)
			f.runMinutes(1)
			f.want("events while stopped", f.after(0).events, events)
			stop(false)
			f.wantIdle(sec, i+1)
		}
		f.Must(f.Topics.Seek(f.ctx, "t", "s", topics.Start{}))
		f.wantIdle(sec, 6)
	})
}

func TestDeadLettersWakeTheirTrigger(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 3, DeadLetterTopic: "dead", Backoff: []time.Duration{7 * sec, 5 * time.Minute}}
	simulate(t, setup{sub: sub}, func(f *fixture) {
		f.putTrigger("dead")
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if b.Topic == "t" {
				return failing(b)
			}
			f.want("reason", b.Messages[0].Headers.Map()[queue.HeaderDeadReason], errDown)
			return trigger.Result{}
		})
		f.send(1)
		f.runMinutes(6)
		s := f.wantIdle(0, 1)
		f.want("waits", []any{s.calls[1].at.Sub(s.calls[0].at), s.calls[2].at.Sub(s.calls[1].at)}, sub.Backoff)
		wantBetween(f, "awake", s.billed, 14*sec, 20*sec)
	})
}

// beforeTransact calls a function before each transaction.
type beforeTransact struct {
	meta.Store
	do func()
}

func (s beforeTransact) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.do()
	return s.Store.Transact(ctx, ops)
}

func TestDeadLetterFollowsASplitOfItsTopic(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		split := sync.OnceFunc(func() {
			f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "dead", Segment: f.Topic("dead").Open[0].ID}))
		})
		f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return beforeTransact{s, split} } })
		f.setHandler(failing)
		f.send(1)
		f.runMinutes(2)
		f.want("calls", len(f.after(0).calls), 1)
		f.want("dead letters", f.remaining("dead"), 1)
	})
}

func TestSchedulesAndRedrivesWakeTheTrigger(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		f.setHandler(failing)
		f.Must(f.Schedules.Put(f.ctx, "t", "hourly", record.Timing{Interval: time.Hour}, record.ScheduledMessage{}))
		time.Sleep(time.Hour)
		f.Must(f.NewProcess().Schedules.Run(f.ctx))
		f.want("calls", len(f.wantIdle(5*sec, 0).calls), 1)
		f.setHandler(nil)
		f.Must(f.Redrive.Start(f.ctx, "dead", record.RedriveConfig{}))
		f.Must(f.NewProcess().Redrive.Run(f.ctx))
		f.wantIdle(sec, 1)
	})
}

func TestDispatcherFollowsTopicChanges(t *testing.T) {
	simulate(t, setup{callTime: sec, trigger: trigger.Config{Concurrency: 2}}, func(f *fixture) {
		f.send(200)
		time.Sleep(sec)
		m, err := f.Catalog.Open(f.ctx, "t")
		f.Must(err)
		f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "t", Segment: m.Open[0].ID}))
		f.send(100)
		f.Must(f.Topics.Fork(f.ctx, "t", "fork", topics.Start{Kind: topics.StartLatest}))
		f.Must(f.Topics.Rename(f.ctx, "t", "new", false))
		f.Must(f.Delay.Seal(f.ctx, "new", false))
		f.want("handled", f.after(20*sec).handled, 300)
		f.Must(f.Topics.Link(f.ctx, "t", "new"))
		f.wantIdle(0, 300)
		f.Must(f.Topics.Seek(f.ctx, "t", "s", topics.Start{}))
		time.Sleep(2 * sec)
		f.Must(f.Topics.Delete(f.ctx, "new"))
		s := f.after(5 * sec)
		f.want("after the deletion", []any{s.awake, s.errs}, "[0 []]")
	})
}

func TestMessagesSurviveAFaultAtEachStep(t *testing.T) {
	for _, n := range []int{1, 2} { // without and with the lease
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			simulate(t, setup{callTime: 1007 * ms, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(f *fixture) {
				var got [2]atomic.Bool
				f.setHandler(func(b trigger.Batch) trigger.Result {
					got[numberOf(b.Messages[0])].Store(true)
					return trigger.Result{}
				})
				f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return fault.Meta(s, plan) } })
				f.send(n)
				f.locked(func() { f.wrap = nil })
				time.Sleep(25 * sec)
				f.runMinutes(1)
				s := f.after(0)
				f.want("handled, left, awake, peak", []any{got[0].Load() && got[n-1].Load(), f.remaining("t"), s.awake, s.peak}, "[true 0 0 1]")
			})
		})
	}
}
