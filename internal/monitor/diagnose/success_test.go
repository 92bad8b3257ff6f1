package diagnose_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func quickRetries() topics.SubscriptionConfig {
	return topics.SubscriptionConfig{Backoff: []time.Duration{time.Second}}
}

func TestSkippedMessagesAreNotSuccesses(t *testing.T) {
	filtered := quickRetries()
	filtered.Filter, _ = queue.ParseFilter([]string{"key=a"})
	send := func(f *fixture) { f.send("a", "b") }
	for name, tc := range map[string]struct {
		setup
		send func(*fixture)
	}{
		"filtered": {setup{sub: filtered}, send},
		"dropped":  {setup{sub: quickRetries(), topic: topics.Config{Retention: record.Retention{Age: 4 * time.Minute}}}, send},
		"expired":  {setup{sub: quickRetries()}, func(f *fixture) { f.Send(f.topic, produce.Message{Body: []byte("a"), TTL: 4 * time.Minute}) }},
	} {
		t.Run(name, func(t *testing.T) {
			tc.runWithHistory(t, func(f *fixture) {
				f.watch(8*time.Minute, func() { tc.send(f); f.failAll() })
				if f.report(f.NewProcess()).Success.NoneSince == 0 {
					t.Error("got a success while messages are only skipped")
				}
				f.watch(30*time.Second, func() { tc.send(f); f.finish(100) })
				if f.report(f.NewProcess()).Success.NoneSince != 0 {
					t.Error("got no success after messages have succeeded")
				}
			})
		})
	}
}
