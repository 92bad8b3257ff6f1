package jobqueue

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// errSettingsChanged means that another request has changed a setting since it was compared.
var errSettingsChanged = errors.New("the settings were changed by another request")

// repeatWindow is how long a client may repeat a request that has failed.
const repeatWindow = 15 * time.Minute

// applyNamed stores the pending settings of a queue that was compared with the request. It returns the queue with those that it keeps.
func (s *Service) applyNamed(ctx context.Context, name string, q Queue, request wire.JobQueueConfig) (Queue, error) {
	isFirst := true
	err := meta.Retry(ctx, s.IDs, name, maxAttempts, func() (err error) {
		if !isFirst {
			if q, err = s.Open(ctx, name, request); err != nil {
				return err
			}
		}
		isFirst = false
		q.named.jobs, err = applyPending(q.named.jobs, func(pending []namedSetting) error { return s.applyToJobs(ctx, name, pending) })
		if err == nil {
			err = s.completeRateLimit(ctx, q, request.Subscription)
		}
		if err == nil {
			q.named.workers, err = applyPending(q.named.workers, func(pending []namedSetting) error { return s.applyToWorkers(ctx, name, pending) })
		}
		if errors.Is(err, errSettingsChanged) {
			return meta.ErrStale
		}
		return err
	})
	return q, err
}

// applyPending calls apply with the pending settings, if there are any, and returns those that are still not in force. A tenant's
// bound and a full disk do not keep an application from starting: its workers may be what frees that disk.
func applyPending(named []namedSetting, apply func(pending []namedSetting) error) ([]namedSetting, error) {
	pending := slices.DeleteFunc(slices.Clone(named), func(n namedSetting) bool { return !n.isPending() })
	if len(pending) == 0 {
		return named, nil
	}
	err := apply(pending)
	if e, ok := errors.AsType[*queue.Error](err); ok && (e.Kind == queue.KindDenied || e.Kind == queue.KindFull) {
		reason := "the storage is full"
		if e.Kind == queue.KindDenied {
			reason = e.Message
		}
		keep(named, reason)
		err = nil
	}
	return slices.DeleteFunc(named, namedSetting.isPending), err
}

// setPending gives the API fields of a table the values that are to be applied.
func setPending(table []topics.Setting, pending []namedSetting) error {
	for _, s := range table {
		if i := slices.IndexFunc(pending, func(n namedSetting) bool { return n.want.Name == s.Name && n.verdict == toApply }); i >= 0 {
			if err := s.Field.SetJSON(pending[i].want.Field.StoredJSON()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Service) applyToJobs(ctx context.Context, name string, pending []namedSetting) error {
	var patch wire.TopicPatch
	if err := setPending(topics.TopicSettings(new(topics.Config), &patch), pending); err != nil {
		return err
	}
	_, err := s.Topics.Update(withNamed(ctx, pending), name, patch)
	return err
}

func (s *Service) applyToWorkers(ctx context.Context, name string, pending []namedSetting) error {
	var patch wire.SubscriptionConfig
	if err := setPending(topics.SubscriptionSettings(new(topics.SubscriptionConfig), &patch), pending); err != nil {
		return err
	}
	_, err := s.Topics.UpdateSubscription(withNamed(ctx, pending), name, wire.JobQueueSubscription, patch)
	return err
}

// completeRateLimit repeats ApplyRateLimits if the named limit per key has only just come into force. The request that stored it may
// have failed in that step, and its repetition finds nothing pending.
func (s *Service) completeRateLimit(ctx context.Context, q Queue, request wire.SubscriptionConfig) error {
	if q.Workers == nil || request.RateLimitPerKey == nil {
		return nil
	}
	table := workersSettings(&q.Workers.SubscriptionConfig, request)
	limit := table[slices.IndexFunc(table, func(s topics.Setting) bool { return s.Name == "rate_limit_per_key" })]
	changed := settingHistory(q.Topic.SettingHistory()).lastReplaced(func(v record.SettingValue) bool { return v.Setting == limit.Fingerprint().Setting })
	if s.Clock.Millis().Sub(changed) > repeatWindow || slices.ContainsFunc(q.named.workers, func(n namedSetting) bool { return n.want.Name == limit.Name }) {
		return nil
	}
	return s.Topics.ApplyRateLimits(ctx, q.Map, q.Workers, &request)
}
