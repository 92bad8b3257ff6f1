package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestTickStartsNoDispatcherForALongCall(t *testing.T) {
	simulate(t, setup{callTime: 5 * time.Minute, trigger: trigger.Config{Timeout: 8 * time.Minute}}, func(f *fixture) {
		f.send(1)
		time.Sleep(sec)
		f.runMinutes(6)
		f.want("events", f.wantIdle(0, 1).events, 1)
	})
}

func TestMessageBehindALongCallWaitsWithoutADispatcher(t *testing.T) {
	for name, s := range map[string]setup{
		"for its key":         {sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}},
		"for the concurrency": {trigger: trigger.Config{Concurrency: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			s.callTime, s.trigger.Timeout = 5*time.Minute, 8*time.Minute
			simulate(t, s, func(f *fixture) {
				for range 2 {
					f.produce(produce.Message{Key: []byte("key"), Body: []byte("0")})
					time.Sleep(10 * sec)
				}
				f.want("dispatchers", f.after(0).awake, 1)
				got := f.wantIdle(10*time.Minute, 2) // without a tick
				wantBetween(f, "between the calls", got.calls[1].at.Sub(got.calls[0].at), s.callTime, s.callTime+sec)
				wantBetween(f, "time of dispatchers", got.billed, 2*s.callTime, 2*s.callTime+5*sec)
			})
		})
	}
}

// A repeated event starts a dispatcher that finds no message and no room. It leaves awake marks, so the next commit starts none.
func TestMessageArrivesAfterADispatcherFoundNoRoom(t *testing.T) {
	simulate(t, setup{callTime: 40 * sec, trigger: trigger.Config{Concurrency: 1, Timeout: 8 * time.Minute}}, func(f *fixture) {
		f.send(1)
		time.Sleep(3 * sec)
		f.wake(trigger.Event{TopicID: f.Topic("t").ID(), Topic: "t", Subscription: "s"})
		f.want("dispatchers", f.after(5*sec).awake, 1)
		f.send(1)
		f.wantIdle(2*time.Minute, 2) // without a tick
	})
}
