package rest

import (
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TriggerConfig converts a request body. The service validates the result.
func TriggerConfig(in *wire.TriggerConfig) trigger.Config {
	return trigger.Config{
		Function: in.Lambda, URL: deref(in.Webhook).URL, Secret: deref(in.Webhook).Secret, Command: in.Command, Result: in.Result,
		Topic: deref(in.Forward).Topic, MaxHops: in.MaxHops, Mode: in.Mode, JobTimeout: amount.FromSeconds(in.JobTimeout),
		BatchSize: in.BatchSize, BatchWindow: amount.FromSeconds(in.Window), Concurrency: in.Concurrency, Timeout: amount.FromSeconds(in.Timeout),
	}
}

func (s *server) setTrigger(c *requestContext, in *wire.TriggerConfig) error {
	if in.Forward != nil {
		if err := queue.ValidateTopicName("forward.topic", in.Forward.Topic); err != nil {
			return err
		}
		if s.AuthorizeDestination != nil {
			if _, err := s.AuthorizeDestination(c.Context(), in.Forward.Topic); err != nil {
				return err
			}
		}
	}
	t, created, err := s.sys.Triggers.Put(c.Context(), c.topic, c.subscription, TriggerConfig(in))
	if err != nil {
		for from, to := range map[string]string{
			"function": "lambda",
			"url":      "webhook.url", "secret": "webhook.secret", "batch_window": "window",
		} {
			err = renameField(err, from, to)
		}
		return err
	}
	AddWarning(c.w, t.Warning)
	return s.writeJSON(c.w, statusOf(created), triggerOf(c, t))
}

func (s *server) getTrigger(c *requestContext) error {
	t, err := s.sys.Triggers.Get(c.Context(), c.topic, c.subscription)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, triggerOf(c, t))
}

func (s *server) deleteTrigger(c *requestContext) error {
	return c.noContent(s.sys.Triggers.Delete(c.Context(), c.topic, c.subscription))
}

func (s *server) listTriggers(c *requestContext) error {
	all, err := s.sys.Triggers.List(c.Context(), c.topic)
	if err != nil {
		return err
	}
	all, next := slices.DeleteFunc(all, func(t trigger.Trigger) bool { return t.Subscription <= c.cursor }), ""
	if len(all) > c.limit {
		all, next = all[:c.limit], all[c.limit-1].Subscription
	}
	out := wire.TriggerList{Triggers: make([]wire.Trigger, len(all)), NextCursor: encodeCursor(next)}
	for i, t := range all {
		out.Triggers[i] = triggerOf(c, t)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func triggerOf(c *requestContext, t trigger.Trigger) wire.Trigger {
	h := t.Health
	if !c.mayReadMessages() {
		h.LastError = "" // a target's error can quote a message
	}
	out := wire.Trigger{
		Topic: c.topicName(t.Topic), Subscription: t.Subscription, CreatedAt: wire.Time(t.Created),
		ModifiedAt: wire.Time(t.Modified), Paused: t.Paused, Suspended: t.Suspended(), SNS: c.snsSubscriber(c.topic, &t.SNS, t.PendingConfirmation),
		TriggerConfig: wire.TriggerConfig{
			Lambda: t.Function, Command: t.Command, BatchSize: t.BatchSize, Window: t.BatchWindow.Seconds(),
			Concurrency: t.Concurrency, Timeout: t.Timeout.Seconds(), MaxHops: t.MaxHops, Mode: t.Mode, JobTimeout: t.JobTimeout.Seconds(),
			Result: t.Result,
		},
		Health: wire.TriggerHealth{
			LastSuccessAt: wire.Time(h.LastSuccess), LastErrorAt: wire.Time(h.LastFailure), LastError: h.LastError,
			Failures: h.Failures, RetryAt: wire.Time(h.RetryAt), Lag: h.Lag.Seconds(),
			Dropped: h.Drops.Messages, LastDropAt: wire.Time(h.Drops.Last), LastDropReason: c.visible().RedactText(h.Drops.Reason),
			Duplicates: h.Duplicates, DestinationError: h.DestinationError, DeadLetterQueueError: h.DeadLetterQueueError,
		},
	}
	if h.RunningJobs != nil {
		out.Health.Jobs = &wire.TriggerJobs{Running: *h.RunningJobs, Concurrency: t.Concurrency, JobTimeout: t.JobTimeout.Seconds()}
	}
	if t.Config.Topic != "" {
		out.Forward = &wire.Forward{Topic: c.visible().Redact(t.Config.Topic)}
	}
	if t.URL != "" {
		out.Webhook = &wire.Webhook{URL: c.redactWebhookURL(c.topic, t.URL)}
	}
	return out
}
