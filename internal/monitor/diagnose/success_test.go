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
			tc.run(t, func(f *fixture) {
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

func TestTotalFailureIsAWarningWithin90Seconds(t *testing.T) {
	filtered := quickRetries()
	filtered.Filter, _ = queue.ParseFilter([]string{"key=a"})
	release := func(f *fixture) { f.send("a", "a", "a", "b"); f.failAll() }
	for name, tc := range map[string]struct {
		sub  topics.SubscriptionConfig
		step func(*fixture)
		want string
	}{
		"quick retries":   {quickRetries(), release, "warning backoff"},
		"long backoff":    {topics.SubscriptionConfig{Backoff: []time.Duration{10 * time.Minute}}, release, "warning backoff"},
		"filter":          {filtered, release, "warning backoff"},
		"claims expire":   {topics.SubscriptionConfig{}, func(f *fixture) { f.sendMany(3); f.claim(100); f.claim(100); f.claim(100); f.claim(100) }, "warning backoff"},
		"one ordered key": {ordered(time.Second), func(f *fixture) { f.send("a"); f.fail("bug") }, "warning key_blocked"},
	} {
		t.Run(name, func(t *testing.T) {
			setup{sub: tc.sub}.run(t, func(f *fixture) {
				f.send("a")
				f.finish(1)
				tc.step(f)
				f.wantHarm(f.watch(90*time.Second, func() { tc.step(f) }), tc.want)
			})
		})
	}
}

func TestFirstStatusShowsTotalFailureUntilASuccess(t *testing.T) {
	setup{sub: quickRetries()}.run(t, func(f *fixture) {
		f.sendMany(10)
		f.failAll()
		f.Advance(time.Minute)
		f.failAll()
		f.wantCause("warning backoff 10", "Every recent delivery has failed.")
		f.wantHarm(f.watch(time.Minute, func() { f.finish(1); f.failAll() }))
	})
}

func TestStragglersOfABatchAreNotATotalFailure(t *testing.T) {
	setup{sub: quickRetries()}.run(t, func(f *fixture) {
		f.sendMany(3)
		f.failAll()
		f.sendMany(30)
		f.finish(30)
		f.wantHarm(f.watch(10*time.Minute, f.failAll))
	})
}
