package host

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// tickLeaseWait lets a tick take over the lease of a leader that has crashed. Woken leaders do not wait, because they
// would use up the account's concurrency.
const tickLeaseWait = scale.LeaderTTL + time.Second

// lead runs the leader once, splitting and merging segments according to their load. It uses at most half of the
// remaining time and leaves unfinished work for the next run.
func (h *Host) lead(ctx context.Context, leaseWait time.Duration) (scale.Report, error) {
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	rep, err := h.System.Scale.RunUntilDone(ctx, leaseWait)
	if ctx.Err() != nil {
		rep.Requests = max(rep.Requests, 1) // it may not have read them all
	}
	if rep.Led {
		h.Logger.LogAttrs(ctx, slog.LevelInfo, "led", slog.Int("topics", rep.Topics), slog.Int("splits", rep.Splits),
			slog.Int("merges", rep.Merges), slog.Int("hot", rep.Hot), slog.Int("watched", rep.Watched))
	}
	return rep, h.recordRun(ctx, emf.Run{Part: true, What: emf.Changed, Done: rep.Splits + rep.Merges, Hot: rep.HotSegments, HasHot: rep.Led}, err)
}

// redrive continues the running redrives, until they finish or the deadline is reached.
func (h *Host) redrive(ctx context.Context) error {
	ctx, cancel := Budget(ctx)
	defer cancel()
	if err := h.System.Redrive.Run(ctx); err != nil && ctx.Err() == nil {
		return fmt.Errorf("scheduled run: %w", err)
	}
	return nil
}

// runSchedules appends the messages of the schedules that are due, and returns when the next one is. It uses at most half of
// the remaining time and leaves unfinished work for the next run.
func (h *Host) runSchedules(ctx context.Context) (next queue.Millis, _ error) {
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	rep, err := h.System.Schedules.Tick(ctx)
	if ctx.Err() != nil {
		rep.Next = queue.Earlier(rep.Next, h.clock.Millis()) // an old time shows that the schedules are overdue
	}
	if rep.Appended == 0 && err == nil {
		return rep.Next, nil // metrics are billed, so an idle run writes none
	}
	return rep.Next, h.recordRun(ctx, emf.Run{Part: true, What: emf.Scheduled, Done: rep.Appended}, err)
}

// halfBudget limits ctx to half of the remaining time, leaving the rest for the run's later steps.
func halfBudget(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, (time.Until(deadline)-reserve)/2)
}
