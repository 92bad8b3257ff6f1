package trigger_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// replace schedules a message under one name, and makes it due at once.
func (f *fixture) replace(topic string, n int, headers map[string]string) {
	f.Must(f.Named.Replace(f.ctx, topic, produce.Message{Key: []byte("a"), Body: []byte(strconv.Itoa(n)), DedupID: "doc", Headers: headers}, ""))
}

func TestForwardedReplacementsAreNoDuplicates(t *testing.T) {
	ways := map[string]func(*fixture){
		"one by one": func(f *fixture) {
			for n := range 3 {
				f.replace("t", n, nil)
				time.Sleep(sec)
			}
		},
		"in one batch, through two forwards": func(f *fixture) {
			f.addUpstream()
			f.Must(f.Topics.PauseSubscription(f.ctx, "first", "s", true))
			for n := range 3 {
				f.replace("first", n, nil)
			}
			f.Must(f.Topics.PauseSubscription(f.ctx, "first", "s", false))
		},
		"after a redrive": func(f *fixture) {
			f.CreateTopic("parked", topics.Config{})
			f.Subscribe("parked", "s", topics.SubscriptionConfig{})
			for n := range 3 {
				f.replace("parked", n, nil)
			}
			f.Must(f.Redrive.Start(f.ctx, "parked", record.RedriveConfig{Subscription: "s", To: "t"}))
			f.Must(f.Redrive.Run(f.ctx))
		},
	}
	for name, to := range destinations {
		for way, send := range ways {
			t.Run(name+"/"+way, func(t *testing.T) {
				simulateForward(t, setup{}, to, func(f *fixture) {
					send(f)
					f.runMinutes(2)
					f.wantForwarded(3)
					f.sweepAndAudit()
				})
			})
		}
	}
}

func TestForwardedReplacementsKeepTheirNameWhileTheyAreDelayed(t *testing.T) {
	simulateForward(t, setup{}, destinations["dedup and delay"], func(f *fixture) {
		for n := range 2 {
			f.replace("t", n, nil)
			time.Sleep(sec)
		}
		f.Must(f.Named.Cancel(f.ctx, "to", "doc", nil, ""))
		f.runMinutes(2)
		f.wantForwarded(0)
	})
}

func TestNameDoesNotOverflowTheHeaders(t *testing.T) {
	simulateForward(t, setup{}, destinations["dedup"], func(f *fixture) {
		headers := map[string]string{}
		for i := range queue.MaxHeaders - 1 { // the forward adds the last one
			headers["h"+strconv.Itoa(i)] = "v"
		}
		f.replace("t", 0, headers)
		f.runMinutes(2)
		f.wantForwarded(1)
	})
}
