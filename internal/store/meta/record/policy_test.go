package record

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestPolicy(t *testing.T) {
	triggered := func(change func(*Trigger)) Subscription {
		sub := Subscription{Trigger: &Trigger{}}
		change(sub.Trigger)
		return sub
	}
	for name, c := range map[string]struct {
		sub          Subscription
		want         Policy
		releaseDelay time.Duration
	}{
		"plain":   {},
		"trigger": {sub: triggered(func(*Trigger) {}), want: Policy{Dispatched: true}},
		"asynchronous trigger": {
			sub: triggered(func(t *Trigger) { t.Mode = queue.TriggerAsync }), want: Policy{Dispatched: true, LongClaims: true}, releaseDelay: time.Second,
		},
		"forward":       {sub: triggered(func(t *Trigger) { t.Topic = "to" }), want: Policy{Dispatched: true, Forwards: true}},
		"filter policy": {sub: triggered(func(t *Trigger) { t.SNS.FilterPolicy = "{}" }), want: Policy{Dispatched: true, DispatcherFilterBytes: 2}},
		"round":         {sub: Subscription{Round: Round{ID: "r"}}, want: Policy{CountsOutcomes: true, ReportsEnd: true}},
		"second round":  {sub: Subscription{Round: Round{ID: "r", Number: 2, Announced: 1}}, want: Policy{CountsOutcomes: true, MayReplay: true}},
		"job queue": {
			sub:  Subscription{JobQueue: true, SubscriptionConfig: SubscriptionConfig{ResultLookup: time.Hour}},
			want: Policy{IndexesAcks: true, Cancellable: true, KeepsProgress: true},
		},
		"announced round": {sub: Subscription{Round: Round{ID: "r", Announced: 1}}, want: Policy{CountsOutcomes: true}},
	} {
		t.Run(name, func(t *testing.T) {
			c.want.trigger = c.sub.Trigger
			if got := c.sub.Policy(); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
			if got := c.sub.ReleaseDelay(1); got != c.releaseDelay {
				t.Errorf("a release waits for %v, want %v", got, c.releaseDelay)
			}
		})
	}
}
