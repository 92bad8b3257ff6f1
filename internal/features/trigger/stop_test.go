package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestStoppingServerExcusesItsCallsAtOnce(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	for _, name := range []string{"s", record.SQSSubscription} {
		simulate(t, setup{sub: sub, callTime: 20 * sec}, func(f *fixture) {
			stop := f.serve()
			if name != "s" {
				f.Subscribe("t", name, sub)
				f.Must(f.Triggers.Put(f.ctx, "t", name, f.trigger))
			}
			f.send(1)
			f.after(sec)
			f.goroutines.Go(stop)
			f.after(100 * ms)
			f.want("what a kill would leave", f.excuses(name), []record.Excuse{record.ExcuseStopped})

			f.after(time.Minute)
			page, err := f.Backlog.ListPending(f.ctx, backlog.PendingQuery{Topic: "t", Subscription: name, Limit: 10})
			f.Must(err)
			f.want("pending", len(page.Messages), 1)
			f.want("attempts, reason", []any{page.Messages[0].Attempts, page.Messages[0].Reason}, []any{0, queue.ReasonInterrupted})
		})
	}
}

func TestLastAttemptIsExcusedUntilItsCall(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchWindow: 5 * sec, BatchSize: 10}, callTime: 2 * sec}, func(f *fixture) {
		f.send(1)
		f.after(sec)
		f.want("in the window", f.excuses("s"), []record.Excuse{record.ExcuseStopped})
		f.after(5 * sec)
		f.want("in the call", f.excuses("s"), []record.Excuse{0})
		f.wantIdle(time.Minute, 1)
	})
}

// excuses returns that of each part of a subscription's claims.
func (f *fixture) excuses(subscription string) (all []record.Excuse) {
	m := f.Topic("t")
	cur, err := f.Consume.Cursors.Read(f.ctx, record.CursorKey(m.Subscriptions[subscription].ID, m.Open[0].ID))
	f.Must(err)
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			all = append(all, p.Excuse)
		}
	}
	return all
}
