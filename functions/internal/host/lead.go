package host

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
)

// Lead makes one run of the leader, which splits and merges segments by their load. What is left when its part of the time is
// up remains for the next run.
func (h *Host) Lead(ctx context.Context) error {
	ctx, cancel := part(ctx)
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
	return h.ran(ctx, emf.Run{Part: true, What: emf.Changed, Done: rep.Splits + rep.Merges, Hot: rep.HotSegments, HasHot: rep.Led}, err)
}

// RunSchedules appends the messages of the schedules that are due. What is left when its part of the time is up remains for the
// next run.
func (h *Host) RunSchedules(ctx context.Context) error {
	if !h.scheduled.Load() {
		return nil
	}
	ctx, cancel := part(ctx)
	defer cancel()
	rep, err := h.System.Schedules.Tick(ctx)
	if rep.Appended == 0 && err == nil {
		return nil // a metric costs money
	}
	return h.ran(ctx, emf.Run{Part: true, What: emf.Scheduled, Done: rep.Appended}, err)
}

// part is half of the time that a run has left; its later steps need the rest.
func part(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, (time.Until(deadline)-reserve)/2)
}
