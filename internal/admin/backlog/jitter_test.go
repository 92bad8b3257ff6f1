package backlog_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestJitterSpreadsTheMessagesOfOneRelease(t *testing.T) {
	const messages, backoff = 32, time.Hour
	for name, tc := range map[string]struct {
		jitter float64
		opts   consume.ReleaseOptions
		spread bool
	}{
		"no jitter":              {},
		"subscription's backoff": {jitter: 0.25, spread: true},
		"trigger's backoff":      {jitter: 0.25, opts: consume.ReleaseOptions{HasDelay: true, Delay: backoff, Jitter: true}, spread: true},
		"handler's delay":        {jitter: 0.25, opts: consume.ReleaseOptions{HasDelay: true, Delay: backoff}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, topics.Config{}, topics.SubscriptionConfig{Backoff: []time.Duration{backoff}}, func(f examined) {
				ctx := f.T.Context()
				f.Must(f.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{BackoffJitter: &tc.jitter}))
				f.send(slices.Repeat([]string{"k"}, messages)...)
				f.Must(f.Consume.Release(ctx, "t", "s", f.claim(messages), tc.opts))
				delays := make(map[time.Duration]bool)
				for offset := range queue.Offset(messages) {
					msg, err := f.Lookup.MessageStatus(ctx, "t", "s", queue.MessageID{Segment: f.Topic("t").Segments[0].ID, Offset: offset}.String())
					f.Must(err)
					delay := msg.NextAttempt.Sub(f.Backlog.Clock.Millis())
					if delay < backoff*3/4 || delay > backoff {
						t.Errorf("message %d waits for %v", offset, delay)
					}
					delays[delay] = true
				}
				if tc.spread && (len(delays) < 8 || len(delays) > 16) || !tc.spread && (len(delays) != 1 || !delays[backoff]) {
					t.Errorf("the delays are %v", delays)
				}
			})
		})
	}
}
