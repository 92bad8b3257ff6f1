package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestMaxLatency(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ctx := s.T.Context()
		s.CreateTopic("t", topics.Config{})
		create := func(maxLatency time.Duration) error {
			config := topics.SubscriptionConfig{AdvisorySettings: record.AdvisorySettings{MaxLatency: maxLatency}}
			_, _, err := s.Topics.CreateSubscription(ctx, "t", "s", config, topics.Start{})
			return err
		}
		update := func(patch wire.SubscriptionConfig) error {
			_, err := s.Topics.UpdateSubscription(ctx, "t", "s", patch)
			return err
		}
		wantError := func(err error, kind queue.Kind, text string) {
			t.Helper()
			if !queue.Is(err, kind) || !strings.Contains(err.Error(), text) {
				t.Errorf("got the error %v, want %v with %q", err, kind, text)
			}
		}
		want := func(after string, want time.Duration) {
			t.Helper()
			if got := s.NewProcess().Topic("t").Subscriptions["s"].MaxLatency; got != want {
				t.Errorf("after %s: got %v, want %v", after, got, want)
			}
		}

		s.Must(create(time.Hour))
		s.Must(create(time.Hour))
		s.Must(create(0))
		wantError(create(time.Minute), queue.KindExists, "max_latency: 3600, not 60")
		for _, seconds := range []float64{-1, 0.0001, 4.9, queue.MaxMaxLatency.Seconds() + 1, 1e300} {
			wantError(update(wire.SubscriptionConfig{MaxLatency: &seconds}), queue.KindInvalid, "must be 5 to 31622400 seconds (366 days)")
		}
		want("rejected requests", time.Hour)

		s.Must(update(wire.SubscriptionConfig{MaxInFlight: new(5)}))
		s.Must(s.Topics.Seek(ctx, "t", "s", topics.Start{Kind: topics.StartLatest}))
		s.Must(s.Backlog.Purge(ctx, "t", "s"))
		want("other changes", time.Hour)

		s.Must(update(wire.SubscriptionConfig{MaxLatency: new(0.0), MaxInFlight: new(queue.DefaultMaxInFlight)}))
		want("a reset", 0)
		s.Must(create(queue.DefaultMaxLatency))
		wantError(create(queue.MaxMaxLatency), queue.KindExists, "(max_latency: 900, not 31622400)")
	})
}

func TestMaxLatencyKeepsTheStart(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ctx := s.T.Context()
		s.CreateTopic("t", topics.Config{})
		s.Must(s.Topics.CreateSubscriptionWith(ctx, "t", topics.NewSubscription{Name: "s"}, nil))
		before := s.Topic("t").Subscriptions["s"]
		s.Advance(time.Second)
		after, err := s.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{MaxLatency: new(60.0)})
		s.Must(err)
		if after.Started() != before.Started() {
			t.Errorf("the start moved from %v to %v", before.Started(), after.Started())
		}
	})
}
