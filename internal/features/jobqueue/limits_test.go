package jobqueue_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestCancelledJobsLeaveTheBacklogLimit(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.name = "limited"
		f.Must(f.JobQueues.Create(f.t.Context(), f.name, jobqueue.Request{JobQueueConfig: wire.JobQueueConfig{
			Topic: wire.TopicConfig{MaxBacklogBytes: new(int64(2_000_000))}, Subscription: settings{MaxInFlightPerKey: new(1)},
		}}))
		job := produce.Message{Key: []byte("flood"), Body: make([]byte, 1_000_000)}
		submit := func() string {
			f.Advance(2 * time.Second) // outlasts the measurement
			_, err := f.TrySend(produce.Request{Topic: f.name, Messages: []produce.Message{job}})
			return codes([]error{err}, nil)
		}
		ids := slices.Concat(f.send(job), f.send(job))
		running := f.wantClaim(ids[0])[0]
		f.want("a send to the full queue", submit(), queue.CodeThrottled)
		f.cancelRunning(ids[0])
		f.want("a send while the cancelled job runs", submit(), queue.CodeThrottled)
		f.cancel(ids[1])
		f.want("two sends after the cancel of the waiting job", []string{submit(), submit()}, "[ok throttled]")
		f.ack(running.Receipt)
		f.want("a send after the running job has stopped", submit(), "ok")
	})
}

func TestCancelledJobsTakeNoTokens(t *testing.T) {
	limit := &wire.RateLimit{Deliveries: 3, Period: 3600, Burst: 3}
	for name, config := range map[string]settings{"total": {RateLimit: limit}, "per key": {RateLimitPerKey: limit}} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, config, func(f *fixture) {
				ids := f.submit(2500, "k")
				wanted := []string{ids[1], ids[1500], ids[2490]}
				f.skip(without(ids[:2495], wanted)...)
				f.Restart()
				f.want("delivered", f.work(2), wanted)

				f.cancel(ids[2495]) // it waits for a token
				f.Restart()
				f.Advance(21 * time.Minute)
				f.want("delivered with the next token", f.work(2), ids[2496:2497])
			})
		})
	}
}

func TestCancelledJobsAreNoLagOfATrigger(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.Must(f.Triggers.Put(f.t.Context(), f.name, workers, trigger.Config{URL: webhook}))
		lag := func() time.Duration {
			got, err := f.Triggers.Get(f.t.Context(), f.name, workers)
			f.Must(err)
			return got.Health.Lag.Round(time.Minute)
		}
		var old []string
		for range 300 { // several pages
			old = append(old, f.submit(1, "")...)
		}
		f.Advance(time.Hour)
		recent := f.submit(1, "")
		f.Advance(time.Minute)
		f.want("the lag", lag(), 61*time.Minute)
		f.skip(old...)
		f.want("the lag after the cancels", lag(), time.Minute)
		f.cancel(recent...)
		f.want("the lag without jobs", lag(), time.Duration(0))
	})
}
