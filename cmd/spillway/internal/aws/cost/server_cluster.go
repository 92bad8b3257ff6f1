package cost

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// heartbeatTicks is the length of the warm-up and of the measurement. It is a multiple of every heartbeat interval.
const heartbeatTicks = 60

// processes returns the number of server processes.
func (w *Workload) processes() int { return cmp.Or(w.Processes, 1) }

// pingNetwork is a cluster.Transport that delivers pings at once.
type pingNetwork map[ownership.ServerID]*cluster.Member

func (n pingNetwork) Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) ([]byte, error) {
	return n[to.ID].Handler(nil)(ctx, method, request)
}

// heartbeatsPerSecond measures the store requests with which the processes register and find each other, in dollars per
// second. The clients' requests are spread evenly over the processes. It also reports whether the topic has an owner.
func heartbeatsPerSecond(ctx context.Context, w Workload, requestsPerSecond float64) (dollars float64, owned bool, _ error) {
	v := newSimulation(w)
	if err := v.prepare(ctx); err != nil {
		return 0, false, err
	}
	f := v.produce
	members := make([]*cluster.Member, w.processes())
	network := make(pingNetwork)
	for i := range members {
		members[i] = cluster.New(cluster.Deps{
			Meta: f.meter.Meta(f.table), IDs: v.ids, Clock: v.clock, Logger: slog.New(slog.DiscardHandler),
			Transport: network, Address: fmt.Sprintf("http://process-%d.invalid", i),
		})
		network[members[i].ID()] = members[i]
	}
	var due float64
	var observed int
	tick := func(*function) error {
		due += min(requestsPerSecond, maxServerCalls) * cluster.TickInterval.Seconds()
		for ; observed < int(due); observed++ {
			members[observed%len(members)].Observe(v.topic.Open[0])
		}
		for _, m := range members {
			if err := m.Tick(ctx); err != nil {
				return fmt.Errorf("heartbeat: %w", err)
			}
		}
		return nil
	}
	usage, err := v.measure(f, cluster.TickInterval, heartbeatTicks, heartbeatTicks, tick)
	if err != nil {
		return 0, false, err
	}
	return usage.stores(w.Stack).Total / heartbeatTicks / cluster.TickInterval.Seconds(), members[0].SoleOwner(v.topic.ID()) != "", nil
}
