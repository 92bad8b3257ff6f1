package background

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scheduleLoop runs schedules at the moment that they are due, and makes no store call in between. The leader learns of those of
// other processes from visitSchedules. A follower runs schedules only after it has put one, and only until the leader must have
// seen it.
func (w *Worker) scheduleLoop(ctx context.Context) {
	var next, lastReading queue.Millis
	var lastRewind, added time.Time
	// Read the clock every second, because it may be adjusted and timers stop while a machine sleeps.
	for wait := time.Second; backoff.Sleep(ctx, wait) == nil; {
		if at := w.Schedules.TakeAdded(); at != 0 {
			next, added = queue.Earlier(next, at), time.Now()
		}
		next = queue.Earlier(next, queue.Millis(w.foundOccurrence.Swap(0)))
		leading := w.leading.Load()
		if !leading && time.Since(added) > 2*w.timing.maintenance {
			next = 0
		}
		now := w.Schedules.Clock.Millis()
		if now < lastReading.Add(-queue.ClockSlack) {
			w.Logger.Warn("the clock was set back", "by", lastReading.Sub(now))
			lastRewind = time.Time{}
		}
		lastReading = now
		if next != 0 && next <= now {
			var err error
			if next, err = w.runSchedules(ctx); err != nil && ctx.Err() == nil {
				w.Logger.Warn("run schedules", "error", err)
			}
		}
		if leading && next != 0 && time.Since(lastRewind) >= RewindInterval {
			lastRewind = time.Now()
			if w.rewindSchedules(ctx) {
				next = now
			}
		}
		wait = time.Second
		if next != 0 {
			wait = min(wait, next.Time().Sub(w.Schedules.Clock()))
		}
	}
}

// visitSchedules is the maintenance.Task of the schedules.
func (w *Worker) visitSchedules(ctx context.Context) (queue.Millis, error) {
	next, err := w.runSchedules(ctx)
	w.foundOccurrence.Store(int64(next))
	return next, err
}

// runSchedules runs the due schedules once, and returns when to run them again.
func (w *Worker) runSchedules(ctx context.Context) (queue.Millis, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	report, err := w.Schedules.Run(ctx)
	if err != nil {
		return w.Schedules.Clock.Millis().Add(time.Second), err
	}
	return report.Next, nil
}

// rewindSchedules moves back the schedules that a wrong clock has put too far ahead, and reports whether it may have
// changed any.
func (w *Worker) rewindSchedules(ctx context.Context) bool {
	run, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	n, err := w.Schedules.Rewind(run)
	if n > 0 {
		w.Logger.Warn("moved back schedules whose next occurrence a wrong clock had put too far ahead", "schedules", n)
	}
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("check schedules for a wrong clock", "error", err)
	}
	return n > 0 || err != nil
}
