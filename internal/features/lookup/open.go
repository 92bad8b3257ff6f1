package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file opens the topics and the subscription of a query.

// openSignals returns the topic whose signals wake a wait: the result topic, if there is one.
func (q *query) openSignals(ctx context.Context) (_ *catalog.Map, err error) {
	if q.req.ResultTopic != "" {
		q.results, err = q.Catalog.Open(ctx, q.req.ResultTopic)
		return q.results, err
	}
	if q.sub == nil {
		if err := q.open(ctx); err != nil {
			return nil, err
		}
	}
	if q.sub.ResultTopic != "" {
		if results, err := q.Catalog.OpenReference(ctx, q.topic, q.sub, record.RoleResult); err == nil {
			return results, nil
		}
	}
	return q.topic, nil // a status does not depend on the result topic
}

// open reads the job's topic and subscription, and checks that they permit the lookup.
func (q *query) open(ctx context.Context) error {
	if q.req.ResultTopic != "" {
		return q.openThroughResults(ctx)
	}
	err := q.reloadSubscription(ctx)
	if queue.CodeOf(err) == queue.CodeSubscriptionNotFound || err == nil && !q.sub.JobQueue {
		return &queue.Error{
			Op: "look up job", Subject: q.req.Topic, Kind: queue.KindConflict, Code: queue.CodeNotJobQueue, Message: "the topic is not a job queue",
		}
	}
	return err
}

// reloadSubscription bypasses the cache, because a seek makes finished jobs pending again. A query stays with the topic that it has
// first opened, whatever becomes of its name.
func (q *query) reloadSubscription(ctx context.Context) error {
	m, sub, err := q.Views.ReloadSubscription(ctx, q.req.Topic, q.req.Subscription)
	if q.topic != nil && (queue.Is(err, queue.KindNotFound) || err == nil && m.ID() != q.topic.ID()) {
		if m, err = q.Catalog.OpenIDFor(ctx, q.topic, q.req.Subscription); err != nil {
			return err
		}
		sub = m.Subscriptions[q.req.Subscription]
		if sub == nil {
			return logview.MissingSubscription(m, q.req.Subscription)
		}
	}
	if err == nil {
		q.topic, q.sub = m, sub
	}
	return err
}

// openThroughResults is open for a caller that may have a right only on the result topic.
func (q *query) openThroughResults(ctx context.Context) error {
	if err := q.reloadSubscription(ctx); err != nil {
		return hideSubscription(err)
	}
	if q.sub.ResultLookup == 0 {
		return errDisabled()
	}
	bound, err := q.Catalog.OpenReference(ctx, q.topic, q.sub, record.RoleResult)
	if err != nil {
		return hideSubscription(err)
	}
	if bound.ID() == q.results.ID() {
		return nil
	}
	// One of the cached maps may be from before a rename, or before the topic was created again.
	if q.results, err = q.Catalog.Reload(ctx, q.req.ResultTopic); err != nil {
		return err
	}
	if bound, err = q.Catalog.ReloadReference(ctx, q.sub, record.RoleResult); err != nil {
		return hideSubscription(err)
	}
	if bound.ID() != q.results.ID() || !q.sub.ResultBinding.Scope.Connects(q.topic.Name, bound.Name) {
		return errDisabled()
	}
	return nil
}

// hideSubscription replaces an error that would describe a topic or subscription on which the caller may have no right.
func hideSubscription(err error) error {
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return errDisabled()
	}
	if queue.Retryable(err) { // its subject may be a key with the topic's ID
		return &queue.Error{Op: "look up result", Kind: queue.KindOf(err), Message: "the subscription could not be read; try again"}
	}
	return err
}

func errDisabled() error {
	return &queue.Error{
		Op: "look up result", Kind: queue.KindConflict, Code: queue.CodeResultLookupDisabled,
		Message: "the subscription does not exist, has no result_lookup, or does not send its results to this topic",
	}
}
