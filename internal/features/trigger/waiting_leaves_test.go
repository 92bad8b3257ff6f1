package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// The cursor's first record has only a later retry, so nothing but the index of the leaves says when to wake the trigger.
func TestRetryInALeafWakesItsTriggerOnTime(t *testing.T) {
	for name, sub := range map[string]topics.SubscriptionConfig{"leaf": {}, "chain": byKey} {
		inEachDeployment(t, name, sub, func(d *deployment) {
			began := time.Now()
			d.postpone(produce.Message{Key: []byte("early")})
			d.moveAllToLeaves()
			d.produce(produce.Message{Key: []byte("late")})
			options := consume.ReleaseOptions{HasDelay: true, Delay: 3 * time.Hour}
			errs, err := d.Consume.Release(d.ctx, "t", "s", testsys.Receipts(d.Claim("t", "s", 1)), options)
			d.Must(err)
			d.Must(errs[0])
			d.want("retries in the first record", len(d.firstRecord().Retries), 1)

			d.start()
			d.lead(time.Hour - sec - time.Since(began))
			d.want("handled just before the hour", d.after(0).handled, 0)
			d.want("handled just after it", d.after(10*sec).handled, 1)
		})
	}
}

func (d *deployment) firstRecord() *record.Cursor {
	m := d.Topic("t")
	first, err := d.Consume.Cursors.Read(d.ctx, record.CursorKey(m.Subscriptions["s"].ID, m.Open[0].ID))
	d.Must(err)
	return first
}

// moveAllToLeaves splits the first record as if it had become too large.
func (d *deployment) moveAllToLeaves() {
	m, s, now := d.Topic("t"), d.otherProcess().Consume, d.Millis()
	s.Cursors.MaxCursorBytes = 1
	first, _, err := s.Cursors.SplitFirstRecord(d.ctx, m.Subscriptions["s"], s.Views.NewView(m, m.Open[0], now), d.firstRecord(), now, cursors.SplitOptions{})
	d.Must(err)
	d.want("unfinished in the first record", cursors.UnfinishedIn(first), "[]")
}
