package host

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// recordAges writes the ages of the subscriptions that have their own metric.
func (h *Host) recordAges(report messageage.Report) {
	m := h.metrics
	for _, name := range h.watched {
		if age := report.BySubscription[name]; age > 0 || !m.Bulk {
			m.write(emf.Age(m.clock(), m.table, name, age))
		}
	}
}

const (
	// compactorLag is how long the compactor's work may be due before it counts as overdue.
	compactorLag = 30 * time.Minute
	// compactorGrace is how long the leader must see overdue work before it reports a problem. Work can be overdue
	// already when it is stored, so the compactor gets three runs for it.
	compactorGrace = 15 * time.Minute
)

// checkCompactor reports a compactor that does not run or does not keep up, because neither can report itself. In a
// skipped tick it makes no store call, unless it has found overdue work before.
func (h *Host) checkCompactor(ctx context.Context, skipped bool) error {
	since := queue.Millis(h.overdueSince.Load())
	if !h.metrics.Problems || skipped && since == 0 {
		return nil
	}
	ctx, cancel := Budget(ctx)
	defer cancel()
	overdue, err := h.System.Compact.Overdue(ctx, compactorLag)
	switch now := h.clock.Millis(); {
	case ctx.Err() != nil:
	case err != nil:
		return fmt.Errorf("check the compactor: %w", err)
	case !overdue:
		h.overdueSince.Store(0)
	case since == 0:
		h.overdueSince.Store(int64(now))
	case now.Sub(since) >= compactorGrace:
		h.metrics.problem("the compactor has overdue work, so it does not run or does not keep up")
	}
	return nil
}

// ReportProblem adds to the metric Problems, if that is enabled.
func (h *Host) ReportProblem(description string) { h.metrics.problem(description) }
