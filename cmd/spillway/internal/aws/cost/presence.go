package cost

import (
	"context"
	"fmt"
)

// presenceMonthly measures what one process or function instance pays in a month to keep one subscription's list of
// consumers up to date. Like waiting, it is priced on demand even for a provisioned table.
func presenceMonthly(ctx context.Context, w Workload) (float64, error) {
	v := newSimulation(Workload{Batch: 1, Size: 1, Segments: 1, Groups: 1, Rate: 1, Server: w.Server})
	if err := v.prepare(ctx); err != nil {
		return 0, err
	}
	interval := v.consume.Presence.Interval()
	u, err := v.measure(v.consume, interval, idleWarmup, idleMeasured, func(f *function) error {
		for i := range max(1, w.Workers) {
			f.Presence.NoteEmptyPoll(v.topic.Subscriptions[groupName(0)].ID, fmt.Sprintf("worker-%025d", i))
		}
		f.Presence.Flush(ctx)
		return ctx.Err()
	})
	if err != nil {
		return 0, fmt.Errorf("list of consumers: %w", err)
	}
	dollars := u.stores(Stack{}).Total
	if a := w.Stack.assumptions(); !w.Server {
		dollars += a.seconds(u) * a.APIGB * lambdaGBs
	}
	return dollars / idleMeasured / interval.Hours() * hoursPerMonth, nil
}
