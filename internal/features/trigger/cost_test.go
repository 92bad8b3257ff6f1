package trigger_test

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Single messages arrive at random times, and the handler takes 100 ms. The limits apply to the median and the mean of
// 400 random samples, so they are statistical. TestStoreCallsOfCommitDispatchAndTick counts the store calls exactly.
func TestCostAndLatencyByRate_Slow(t *testing.T) {
	const n, invocation = 400, 0.20
	for _, c := range []struct {
		rate, dollars float64
		p50           time.Duration
		segments      int
	}{{0.2, 2.5, 130 * ms, 1}, {3, 3, 130 * ms, 1}, {10, 2.5, 100 * ms, 1}, {50, 1.2, 100 * ms, 1}, {0.2, 10, 250 * ms, 4}, {50, 2.7, 100 * ms, 4}} {
		t.Run(fmt.Sprint(c.rate, " a second to ", c.segments), func(t *testing.T) {
			simulate(t, setup{
				awsLatency: true, callTime: 100 * ms, topic: topics.Config{MinSegments: c.segments}, trigger: trigger.Config{BatchSize: 1, Concurrency: 20},
			}, func(f *fixture) {
				rng := seed.Rand(f.t)
				for range n {
					f.goroutines.Go(func() { f.send(1) })
					time.Sleep(time.Duration(rng.ExpFloat64() / c.rate * float64(sec)))
				}
				s := f.wantIdle(time.Minute, n)
				slices.SortFunc(s.calls, func(a, b call) int { return int(a.waited - b.waited) })
				wantBetween(f, "produce to call, p50", s.calls[n/2].waited, 0, c.p50)
				stores := f.dispatchers.Snapshot().Cost(meter.USEast1()).Total * 1e6
				wantBetween(f, "dollars a million", (stores+invocation*float64(n+s.events))/n, 0, c.dollars)
				t.Logf("p99 %v, %d events, %v of a dispatcher for each message", s.calls[n*99/100].waited, s.events, s.billed/n)
			})
		})
	}
}

// With SPILLWAY_GROWTH set, the backlog has a million messages.
func TestBacklogDrainTimeAndReads_Slow(t *testing.T) {
	n, concurrency := 30_000, 20
	if os.Getenv("SPILLWAY_GROWTH") != "" {
		n, concurrency = 1_000_000, 100
	}
	simulate(t, setup{awsLatency: true, callTime: 100 * ms, trigger: trigger.Config{BatchSize: 100, Concurrency: concurrency}}, func(f *fixture) {
		f.setEventCopies(0)
		for range n / 10_000 {
			f.send(10_000)
		}
		f.setEventCopies(1)
		began := time.Now()
		f.tick()
		s := f.wantIdle(5*time.Minute, n)
		f.want("calls at once", s.peak, concurrency)
		full := slices.IndexFunc(s.calls, func(c call) bool { return c.running == s.peak })
		wantBetween(f, "until all run", s.calls[full].at.Sub(began), 0, 30*sec)
		wantBetween(f, "until the last", s.calls[len(s.calls)-1].at.Sub(began), 0, 30*sec)
		f.want("objects read", f.dispatchers.Snapshot().Total().Gets, n/10_000)
	})
}
