package diagnose_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func quickRetries() topics.SubscriptionConfig {
	return topics.SubscriptionConfig{Backoff: []time.Duration{time.Second}}
}

func TestTotalFailureStatesItsWholeDuration(t *testing.T) {
	setup{sub: quickRetries()}.runWithHistory(t, func(f *fixture) {
		f.acceptLatency(24 * time.Hour)
		f.sendMany(3)
		f.wantHarm(f.watch(time.Hour, f.failAll), "error backoff")
		f.wantCause("error backoff 3", "The oldest message has waited for 60 minutes, and none has succeeded in the 59 minutes measured so far.")
	})
}

func TestTwoFailingMessagesAreNotATotalFailure(t *testing.T) {
	setup{sub: quickRetries()}.runWithHistory(t, func(f *fixture) {
		f.sendMany(2)
		f.wantHarm(f.watch(14*time.Minute, f.failAll))
	})
}

func TestRetriesAreToleratedForTwiceTheTimeOfTheLastSuccess(t *testing.T) {
	setup{sub: quickRetries()}.runWithHistory(t, func(f *fixture) {
		f.sendMany(3)
		f.wantHarm(f.watch(2*time.Minute, f.failAll))
		f.wantHarm(f.watch(30*time.Second, func() { f.finish(3) }))
		f.sendMany(3)
		f.wantHarm(f.watch(4*time.Minute, f.failAll))
		f.wantHarm(f.watch(2*time.Minute, f.failAll), "error backoff")
	})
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
				allFail := func() bool {
					for _, p := range f.report(f.NewProcess()).Problems {
						if strings.HasPrefix(p.Cause, "Every delivery fails") {
							return true
						}
					}
					return false
				}
				f.watch(8*time.Minute, func() { tc.send(f); f.failAll() })
				if !allFail() {
					t.Error("got no total failure while messages are only skipped")
				}
				f.watch(30*time.Second, func() { tc.send(f); f.finish(100) })
				if allFail() {
					t.Error("got a total failure after messages have succeeded")
				}
			})
		})
	}
}
