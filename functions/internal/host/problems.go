package host

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// recordSubscriptions reports the errors that the overview would show, and the ages of the subscriptions that
// have their own metric. It returns the age of the oldest message.
func (h *Host) recordSubscriptions(ctx context.Context) (oldest time.Duration) {
	m, summary := h.metrics, h.System.Overview.Summary()
	for _, name := range h.watched {
		if age := summary.Ages[name]; age > 0 || !m.Bulk {
			m.write(emf.Age(m.clock(), m.table, name, age))
		}
	}
	var example string
	for subject, code := range summary.Errors {
		example = max(example, fmt.Sprintf("%s has the error %s", subject, code))
	}
	if count := len(summary.Errors); count > 0 {
		h.Logger.WarnContext(ctx, "subscriptions have errors; run spillway status", "count", count, "example", example)
		m.run(emf.Run{Part: true, What: emf.SubscriptionErrors, Done: count})
		m.problem(example)
	}
	return summary.Oldest
}

const (
	// compactorInterval is how often the leader checks a compactor that had no overdue work.
	compactorInterval = 15 * time.Minute
	// compactorGrace is how long the leader must see overdue work before it reports that. Work can be overdue already when it is
	// stored, so the compactor gets three runs for it.
	compactorGrace = 15 * time.Minute
)

// compactorWatch is what the leader knows of the compactor, which cannot report that it does not run or does not keep up.
type compactorWatch struct {
	mu        sync.Mutex // guards the fields below
	checkedAt queue.Millis
	// overdueSince is when the leader first saw overdue work, or 0.
	overdueSince queue.Millis
}

// checkOverdue returns an error if work is overdue, so that the tick fails and raises an alarm. kinds is from maintenance.Report.
func (h *Host) checkOverdue(ctx context.Context, kinds []string) error {
	overdue, err := h.isCompactorOverdue(ctx)
	if overdue {
		kinds = append(kinds, maintenance.OverdueCompactor)
	}
	return errors.Join(err, overdueError(kinds))
}

// checkTicks fails a wake-up if the work of the ticks is overdue. With bulk metrics, the alarm LeaderNotRun counts wake-ups as
// runs, so a busy stack whose schedule has stopped would otherwise raise no alarm.
func (h *Host) checkTicks(ctx context.Context) error {
	if !h.metrics.Bulk {
		return nil
	}
	kinds, _ := h.System.Maintenance.Overdue(ctx) // the next wake-up checks again
	return overdueError(kinds)
}

func overdueError(kinds []string) error {
	if len(kinds) == 0 {
		return nil
	}
	return errors.New("background work is overdue: " + maintenance.DescribeOverdue(kinds))
}

func (h *Host) isCompactorOverdue(ctx context.Context) (bool, error) {
	w, now := &h.compactor, h.clock.Millis()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.overdueSince == 0 && now.Sub(w.checkedAt).Abs() < compactorInterval {
		return false, nil
	}
	overdue, err := h.System.Compact.Overdue(ctx, maintenance.CompactorOverdueAfter)
	switch {
	case ctx.Err() != nil:
		return false, nil // the next tick checks again
	case err != nil:
		return false, fmt.Errorf("check the compactor: %w", err)
	case !overdue:
		w.overdueSince = 0
	case w.overdueSince == 0:
		w.overdueSince = now
	}
	w.checkedAt = now
	return overdue && now.Sub(w.overdueSince) >= compactorGrace, nil
}

// ReportProblem adds to the metric Problems, if that is enabled.
func (h *Host) ReportProblem(description string) { h.metrics.problem(description) }
