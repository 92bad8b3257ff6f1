package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
)

// The dispatcher has ended, because the message is due long after the next tick.
func TestOperatorRetryWakesTheTrigger(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{Backoff: []time.Duration{time.Hour}}}, func(f *fixture) {
		f.setHandler(failing)
		f.send(1)
		s := f.after(2 * time.Minute)
		f.want("handled, awake", []int{s.handled, s.awake}, []int{0, 0})

		f.setHandler(nil)
		res, err := f.Backlog.ChangePending(f.ctx, backlog.PendingChange{Topic: "t", Subscription: "s", Action: backlog.ActionRetry, All: true})
		f.Must(err)
		f.want("changed", res.Changed, 1)
		f.wantIdle(30*sec, 1)
	})
}
