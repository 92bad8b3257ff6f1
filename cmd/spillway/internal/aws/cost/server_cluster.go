package cost

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// heartbeatTicks is the length of the warm-up and of the measurement. It is a multiple of every heartbeat interval.
const heartbeatTicks = 60

// processes returns the number of server processes.
func (w *Workload) processes() int { return cmp.Or(w.Processes, 1) }

// reachable is a cluster.Transport whose pings succeed.
type reachable struct{}

func (reachable) Send(context.Context, *record.Server, ownership.Method, []byte) ([]byte, error) {
	return nil, nil
}

// heartbeatsPerSecond measures the store requests with which the processes register and assign segments, in dollars per
// second. The clients' requests are spread evenly over processes and segments. It also reports whether they are enough
// for the segments to get owners.
func heartbeatsPerSecond(ctx context.Context, w Workload, requestsPerSecond float64) (dollars float64, owned bool, _ error) {
	v := newSimulation(w)
	if err := record.RaiseFormatLevel(ctx, v.records, v.ids, record.FormatOwnership); err != nil {
		return 0, false, err
	}
	if err := v.prepare(ctx); err != nil {
		return 0, false, err
	}
	f := v.produce
	members := make([]*cluster.Member, w.processes())
	for i := range members {
		members[i] = cluster.New(cluster.Deps{
			Meta: f.meter.Meta(f.table), IDs: v.ids, Clock: v.clock, Logger: slog.New(slog.DiscardHandler), Transport: reachable{},
			Address: fmt.Sprintf("http://process-%d.invalid", i),
		})
	}
	segments := v.topic.Open
	var due float64
	var observed int
	tick := func(*function) error {
		due += min(requestsPerSecond, maxServerCalls) * cluster.TickInterval.Seconds()
		for ; observed < int(due); observed++ {
			members[observed%len(members)].Observe(segments[observed/len(members)%len(segments)])
		}
		for _, m := range members {
			if err := m.Tick(ctx); err != nil {
				return fmt.Errorf("heartbeat: %w", err)
			}
		}
		return nil
	}
	if _, err := v.measureRuns(f, cluster.TickInterval, heartbeatTicks, tick); err != nil {
		return 0, false, err
	}
	usage, err := v.measureRuns(f, cluster.TickInterval, heartbeatTicks, tick)
	if err != nil {
		return 0, false, err
	}
	return usage.stores(w.Stack).Total / heartbeatTicks / cluster.TickInterval.Seconds(), members[0].Route(segments[0]).Owned(), nil
}
