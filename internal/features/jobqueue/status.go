package jobqueue

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Describe returns a subscription with its diagnosed status, and how many of its jobs in flight are cancelled. The diagnosis is a
// layer above this package.
type Describe func(workers *record.Subscription) (_ wire.Subscription, stopping uint64, _ error)

// Status returns the state and the counts of a job queue. It hides the names outside visible. Errors are as for Read.
func (s *Service) Status(ctx context.Context, name string, visible record.Scope, describe Describe) (out wire.JobQueueStatus, _ error) {
	q, err := s.Read(ctx, name)
	if err != nil {
		return out, err
	}
	out.JobQueue = q.Export(name, visible)
	if q.Workers != nil {
		err = s.addJobCounts(ctx, q, describe, &out)
	} else {
		var st topics.Status
		st, err = s.Topics.StatusOf(ctx, q.Map)
		out.Jobs = st.Messages
	}
	if err != nil {
		return out, err
	}
	if q.Mark.Backfill {
		fitToList(&out, q.Mark.Jobs)
	}
	if out.EndedAt != 0 && q.Workers.Round.Announced == 0 { // a cancellation may have begun and ended since the topic was read
		if q, err = s.Read(ctx, name); err != nil {
			return out, err
		}
	}
	out.State = q.State(out.EndedAt != 0)
	err = s.addFailures(ctx, q, visible, &out)
	return out, err
}

// maxRetries bounds the chain of a backfill's retries that a status follows.
const maxRetries = 100

// addFailures sets the retries of a backfill, and the failures that remain after them.
func (s *Service) addFailures(ctx context.Context, q Queue, visible record.Scope, out *wire.JobQueueStatus) error {
	failures := wire.JobFailures{Jobs: out.DeadLettered, Topic: out.DeadLetterTopic, SourceTopic: out.Name}
	for takenOver := true; len(out.Retries) < maxRetries; {
		retry, err := s.RetryOf(ctx, q)
		if err != nil {
			return err
		}
		if retry == nil {
			break
		}
		q = *retry
		round, err := s.roundOf(ctx, q)
		if err != nil {
			return err
		}
		out.Retries = append(out.Retries, wire.BackfillRetry{
			Name: q.Name, State: q.State(round.Announced != 0), Jobs: q.Mark.Jobs, Succeeded: round.Totals.Succeeded, DeadLettered: round.Totals.DeadLettered,
		})
		takenOver = takenOver && q.HasTakenOver()
		if takenOver {
			failures = wire.JobFailures{Jobs: round.Totals.DeadLettered, Topic: q.Export(q.Name, visible).DeadLetterTopic, SourceTopic: q.Name}
		}
	}
	if failures.Topic != "" && visible.Covers(failures.Topic) {
		out.Failures = &failures
	}
	return nil
}

// roundOf returns the current round of a job queue, with its totals so far.
func (s *Service) roundOf(ctx context.Context, q Queue) (record.Round, error) {
	switch {
	case q.Workers == nil:
		return record.Round{}, nil
	case !q.Workers.AwaitsAnnouncement():
		return q.Workers.Round, nil
	}
	st, err := s.Backlog.StatusOf(ctx, q.Map, q.Workers, backlog.StatusReads)
	if err != nil {
		return record.Round{}, err
	}
	return s.Completion.Round(ctx, q.Map, q.Workers, &st)
}

// MayHaveRetried reports whether a subscription may be that of a job queue with retried jobs. A count of its messages then includes their
// earlier copies, which a replay does not run. Telling those apart would take a read for each message.
func (s *Service) MayHaveRetried(ctx context.Context, m *catalog.Map, sub *record.Subscription) (bool, error) {
	if !sub.JobQueue || m.Topic.JobQueueMark().Backfill {
		return false, nil
	}
	if sub.Round.Number > 1 || sub.Round.Announced != 0 { // the counters do not cover all of its life
		return true, nil
	}
	counters, err := record.FetchJobCounters(ctx, s.Meta, sub.Round.ID)
	return slices.ContainsFunc(counters, func(c *record.JobCounter) bool { return c.Retried > 0 }), err
}

// addJobCounts sets the counts and the problems of a job queue's status from those of its subscription.
func (s *Service) addJobCounts(ctx context.Context, q Queue, describe Describe, out *wire.JobQueueStatus) error {
	delayed, more, err := s.Delay.Count(ctx, out.Name, delay.MaxCounted) // first, because jobs move from there to the segments
	if err != nil {
		return err
	}
	sub, stopping, err := describe(q.Workers)
	if err != nil {
		return err
	}
	st := sub.Status
	out.Waiting, out.Running, out.Totals, out.Problems = uint64(delayed)+st.Ready+st.Delayed, st.InFlight, *cmp.Or(st.Totals, new(wire.Totals)), st.Problems
	out.WaitingMore = more
	out.Pace, out.Paused = st.Pace, sub.Paused || st.TopicPaused
	out.Running -= stopping // they count as cancelled
	if end := st.Completion; end != nil {
		out.Waiting, out.Running, out.EndedAt, out.Round = 0, 0, end.AnnouncedAt, end.Round
	}
	if q.Mark.Backfill {
		out.Removed += q.Workers.Round.Before // a seek has skipped them
	}
	out.Jobs = out.Waiting + out.Running + record.Totals(out.Totals).Sum()
	return nil
}

// fitToList makes the counts of a backfill add up to the length of its list. A job that ends while they are read is counted twice.
func fitToList(out *wire.JobQueueStatus, jobs uint64) {
	excess := out.Jobs - min(out.Jobs, jobs)
	running := min(excess, out.Running)
	out.Running -= running
	out.Waiting -= min(excess-running, out.Waiting)
	out.Jobs, out.NotSent = jobs, jobs-min(jobs, out.Jobs)
}
