package jobs

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/schedule"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// schedules runs schedules when they are due, and asks the store nothing in between but for reviews. A process that does not
// lead does so only after it has put one, until the leader has seen that.
func (w *Worker) schedules(ctx context.Context, review time.Duration) {
	var next queue.Millis
	var reviewed, added time.Time
	// The clock is read each second, as it may be set, and timers stop while a machine sleeps.
	for rest := time.Second; sleep(ctx, rest); {
		if at := w.Schedules.TakeAdded(); at != 0 {
			next, added = schedule.Earlier(next, at), time.Now()
		}
		leads := w.leads.Load()
		if !leads && time.Since(added) > 2*review {
			next = 0
		}
		if next != 0 && next <= w.Schedules.Clock.Millis() || leads && time.Since(reviewed) >= review {
			next, reviewed = w.runSchedules(ctx), time.Now()
		}
		if rest = time.Second; next != 0 {
			rest = min(rest, next.Sub(w.Schedules.Clock.Millis()))
		}
	}
}

// runSchedules makes one run, and says when the next is due.
func (w *Worker) runSchedules(ctx context.Context) queue.Millis {
	run, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	rep, err := w.Schedules.Run(run)
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("run schedules", "error", err)
		return w.Schedules.Clock.Millis().Add(time.Second)
	}
	return rep.Next
}
