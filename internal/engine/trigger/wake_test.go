package trigger_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestStoreCalls(t *testing.T) {
	with(t, setup{takes: 10 * ms}, func(r *rig) {
		const commit = "1 append, 1 put payload"
		r.send(1)
		r.asleep(sec, 1)
		r.want("a dispatcher for one message", callsOf(r.dispatchers, func() {
			r.want("a commit", callsOf(r.api, func() { r.send(1) }), commit)
			r.asleep(sec, 2)
		}), "1 get cursor, 1 get head, 1 get payload, 1 get trigger state, 1 query topic, 1 settle, 1 take")
		r.minutes(5)
		for range 10 {
			r.want("an idle tick", r.tick(), "")
			r.want("events", r.after(time.Minute).events, 2)
		}
		r.ok(r.Triggers.Delete(r.ctx, "t", "s"))
		r.send(1)
		r.want("a commit without a trigger", callsOf(r.api, func() { r.send(1) }), commit)
		r.want("a tick without a trigger", r.tick(), "")
		r.want("events", r.after(sec).events, 2)
	})
}

func TestMarksSpareEvents(t *testing.T) {
	with(t, setup{takes: 100 * ms}, func(r *rig) {
		for range 1000 {
			r.send(1)
			time.Sleep(20 * ms)
		}
		between(r, "events", r.asleep(time.Minute, 1000).events, 1, 15)
		between(r, "marks in 20 s", int(r.dispatchers.Snapshot().Row("mark awake").Ops), 4, 6)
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

func TestCommitWhileFallingAsleep(t *testing.T) {
	for _, delay := range []time.Duration{0, 20 * sec} {
		for _, at := range []string{"mark", "lease"} {
			with(t, setup{topic: topics.Config{Delays: record.DelaysAllowed}}, func(r *rig) {
				var done atomic.Bool
				late := func(op meta.Op) {
					mark, isMark := op.(record.MarkAwake)
					put, _ := op.(meta.Put)
					state, isState := put.Record.(*record.TriggerState)
					if (at == "mark" && isMark && mark.Until == 0 || at == "lease" && isState && state.Owner == 0) && !done.Swap(true) {
						r.produce(produce.Message{Delay: delay, HasDelay: true})
						time.Sleep(sec)
					}
				}
				r.locked(func() { r.wrap = func(s meta.Store) meta.Store { return beforeWrite{s, late} } })
				r.send(50)
				time.Sleep(200 * ms)
				r.send(1)
				r.asleep(delay+3*sec, 52)
			})
		}
	}
}

func TestTickWakesWhatWasMissed(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		r.minutes(5)
		r.arrive(0)
		r.send(3)
		time.Sleep(40 * sec)
		r.want("lag", r.health().Lag, 40*sec)
		r.arrive(1)
		r.tick()
		r.asleep(sec, 3)
	})
}

func TestDelayedMessagesComeOnTime(t *testing.T) {
	with(t, setup{topic: topics.Config{Delays: record.DelaysAllowed}}, func(r *rig) {
		for _, delay := range []time.Duration{10 * sec, 3 * sec, 10*time.Minute + 20*sec} {
			r.produce(produce.Message{Delay: delay, HasDelay: true})
		}
		r.want("events", r.after(sec).events, 1)
		r.asleep(59*sec, 2)
		r.minutes(10)
		s := r.asleep(0, 3)
		for _, c := range s.calls {
			r.want("late by", c.waited, "0s")
		}
		between(r, "awake", s.billed, 30*sec, 32*sec)
	})
}

func TestChangesWake(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		for i, stop := range []func(bool){
			func(on bool) { r.ok(r.Topics.Pause(r.ctx, "t", on)) },
			func(on bool) { r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", on)) },
			func(on bool) {
				if r.put("t"); on {
					r.ok(r.Triggers.Delete(r.ctx, "t", "s"))
				}
			},
		} {
			stop(true)
			events := r.after(sec).events
			r.send(1)
			r.minutes(1)
			r.want("events while stopped", r.after(0).events, events)
			stop(false)
			r.asleep(sec, i+1)
		}
		r.ok(r.Topics.Seek(r.ctx, "t", "s", topics.Start{}))
		r.asleep(sec, 6)
	})
}

func TestDeadLettersWake(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 3, DeadLetterTopic: "dead", Backoff: []time.Duration{7 * sec, 5 * time.Minute}}
	with(t, setup{sub: sub}, func(r *rig) {
		r.put("dead")
		r.answers(func(b trigger.Batch) trigger.Result {
			if b.Topic == "t" {
				return failing(b)
			}
			r.want("reason", b.Messages[0].Headers.Map()[queue.HeaderDeadReason], errDown)
			return trigger.Result{}
		})
		r.send(1)
		r.minutes(6)
		s := r.asleep(0, 1)
		r.want("waits", []any{s.calls[1].at.Sub(s.calls[0].at), s.calls[2].at.Sub(s.calls[1].at)}, sub.Backoff)
		between(r, "awake", s.billed, 14*sec, 20*sec)
	})
}

func TestSchedulesAndRedrivesWake(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(r *rig) {
		r.answers(failing)
		r.ok(r.Schedules.Put(r.ctx, "t", "hourly", record.Timing{Interval: time.Hour}, record.ScheduledMessage{}))
		time.Sleep(time.Hour)
		r.ok(r.process(r.records, r.api, r.wake).Schedules.Run(r.ctx))
		r.want("calls", len(r.asleep(5*sec, 0).calls), 1)
		r.answers(nil)
		r.ok(r.Redrive.Start(r.ctx, "dead", record.RedriveConfig{}))
		r.ok(r.process(r.records, r.api, r.wake).Redrive.Run(r.ctx))
		r.asleep(sec, 1)
	})
}

func TestTopicChangesUnderADispatcher(t *testing.T) {
	with(t, setup{takes: sec, trigger: trigger.Config{Concurrency: 2}}, func(r *rig) {
		r.send(200)
		time.Sleep(sec)
		m, err := r.Topics.Open(r.ctx, "t")
		r.ok(err)
		r.ok(r.Scale.Split(r.ctx, scale.SplitRequest{Topic: "t", Segment: m.Open[0].ID}))
		r.send(100)
		r.ok(r.Topics.Fork(r.ctx, "t", "fork", topics.Start{Kind: topics.StartLatest}))
		r.ok(r.Topics.Rename(r.ctx, "t", "new", false))
		r.ok(r.Delay.Seal(r.ctx, "new", false))
		r.want("handled", r.after(20*sec).handled, 300)
		r.ok(r.Topics.Link(r.ctx, "t", "new"))
		r.asleep(0, 300)
		r.ok(r.Topics.Seek(r.ctx, "t", "s", topics.Start{}))
		time.Sleep(2 * sec)
		r.ok(r.Topics.Delete(r.ctx, "new"))
		s := r.after(5 * sec)
		r.want("after the deletion", []any{s.awake, s.errs}, "[0 []]")
	})
}

func TestFaultAtEachStep(t *testing.T) {
	for _, n := range []int{1, 2} { // alone, and with the lease
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			with(t, setup{takes: 1007 * ms, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(r *rig) {
				var got [2]atomic.Bool
				r.answers(func(b trigger.Batch) trigger.Result {
					got[numberOf(b.Messages[0])].Store(true)
					return trigger.Result{}
				})
				r.locked(func() { r.wrap = func(s meta.Store) meta.Store { return fault.Meta(s, plan) } })
				r.send(n)
				r.locked(func() { r.wrap = nil })
				time.Sleep(25 * sec)
				r.minutes(1)
				s := r.after(0)
				r.want("handled, left, awake, peak", []any{got[0].Load() && got[n-1].Load(), r.left("t"), s.awake, s.peak}, "[true 0 0 1]")
			})
		})
	}
}
