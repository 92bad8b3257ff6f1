package host

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
)

// Lead runs the leader once, splitting and merging segments according to their load. It uses at most half of the
// remaining time and leaves unfinished work for the next run.
func (h *Host) Lead(ctx context.Context) error {
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	rep, err := h.System.Scale.Run(ctx)
	if rep.Scheduled {
		h.scheduled.Store(true)
	}
	h.redriving.Store(rep.Redrives > 0)
	if rep.Led {
		h.Logger.LogAttrs(ctx, slog.LevelInfo, "led", slog.Int("topics", rep.Topics), slog.Int("splits", rep.Splits),
			slog.Int("merges", rep.Merges), slog.Int("hot", rep.Hot), slog.Int("watched", rep.Watched))
	}
	return h.recordRun(ctx, emf.Run{Part: true, What: emf.Changed, Done: rep.Splits + rep.Merges, Hot: rep.HotSegments, HasHot: rep.Led}, err)
}

// RunSchedules appends the messages of the schedules that are due. It uses at most half of the remaining time and
// leaves unfinished work for the next run.
func (h *Host) RunSchedules(ctx context.Context) error {
	if !h.scheduled.Load() {
		return nil
	}
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	rep, err := h.System.Schedules.Tick(ctx)
	if rep.Appended == 0 && err == nil {
		return nil // metrics are billed, so an idle run writes none
	}
	return h.recordRun(ctx, emf.Run{Part: true, What: emf.Scheduled, Done: rep.Appended}, err)
}

// halfBudget limits ctx to half of the remaining time, leaving the rest for the run's later steps.
func halfBudget(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, (time.Until(deadline)-reserve)/2)
}
