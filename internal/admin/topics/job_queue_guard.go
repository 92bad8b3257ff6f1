package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file keeps a job queue whole when its topics and its subscription are changed through their own routes.

// checkMarkUnchanged rejects a patch that moves a topic into or out of a job queue.
func checkMarkUnchanged(old, patched *record.Topic) error {
	if old.JobQueueMark() == patched.JobQueueMark() {
		return nil
	}
	return queue.Invalid("attributes", nil, "those that tie a topic to a job queue cannot be changed")
}

// adoptWorkers sets JobQueue on a new subscription that replaces the deleted one of a job queue. It must then have a job queue's settings.
func adoptWorkers(m *catalog.Map, sub *record.Subscription) error {
	mark := m.Topic.JobQueueMark()
	sub.JobQueue = sub.Name == wire.JobQueueSubscription && mark.Part == record.PartJobs && !mark.Older
	if !sub.JobQueue {
		return nil
	}
	return checkWorkers(&sub.SubscriptionConfig)
}

// checkWorkers is checkWorkersRequest for a complete config.
func checkWorkers(c *SubscriptionConfig) error {
	return checkWorkersRequest(&wire.SubscriptionConfig{
		ResultTopic: &c.ResultTopic, DeadLetterTopic: &c.DeadLetterTopic, CompletionTopic: &c.CompletionTopic,
		MaxDeliveries: &c.MaxDeliveries, ResultLookup: new(c.ResultLookup.Seconds()), Filter: &c.Filter,
	})
}

// followWorkers checks that an update of a job queue's subscription keeps its result topic, in which clients look for their results.
// It returns the ops that make that topic keep results for a new result_lookup time.
func (s *Service) followWorkers(ctx context.Context, m *catalog.Map, old, next *record.Subscription) ([]meta.Op, error) {
	replaced := old.Reference(record.RoleResult).ID != next.Reference(record.RoleResult).ID
	if !old.JobQueue || !replaced && old.ResultLookup == next.ResultLookup {
		return nil, nil
	}
	results, err := s.catalog.ReloadReference(ctx, old, record.RoleResult)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, nil
	case err != nil:
		return nil, err
	case replaced && results.ID() != next.Reference(record.RoleResult).ID:
		return nil, queue.Invalid("result_topic", nil, "cannot be changed in a job queue, unless that topic has been deleted")
	}
	limits := results.Topic.Config.Retention
	isOwn := m.Topic.JobQueueMark().Owns(results.Topic.JobQueueMark())
	if !isOwn || limits.Consumed != old.ResultLookup || limits.Consumed == next.ResultLookup { // an operator's retention stays
		return nil, nil
	}
	return s.setConsumed(results, next.ResultLookup), nil
}

// setConsumed returns the ops that change a topic's retention.consumed, which must stay below its age.
func (s *Service) setConsumed(m *catalog.Map, consumed time.Duration) []meta.Op {
	topic := m.Topic.Revised(s.clock.Millis())
	limits := &topic.Config.Retention
	limits.Consumed = consumed
	if limits.Age > 0 && consumed >= limits.Age {
		limits.Consumed = 0
	}
	return []meta.Op{s.putAt(topic, m.Version), s.retentionWork(m.ID(), s.clock.Millis())}
}

// withdrawCancelRequests takes back the cancels that are not confirmed, before finished jobs can be claimed again. A cancel that came too
// late and then crashed has left its request, which the claim would confirm. A cancel that is still running notices, and starts over.
func (s *Service) withdrawCancelRequests(ctx context.Context, sub *record.Subscription) error {
	all := meta.Range{PK: record.CancelMarksPK(record.ResultIndexOwner(sub)), IncludeDamaged: true}
	for item, err := range meta.Items(ctx, s.meta, all) {
		if err != nil {
			return err
		}
		if marks, ok := item.Record.(*record.CancelMarks); !ok || marks.Requested == marks.Confirmed {
			continue
		}
		_, err := meta.Update(ctx, s.meta, s.ids, item.Record.Key(), func(old *record.CancelMarks) (*record.CancelMarks, error) {
			next := *old
			next.Requested = next.Confirmed
			return &next, nil
		})
		if err != nil && !queue.Is(err, queue.KindNotFound) { // retention may have freed the block
			return err
		}
	}
	return nil
}
