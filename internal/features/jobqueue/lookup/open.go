package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file opens the topics and the subscription of a request.

// request has what the lookups of one request share.
type request struct {
	*Service
	req Request
	// results is nil unless the request names it.
	results, topic *catalog.Map
	sub            *record.Subscription
	// resultReader and resultRefs, which has the first offsets of refs, last until the next open.
	resultReader *logread.Getter
	resultRefs   map[record.IndexedRef]queue.Offset
}

// subscriptionReader reads a subscription from the cache or past it. A lookup must usually bypass the cache, because a seek makes
// finished jobs pending again.
type subscriptionReader func(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error)

// open reads the jobs' topic and subscription, and checks that they permit the lookup.
func (r *request) open(ctx context.Context, read subscriptionReader) error {
	if r.req.ResultTopic != "" {
		if err := r.openThroughResults(ctx, read); err != nil {
			return err
		}
		r.resultReader, r.resultRefs = r.LogRead.NewGetter(r.results, r.req.BodyBytes), make(map[record.IndexedRef]queue.Offset)
		return nil
	}
	err := r.readSubscription(ctx, read)
	if queue.CodeOf(err) == queue.CodeSubscriptionNotFound || err == nil && !r.sub.JobQueue {
		return &queue.Error{
			Op: "look up job", Subject: r.req.Topic, Kind: queue.KindConflict, Code: queue.CodeNotJobQueue, Message: "the topic is not a job queue",
		}
	}
	return err
}

// readSubscription stays with the topic that the request has first opened, whatever becomes of its name.
func (r *request) readSubscription(ctx context.Context, read subscriptionReader) error {
	m, sub, err := read(ctx, r.req.Topic, r.req.Subscription)
	if r.topic != nil && (queue.Is(err, queue.KindNotFound) || err == nil && m.ID() != r.topic.ID()) {
		if m, err = r.Catalog.OpenIDFor(ctx, r.topic, r.req.Subscription); err != nil {
			return err
		}
		sub = m.Subscriptions[r.req.Subscription]
		if sub == nil {
			return logview.MissingSubscription(m, r.req.Subscription)
		}
	}
	if err == nil {
		r.topic, r.sub = m, sub
	}
	return err
}

// openThroughResults is open for a caller that may have a right only on the result topic.
func (r *request) openThroughResults(ctx context.Context, read subscriptionReader) (err error) {
	if r.results, err = r.Catalog.Open(ctx, r.req.ResultTopic); err != nil {
		return err
	}
	if err := r.readSubscription(ctx, read); err != nil {
		return hideSubscription(err)
	}
	if r.sub.ResultLookup == 0 {
		return errDisabled()
	}
	bound, err := r.Catalog.OpenReference(ctx, r.topic, r.sub, record.RoleResult)
	if err != nil {
		return hideSubscription(err)
	}
	if bound.ID() == r.results.ID() {
		return nil
	}
	// One of the cached maps may be from before a rename, or before the topic was created again.
	if r.results, err = r.Catalog.Reload(ctx, r.req.ResultTopic); err != nil {
		return err
	}
	if bound, err = r.Catalog.ReloadReference(ctx, r.sub, record.RoleResult); err != nil {
		return hideSubscription(err)
	}
	if bound.ID() != r.results.ID() || !r.sub.ResultBinding.Scope.Connects(r.topic.Name, bound.Name) {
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
