package trigger_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestTakeOverMovesAllSubscribersAndGivesThemBack(t *testing.T) {
	simulateFanOut(t, setup{awsLatency: true}, 3, false, func(f *fixture, names []string) {
		// The rate limit gives q0 a hosted dispatcher, which steady traffic would keep running.
		f.Must(f.Topics.UpdateSubscription(f.ctx, "t", "q0", wire.SubscriptionConfig{RateLimit: &wire.RateLimit{Deliveries: 1000, Period: 1}}))
		wantDelivered := func(when string) {
			for _, name := range names {
				wantBetween(f, name+" "+when, f.remaining(name), f.sent-20, f.sent)
			}
		}
		f.sendSteadily(3 * sec)
		giveBack, event := make(chan struct{}), trigger.Event{TopicID: f.Topic("t").ID(), Topic: "t"}
		var returned atomic.Bool
		f.goroutines.Go(func() {
			ctx, cancel := context.WithTimeout(f.ctx, f.timeLimit)
			defer cancel()
			f.want("error", f.NewProcess(func(*system.Deps) {}).Triggers.TakeOver(ctx, event, giveBack), nil)
			returned.Store(true)
		})
		f.sendSteadily(6 * sec)
		f.want("other dispatchers, returned", []any{f.after(0).awake, returned.Load()}, "[0 false]")
		wantDelivered("after the takeover")

		close(giveBack)
		f.sendSteadily(3 * sec)
		f.want("other dispatchers, returned", []any{f.after(0).awake, returned.Load()}, "[1 true]")
		wantDelivered("after the return")
		f.want("errors", f.after(5*sec).errs, "[]")
		f.wantFannedOut(f.sent, names...)
	})
}
