package result

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds out whether a result topic accepts results.

// unavailableRetryAfter is how long a worker should wait before it repeats an ack that the result topic has refused.
const unavailableRetryAfter = time.Second

// Blocked returns why a subscription should deliver nothing for the sake of its result topic, as a value of
// wire.SubscriptionStatus.ResultBlocked, or "". It uses the caches of topics and of their backlogs.
//
// Errors: the store's.
func (s *Service) Blocked(ctx context.Context, source *catalog.Map, sub *record.Subscription) (string, error) {
	if sub.ResultTopic == "" {
		return "", nil
	}
	err := s.check(ctx, source, sub)
	if quota.IsBacklogFull(err) {
		return wire.ResultTopicFull, nil
	}
	if reason := refusalOf(err); reason != "" {
		return reason, nil
	}
	return "", err
}

// Refused returns how many results for a subscription's result topic this process has lately refused for lack of space. Claims
// do not depend on it, because other jobs may have smaller results or none, and their ends free space.
//
// Errors: those of catalog.Service.OpenReference.
func (s *Service) Refused(ctx context.Context, source *catalog.Map, sub *record.Subscription) (uint64, error) {
	if sub.ResultTopic == "" {
		return 0, nil
	}
	target, err := s.Catalog.OpenReference(ctx, source, sub, record.RoleResult)
	if err != nil {
		return 0, err
	}
	return s.Refusals.count(target.ID()), nil
}

// Check is Blocked for a claim of a subscription that has a result topic.
//
// Errors: one that quota.IsBacklogFull recognizes; CodeResultTopicUnavailable; the store's.
func (s *Service) Check(ctx context.Context, source *catalog.Map, sub *record.Subscription) error {
	return asUnavailable(s.check(ctx, source, sub))
}

func (s *Service) check(ctx context.Context, source *catalog.Map, sub *record.Subscription) error {
	target, err := s.openWritable(ctx, source, sub)
	if err != nil {
		return err
	}
	return s.Quota.Check(ctx, target)
}

func (s *Service) openWritable(ctx context.Context, source *catalog.Map, sub *record.Subscription) (*catalog.Map, error) {
	target, err := s.Catalog.OpenReference(ctx, source, sub, record.RoleResult)
	if err != nil {
		return nil, err
	}
	err = target.CheckWriter("store result", "")
	return target, err
}

// open returns a subscription's result topic if it accepts results.
//
// Errors: CodeNoResultTopic; CodeResultTopicUnavailable; the store's.
func (s *Service) open(ctx context.Context, source *catalog.Map, sub *record.Subscription) (*catalog.Map, error) {
	if sub.ResultTopic == "" {
		return nil, &queue.Error{
			Op: "store result", Subject: sub.Name, Kind: queue.KindConflict, Code: queue.CodeNoResultTopic,
			Message: "the subscription has no result_topic, so the job was not acknowledged; set one, or send no result",
		}
	}
	target, err := s.openWritable(ctx, source, sub)
	return target, asUnavailable(err)
}

// refusalOf returns the state of the result topic that has caused err, or "" if there is none.
func refusalOf(err error) string {
	switch code := queue.CodeOf(err); {
	case err == nil:
	case catalog.IsSuspended(err):
		return wire.DeadLetterSuspended
	case code == queue.CodeTopicNotFound:
		return wire.DeadLetterDeleted
	case code == queue.CodeTopicSealed:
		return wire.DeadLetterSealed
	case code == queue.CodeFenced:
		return wire.DeadLetterFenced
	}
	return ""
}

// asUnavailable replaces an error that says why the result topic accepts no messages now. A worker must not take it for an
// error of the job's own topic.
func asUnavailable(err error) error {
	if reason := refusalOf(err); reason != "" {
		return errUnavailable("the result topic is " + reason)
	}
	if queue.Is(err, queue.KindFull) {
		return errUnavailable("the storage is too full for the result")
	}
	return err
}

func errUnavailable(message string) error {
	return &queue.Error{
		Op: "store result", Kind: queue.KindUnavailable, Code: queue.CodeResultTopicUnavailable, RetryAfter: unavailableRetryAfter,
		Message: message + "; keep the claim, and try again",
	}
}
