package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/lookup"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) getResult(c *requestContext) error {
	for _, name := range []string{"topic", "subscription"} {
		if !c.query.has(name) {
			return queue.Invalid(name, nil, "is required: the query names the job's topic and subscription, and the path its result topic")
		}
	}
	wait, err := c.query.seconds("wait", queue.MaxWait)
	if err != nil {
		return err
	}
	found, err := s.sys.Lookup.Get(c.readContext(), lookup.Request{
		ResultTopic: c.topic, Topic: c.query.text("topic"), Subscription: c.query.text("subscription"), ID: c.PathValue("id"),
		Wait: wait, BodyBytes: c.bodyBytes,
	})
	if err != nil {
		return err
	}
	// The right on the result topic does not cover what a job's own topic holds. Under IAM, the caller's other rights are unknown,
	// but the grant that reads a job queue's results also covers its jobs.
	mayRead := c.token().has(c.query.text("topic"), httpapi.RightProduce, httpapi.RightConsume, httpapi.RightRead)
	out := jobResultOf(found, mayRead && (found.Subscription.JobQueue || !s.sys.Lookup.Views.HiddenScopes))
	if found.Result != nil {
		messages, _, err := s.convertPage(c, []logview.Delivery{*found.Result})
		if err != nil {
			return err
		}
		out.Result = &messages[0]
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) getJob(c *requestContext) error {
	wait, err := c.query.seconds("wait", queue.MaxWait)
	if err != nil {
		return err
	}
	found, err := s.sys.Lookup.GetJob(c.Context(), c.topic, c.PathValue("id"), wait)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, jobResultOf(found, true))
}

func (s *server) cancelJob(c *requestContext) error {
	result, err := s.sys.Cancel.Cancel(c.Context(), c.topic, c.PathValue("id"))
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, result)
}

func (s *server) retryJob(c *requestContext) error {
	retried, state, err := s.sys.Redrive.RetryJob(c.Context(), c.topic, c.PathValue("id"))
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.RetryResult{Retried: retried, State: state})
}

// jobResultOf converts an outcome, except for its result. Without withContent, it omits the key, the reason and the progress.
func jobResultOf(job lookup.Outcome, withContent bool) wire.JobResult {
	out := wire.JobResult{State: job.State, Phase: job.Phase, Attempts: job.Attempts, DueAt: wire.Time(job.Due), Detail: job.Detail}
	if job.Job != (queue.MessageID{}) {
		out.JobID = job.Job.String()
	}
	if withContent {
		out.Key, out.KeyBase64 = textOrBase64([]byte(job.Key))
		out.Reason, out.Progress = job.Reason, job.Progress
	}
	return out
}
