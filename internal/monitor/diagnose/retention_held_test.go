package diagnose_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestUnfinishedMessageHoldsBackRetention(t *testing.T) {
	for _, consumed := range []time.Duration{0, 2 * time.Hour} {
		t.Run(consumed.String(), func(t *testing.T) {
			setup{
				topic: topics.Config{Retention: record.Retention{Consumed: consumed}},
				sub:   topics.SubscriptionConfig{VisibilityTimeout: 12 * time.Hour},
			}.run(t, func(f *fixture) {
				f.acceptLatency(24 * time.Hour)
				var unfinished []func()
				for i := range 15 {
					f.Send("orders", produce.Message{Body: make([]byte, 100_000)})
					receipts := f.claim(1)
					ack := func() { f.Ack("orders", "worker", receipts...) }
					if i == 1 || i == 10 {
						unfinished = append(unfinished, ack)
					} else {
						ack()
					}
				}
				f.Advance(119 * time.Minute)
				f.want()
				f.Advance(time.Minute)
				if consumed != 0 {
					f.wantCause("info retention_held 12",
						fmt.Sprintf("Message %s-1 has been unfinished for 2 hours, so retention keeps about 1.20 MB", f.Topic("orders").Open[0].ID))
					unfinished[0]() // little is left behind the other one
				}
				f.want()
			})
		})
	}
}
