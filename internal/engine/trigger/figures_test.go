package trigger_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meter"
)

// TestFiguresByRate has single messages come at random times, to a handler of 100 ms.
func TestFiguresByRate(t *testing.T) {
	const n, invocation = 400, 0.20
	for _, c := range []struct {
		rate, dollars float64
		p50           time.Duration
		segments      int
	}{{0.2, 2.5, 130 * ms, 1}, {3, 3, 130 * ms, 1}, {10, 2.5, 100 * ms, 1}, {50, 1.2, 100 * ms, 1}, {0.2, 10, 250 * ms, 4}, {50, 2.7, 100 * ms, 4}} {
		t.Run(fmt.Sprint(c.rate, " a second to ", c.segments), func(t *testing.T) {
			with(t, setup{
				published: true, takes: 100 * ms, topic: topics.Config{MinSegments: c.segments}, trigger: trigger.Config{BatchSize: 1, Concurrency: 20},
			}, func(r *rig) {
				rng := rand.New(rand.NewPCG(1, 2))
				for range n {
					r.all.Go(func() { r.send(1) })
					time.Sleep(time.Duration(rng.ExpFloat64() / c.rate * float64(sec)))
				}
				s := r.asleep(time.Minute, n)
				slices.SortFunc(s.calls, func(a, b call) int { return int(a.waited - b.waited) })
				between(r, "produce to call, p50", s.calls[n/2].waited, 0, c.p50)
				stores := r.dispatchers.Snapshot().Cost(meter.USEast1()).Total * 1e6
				between(r, "dollars a million", (stores+invocation*float64(n+s.events))/n, 0, c.dollars)
				t.Logf("p99 %v, %d events, %v of a dispatcher for each message", s.calls[n*99/100].waited, s.events, s.billed/n)
			})
		})
	}
}

// TestFiguresOfABacklog has a million messages with SPILLWAY_GROWTH set.
func TestFiguresOfABacklog(t *testing.T) {
	n, concurrency := 30_000, 20
	if os.Getenv("SPILLWAY_GROWTH") != "" {
		n, concurrency = 1_000_000, 100
	}
	with(t, setup{published: true, takes: 100 * ms, trigger: trigger.Config{BatchSize: 100, Concurrency: concurrency}}, func(r *rig) {
		r.arrive(0)
		for range n / 10_000 {
			r.send(10_000)
		}
		r.arrive(1)
		began := time.Now()
		r.tick()
		s := r.asleep(5*time.Minute, n)
		r.want("calls at once", s.peak, concurrency)
		full := slices.IndexFunc(s.calls, func(c call) bool { return c.running == s.peak })
		between(r, "until all run", s.calls[full].at.Sub(began), 0, 30*sec)
		between(r, "until the last", s.calls[len(s.calls)-1].at.Sub(began), 0, 30*sec)
		r.want("objects read", r.dispatchers.Snapshot().Total().Gets, n/10_000)
	})
}
