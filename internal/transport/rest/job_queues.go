package rest

import (
	"context"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) createJobQueue(c *requestContext, in *wire.JobQueueConfig) error {
	q, created, err := s.sys.Topics.CreateJobQueue(c.Context(), c.topic, topics.JobQueueRequest{
		JobQueueConfig: *in, Start: startOf(deref(in.Subscription.Start)),
		Authorize: func(given, own *wire.SubscriptionConfig) (record.Scope, error) {
			return s.authorizeCompanions(c, given, own)
		},
	})
	if e := auditEntryOf(c.w); e != nil && !created && err == nil {
		e.message = "updated"
	}
	if err != nil {
		return err
	}
	return s.writeJobQueue(c, statusOf(created), q)
}

// writeJobQueue responds with a queue that was compared with the request. Under IAM only an attempt shows whether the caller may update it.
func (s *server) writeJobQueue(c *requestContext, status int, q topics.JobQueue) error {
	out := q.Export(c.topic, c.visible())
	out.Difference, out.NeedsUpdate = q.Difference(c.topic), q.NeedsUpdate() && c.token().has(c.topic, RightAdmin)
	if !out.NeedsUpdate {
		AddWarning(c.w, out.Difference)
	}
	return s.writeJSON(c.w, status, out)
}

// authorizeCompanions is authorizeBody and authorizeResultTopics for a job queue. The host need not allow the queue's own topics,
// which the request creates. The settings are then limited to their names.
func (s *server) authorizeCompanions(c *requestContext, given, own *wire.SubscriptionConfig) (record.Scope, error) {
	if err := c.authorizeBody(given); err != nil || s.AuthorizeDestination == nil {
		return "", err
	}
	scope, err := s.authorizeResultTopics(c, given)
	if err != nil {
		return "", err
	}
	if anyTopic, err := s.AuthorizeDestination(c.Context(), c.topic); anyTopic || err != nil && !queue.Is(err, queue.KindDenied) {
		return "", err
	}
	patterns := slices.DeleteFunc(scope.Patterns(), func(pattern string) bool { return pattern == "" })
	for _, name := range []*string{own.ResultTopic, own.CompletionTopic} {
		if name != nil {
			patterns = append(patterns, record.ExactPattern(*name))
		}
	}
	return record.NewScope(patterns), nil
}

func (s *server) openJobQueue(c *requestContext, in *wire.JobQueueConfig) error {
	q, err := s.sys.Topics.OpenJobQueue(c.Context(), c.topic, *in)
	if err != nil {
		return err
	}
	return s.writeJobQueue(c, http.StatusOK, q)
}

func (s *server) getJobQueue(c *requestContext) error {
	q, err := s.sys.Topics.ReadJobQueue(c.Context(), c.topic)
	if err != nil {
		return err
	}
	out := wire.JobQueueStatus{JobQueue: q.Export(c.topic, c.visible())}
	if q.Workers != nil {
		err = s.addJobCounts(c, q, &out)
	} else {
		var st topics.Status
		st, err = s.sys.Topics.StatusOf(c.Context(), q.Map)
		out.Jobs = st.Messages
	}
	if err != nil {
		return err
	}
	if q.Mark.Backfill {
		fitToList(&out, q.Mark.Jobs)
	}
	if out.EndedAt != 0 && q.Workers.Round.Announced == 0 { // a cancellation may have begun and ended since the topic was read
		if q, err = s.sys.Topics.ReadJobQueue(c.Context(), c.topic); err != nil {
			return err
		}
	}
	out.State = q.State(out.EndedAt != 0)
	if err := s.addFailures(c, q, &out); err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// maxRetries bounds the chain of a backfill's retries that a status follows.
const maxRetries = 100

// addFailures sets the retries of a backfill, and the failures that remain after them.
func (s *server) addFailures(c *requestContext, q topics.JobQueue, out *wire.JobQueueStatus) error {
	failures := wire.JobFailures{Jobs: out.DeadLettered, Topic: out.DeadLetterTopic, SourceTopic: c.topic}
	for takenOver := true; len(out.Retries) < maxRetries; {
		retry, err := s.sys.Topics.RetryOf(c.Context(), q)
		if err != nil {
			return err
		}
		if retry == nil {
			break
		}
		q = *retry
		round, err := s.roundOf(c.Context(), q)
		if err != nil {
			return err
		}
		out.Retries = append(out.Retries, wire.BackfillRetry{
			Name: q.Name, State: q.State(round.Announced != 0), Jobs: q.Mark.Jobs, Succeeded: round.Totals.Succeeded, DeadLettered: round.Totals.DeadLettered,
		})
		takenOver = takenOver && q.HasTakenOver()
		if takenOver {
			failures = wire.JobFailures{Jobs: round.Totals.DeadLettered, Topic: q.Export(q.Name, c.visible()).DeadLetterTopic, SourceTopic: q.Name}
		}
	}
	if failures.Topic != "" && c.visible().Covers(failures.Topic) {
		out.Failures = &failures
	}
	return nil
}

// roundOf returns the current round of a job queue, with its totals so far.
func (s *server) roundOf(ctx context.Context, q topics.JobQueue) (record.Round, error) {
	switch {
	case q.Workers == nil:
		return record.Round{}, nil
	case !q.Workers.AwaitsAnnouncement():
		return q.Workers.Round, nil
	}
	st, err := s.sys.Backlog.StatusOf(ctx, q.Map, q.Workers, backlog.StatusReads)
	if err != nil {
		return record.Round{}, err
	}
	return s.sys.Completion.Round(ctx, q.Map, q.Workers, &st)
}

// addJobCounts sets the counts and the problems of a job queue's status from those of its subscription.
func (s *server) addJobCounts(c *requestContext, q topics.JobQueue, out *wire.JobQueueStatus) error {
	delayed, more, err := s.sys.Delay.Count(c.Context(), c.topic, maxCountedDelayed) // first, because jobs move from there to the segments
	if err != nil {
		return err
	}
	report, err := s.diagnose(c, q.Workers.Name)
	if err != nil {
		return err
	}
	sub, err := s.describeDiagnosed(c, q.Workers, &report)
	if err != nil {
		return err
	}
	c.w.Header().Del(wire.HeaderETag)
	st := sub.Status
	out.Waiting, out.Running, out.Totals, out.Problems = uint64(delayed)+st.Ready+st.Delayed, st.InFlight, deref(st.Totals), st.Problems
	out.WaitingMore = more
	out.Pace, out.Paused = st.Pace, sub.Paused || st.TopicPaused
	out.Running -= report.Status.Stopping // they count as cancelled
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
