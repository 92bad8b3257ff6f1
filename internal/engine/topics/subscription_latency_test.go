package topics_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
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
		create := func(seconds *float64) error {
			_, _, err := s.Topics.CreateSubscriptionWith(ctx, "t", topics.NewSubscription{Name: "s", MaxLatency: seconds}, nil)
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
		want := func(after string, want time.Duration, wantDeclared bool) {
			t.Helper()
			if got, declared := s.NewProcess().Topic("t").Subscriptions["s"].MaxLatency(); got != want || declared != wantDeclared {
				t.Errorf("after %s: got %v, %t; want %v, %t", after, got, declared, want, wantDeclared)
			}
		}

		wantError(create(new(3600.0)), queue.KindInvalid, "needs format level 2")
		s.Must(record.RaiseFormatLevel(ctx, s.Records, s.IDs, record.FormatAdvisory))
		s.Must(create(new(3600.0)))
		s.Must(create(new(3600.0)))
		s.Must(create(nil))
		wantError(create(new(60.0)), queue.KindExists, "max_latency: 3600, not 60")
		for _, seconds := range []float64{-1, 0.0001, 4.9, queue.MaxMaxLatency.Seconds() + 1, 1e300} {
			wantError(update(wire.SubscriptionConfig{MaxLatency: &seconds}), queue.KindInvalid, "must be 5 to 31622400 seconds (366 days)")
		}
		want("rejected requests", time.Hour, true)

		s.Must(update(wire.SubscriptionConfig{MaxInFlight: new(5)}))
		s.Must(s.Topics.Seek(ctx, "t", "s", topics.Start{Kind: topics.StartLatest}))
		s.Must(s.Backlog.Purge(ctx, "t", "s"))
		want("other changes", time.Hour, true)

		s.Must(update(wire.SubscriptionConfig{MaxLatency: new(0.0)}))
		want("a reset", queue.DefaultMaxLatency, false)
	})
}

func TestMaxLatencyKeepsTheStartRightAfterTheLevelWasRaised(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ctx := s.T.Context()
		s.CreateTopic("t", topics.Config{})
		s.Must(s.Topics.CreateSubscriptionWith(ctx, "t", topics.NewSubscription{Name: "s"}, nil))
		before, err := s.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{}) // caches the level 1
		s.Must(err)
		s.Must(record.RaiseFormatLevel(ctx, s.Records, s.IDs, record.FormatAdvisory))
		s.Advance(time.Second)
		after, err := s.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{MaxLatency: new(60.0)})
		s.Must(err)
		if after.Started() != before.Started() {
			t.Errorf("the start moved from %v to %v", before.Started(), after.Started())
		}
	})
}
