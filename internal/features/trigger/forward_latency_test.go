package trigger_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Single messages arrive at random times. The latency is from the start of the nth produce request until the destination
// has n messages. As in TestCostAndLatencyByRate_Slow, the limits are statistical.
func TestForwardCostAndLatencyByRate_Slow(t *testing.T) {
	const n, invocation = 400, 0.20
	for _, c := range []struct {
		rate, dollars float64
		p50           time.Duration
	}{{0.2, 6.5, 220 * ms}, {3, 6, 220 * ms}, {50, 1.5, 160 * ms}} {
		t.Run(fmt.Sprint(c.rate, " a second"), func(t *testing.T) {
			simulate(t, setup{awsLatency: true, sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(f *fixture) {
				var sent []time.Time
				var latencies []time.Duration
				arrivals := meta.Listener{AfterWrite: func(_ context.Context, write meta.Write) {
					for op, result := range write.Ops() {
						head, committed := result.Item.Record.(*record.Head)
						if _, isAppend := op.(record.Append); isAppend && committed {
							f.locked(func() {
								for len(latencies) < int(head.Next) {
									latencies = append(latencies, time.Since(sent[len(latencies)]))
								}
							})
						}
					}
				}}
				f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return meta.Observe(s, arrivals) } })
				f.Must(f.Triggers.Put(f.ctx, "t", "s", trigger.Config{Topic: "dead"}))
				time.Sleep(5 * sec)
				rng := seed.Rand(f.t)
				for range n {
					f.locked(func() { sent = append(sent, time.Now()) })
					f.goroutines.Go(func() { f.send(1) })
					time.Sleep(time.Duration(rng.ExpFloat64() / c.rate * float64(sec)))
				}
				s := f.wantIdle(time.Minute, 0)
				f.want("forwarded", f.remaining("dead"), n)
				slices.Sort(latencies)
				wantBetween(f, "produce to destination, p50", latencies[n/2], 0, c.p50)
				stores := f.dispatchers.Snapshot().Cost(meter.USEast1()).Total * 1e6
				wantBetween(f, "dollars a million", (stores+invocation*float64(s.events))/n, 0, c.dollars)
				t.Logf("p99 %v, %d events", latencies[n*99/100], s.events)
			})
		})
	}
}
