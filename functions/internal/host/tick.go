package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Run handles a scheduled or wake event for the leader. A failing step does not prevent the others from running.
func (h *Host) Run(ctx context.Context, e event.Leader) (err error) {
	if e.Dispatcher != "" {
		h.waker.dispatcher.Store(&e.Dispatcher)
	}
	h.metrics.flushSum()
	if e.Source == event.Wake {
		var report scale.Report
		report, err = h.lead(ctx, 0)
		if report.Redrives > 0 && !e.ScaleOnly {
			err = errors.Join(err, h.redrive(ctx))
		}
		err = errors.Join(err, h.checkTicks(ctx))
	} else {
		err = errors.Join(h.deleteUndeclared(ctx, e), h.maintain(ctx))
	}
	return h.metrics.failed("a run of the leader", err)
}

// deleteUndeclared continues trigger.Service.DeleteUndeclared, once the stack has handed its triggers to the provider.
func (h *Host) deleteUndeclared(ctx context.Context, e event.Leader) error {
	if e.Triggers == nil || len(e.Triggers) > 0 || h.undeclaredDeleted.Load() {
		return nil
	}
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	done, err := h.System.Triggers.DeleteUndeclared(ctx)
	if err != nil {
		return fmt.Errorf("delete the triggers that the stack no longer declares: %w", err)
	}
	h.undeclaredDeleted.Store(done)
	return nil
}

// visitReserve is the time that a tick keeps for the visits in progress when it starts no more.
const visitReserve = 8 * time.Second

// maintain does the work that is due according to the activity index, and writes the metrics of the alarms. Work that is
// unfinished at the deadline is left for the next tick.
func (h *Host) maintain(invocation context.Context) error {
	ctx, cancel := Budget(invocation)
	defer cancel()
	var redrives errgroup.Group
	led := false
	options := maintenance.Options{Tasks: map[queue.TopicID]maintenance.Task{
		activity.Schedules: func(context.Context) (queue.Millis, error) { return h.runSchedules(invocation) },
		activity.Requests: func(context.Context) (next queue.Millis, _ error) {
			report, err := h.lead(invocation, tickLeaseWait)
			led = true
			if report.Redrives > 0 { // they run beside the visits, so that neither can starve the other
				redrives.Go(func() error { return h.redrive(invocation) })
			}
			if report.Pending() {
				next = h.clock.Millis()
			}
			return next, err
		},
	}}
	if deadline, ok := ctx.Deadline(); ok {
		options.Budget = max(time.Until(deadline)-visitReserve, time.Until(deadline)/2)
	}
	report, err := h.System.Maintenance.Run(ctx, options)
	if !led { // alarms expect the metric from every tick
		h.metrics.run(emf.Run{Part: true, What: emf.Changed})
	}
	oldest := h.recordSubscriptions(ctx)
	overdueErr := h.checkOverdue(ctx, report.Overdue)
	run := emf.Run{What: emf.Promoted, Done: report.Promoted, Age: oldest, HasAge: true}
	// These errors count even at the deadline: the maintenance leaves out those that come from it.
	return errors.Join(h.recordRun(context.WithoutCancel(ctx), run, errors.Join(err, overdueErr)), redrives.Wait())
}
