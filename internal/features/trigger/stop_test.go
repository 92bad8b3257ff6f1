package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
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
			m := f.Topic("t")
			cur, err := f.Consume.Cursors.Read(f.ctx, record.CursorKey(m.Subscriptions[name].ID, m.Open[0].ID))
			f.Must(err)
			f.want("claims", len(cur.Claims), 1)
			for _, claim := range cur.Claims { // what a kill would leave
				f.want("excuse", claim.Parts[0].Excuse, record.ExcuseStopped)
			}

			f.after(time.Minute)
			page, err := f.Backlog.ListPending(f.ctx, backlog.PendingQuery{Topic: "t", Subscription: name, Limit: 10})
			f.Must(err)
			f.want("pending", len(page.Messages), 1)
			f.want("attempts, reason", []any{page.Messages[0].Attempts, page.Messages[0].Reason}, []any{0, queue.ReasonInterrupted})
		})
	}
}
