package diagnose

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// A backfill counts as interrupted if its command has changed nothing for interruptedAfter. While the workers have jobs, a sender
// gets busyInterruptedAfter, because it may be uploading a large body.
const (
	interruptedAfter     = time.Minute
	busyInterruptedAfter = 10 * time.Minute
)

// readJobQueue sets the facts of a job queue's workers. It reads another topic only for a backfill that was retried.
func (s *Service) readJobQueue(ctx context.Context, m *catalog.Map, f *Facts) error {
	q, ok := jobqueue.Of(m)
	if !ok || f.Subscription.Name != wire.JobQueueSubscription {
		return nil
	}
	f.jobQueue = &wire.JobQueueSummary{State: q.State(f.Subscription.Round.Announced != 0), Backfill: q.Mark.Backfill, Jobs: q.Mark.Jobs}
	retry, err := s.JobQueues.RetryOf(ctx, q)
	if retry != nil {
		f.Retry, f.jobQueue.Retried = retry.ID(), retry.HasTakenOver()
	}
	return err
}

// JobQueue returns nil unless the subscription has the workers of a job queue.
func (f *Facts) JobQueue() *wire.JobQueueSummary {
	if f.jobQueue == nil {
		return nil
	}
	summary := *f.jobQueue
	summary.NotSent = f.NotSent()
	return &summary
}

// NotSent counts the jobs that a backfill has yet to send.
func (f *Facts) NotSent() uint64 {
	if f.jobQueue == nil || f.jobQueue.State != wire.JobQueueSending {
		return 0
	}
	return excess(f.jobQueue.Jobs, f.finishedEver+f.unfinishedOffsets)
}

func (d diagnosis) backfillInterrupted() *wire.Problem {
	if d.jobQueue == nil {
		return nil
	}
	since := max(d.LastAppend, d.Topic.Modified)
	idle := d.Now.Sub(since)
	if idle < interruptedAfter {
		return nil
	}
	p := &wire.Problem{Code: wire.ProblemBackfillInterrupted, Severity: wire.SeverityWarning, Since: wire.Time(since)}
	switch state := d.jobQueue.State; {
	case state == wire.JobQueueSending && (d.Ready == 0 || idle >= busyInterruptedAfter):
		p.Messages = d.NotSent()
		p.Cause = fmt.Sprintf("The backfill has sent %d of %s, and none for %s. It cannot end until its command has finished sending.",
			d.jobQueue.Jobs-p.Messages, count(d.jobQueue.Jobs, "job"), FormatDuration(idle))
		p.Action = "If the command that started the backfill has stopped, run it again with the same input; no job is sent twice. Or cancel the backfill."
		p.Command = commandLine("backfill status", []string{d.topic})
	case state == wire.JobQueueCancelling && (d.Ready > 0 || d.Topic.State != record.TopicSealed):
		p.Cause, p.Action = "The cancellation of the backfill was interrupted.", "Repeat it."
		p.Command = commandLine("backfill cancel", []string{d.topic})
	case state == wire.JobQueueRemoving:
		p.Cause, p.Action = "The removal of the backfill was interrupted.", "Repeat it."
		p.Command = commandLine("backfill remove", []string{d.topic})
	default:
		return nil
	}
	return p
}
