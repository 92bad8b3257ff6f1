package rest

import (
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) createJobQueue(c *requestContext, in *wire.JobQueueConfig) error {
	q, created, err := s.sys.JobQueues.Create(c.Context(), c.topic, jobqueue.Request{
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
func (s *server) writeJobQueue(c *requestContext, status int, q jobqueue.Queue) error {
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
	q, err := s.sys.JobQueues.Open(c.Context(), c.topic, *in)
	if err != nil {
		return err
	}
	return s.writeJobQueue(c, http.StatusOK, q)
}

func (s *server) getJobQueue(c *requestContext) error {
	out, err := s.sys.JobQueues.Status(c.Context(), c.topic, c.visible(), func(workers *record.Subscription) (wire.Subscription, uint64, error) {
		report, err := s.diagnose(c, workers.Name)
		if err != nil {
			return wire.Subscription{}, 0, err
		}
		defer c.w.Header().Del(wire.HeaderETag)
		sub, err := s.describeDiagnosed(c, workers, &report)
		return sub, report.Status.Stopping, err
	})
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
