package jobqueue

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// guard is the topics.Guard.
type guard struct{ s *Service }

// TopicChanged rejects a patch that moves a topic into or out of a job queue, and maintains the history of settings.
func (g guard) TopicChanged(ctx context.Context, old, next *record.Topic) error {
	switch mark := old.JobQueueMark(); {
	case mark != next.JobQueueMark():
		return queue.Invalid("attributes", nil, "those that tie a topic to a job queue cannot be changed")
	case mark.Part != record.PartJobs:
		return nil
	}
	return noteSettings(ctx, next, jobsSettings(&old.Config, wire.TopicPatch{}), jobsSettings(&next.Config, wire.TopicPatch{}), g.s.Clock.Millis())
}

// SubscriptionCreated sets JobQueue on a subscription that replaces the deleted one of a job queue. It must then have a job queue's settings.
func (g guard) SubscriptionCreated(m *catalog.Map, sub *record.Subscription) error {
	mark := m.Topic.JobQueueMark()
	sub.JobQueue = sub.Name == wire.JobQueueSubscription && mark.Part == record.PartJobs && !mark.Older
	if sub.JobQueue {
		sub.SetOutcomesSince(sub.Created)
	}
	return g.CheckConfig(sub, &sub.SubscriptionConfig)
}

// CheckConfig is checkWorkersRequest for a complete config.
func (guard) CheckConfig(sub *record.Subscription, c *topics.SubscriptionConfig) error {
	if !sub.JobQueue {
		return nil
	}
	return checkWorkersRequest(&wire.SubscriptionConfig{
		ResultTopic: &c.ResultTopic, DeadLetterTopic: &c.DeadLetterTopic, CompletionTopic: &c.CompletionTopic,
		MaxDeliveries: &c.MaxDeliveries, ResultLookup: new(c.ResultLookup.Seconds()), Filter: &c.Filter,
	})
}

func (g guard) SubscriptionChanged(ctx context.Context, m *catalog.Map, old, next *record.Subscription) ([]meta.Op, error) {
	beginsReplay := old.Seek == nil && next.Seek != nil && next.Seek.Rewinds
	if beginsReplay && next.JobQueue && m.Topic.Config.Attributes[record.BackfillCancelled] != "" { // its cancelled jobs have no marks
		return nil, &queue.Error{
			Op: "seek subscription", Subject: next.Name, Kind: queue.KindConflict, Code: queue.CodeConflict,
			Message: "the backfill was cancelled, and a seek would run its cancelled jobs; run them as a new backfill",
		}
	}
	if next.JobQueue && next.ResultLookup > old.ResultLookup {
		next.SetOutcomesSince(next.Modified)
	}
	if next.JobQueue {
		next.NoteMove(old)
	}
	if next.JobQueue && old.MaxLatency != 0 {
		fillMaxLatency(&next.SubscriptionConfig, m.Topic.JobQueueMark().Backfill)
	}
	followers, err := g.s.followWorkers(ctx, m, old, next)
	if err != nil {
		return nil, err
	}
	history, err := g.s.noteWorkersSettings(ctx, m, old, next)
	return append(followers, history...), err
}

// followWorkers checks that an update of a job queue's subscription keeps its result topic, in which clients look for their results.
// It returns the ops that make that topic keep results for a new result_lookup time.
func (s *Service) followWorkers(ctx context.Context, m *catalog.Map, old, next *record.Subscription) ([]meta.Op, error) {
	replaced := old.Reference(record.RoleResult).ID != next.Reference(record.RoleResult).ID
	if !old.JobQueue || !replaced && old.ResultLookup == next.ResultLookup {
		return nil, nil
	}
	results, err := s.Catalog.ReloadReference(ctx, old, record.RoleResult)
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
	topic := m.Topic.Revised(s.Clock.Millis())
	limits := &topic.Config.Retention
	limits.Consumed = consumed
	if limits.Age > 0 && consumed >= limits.Age {
		limits.Consumed = 0
	}
	return []meta.Op{meta.Put{Record: topic, If: meta.At(m.Version), Version: meta.NewVersion(s.IDs)}, s.Topics.RetentionWork(m.ID(), s.Clock.Millis())}
}

// BeforeRewind takes back the cancels that are not confirmed. A cancel that came too
// late and then crashed has left its request, which the claim would confirm. A cancel that is still running notices, and starts over.
func (g guard) BeforeRewind(ctx context.Context, sub *record.Subscription) error {
	if !sub.JobQueue {
		return nil
	}
	all := meta.Range{PK: record.CancelMarksPK(record.ResultIndexOwner(sub)), IncludeDamaged: true}
	for item, err := range meta.Items(ctx, g.s.Meta, all) {
		if err != nil {
			return err
		}
		if marks, ok := item.Record.(*record.CancelMarks); !ok || marks.Requested == marks.Confirmed {
			continue
		}
		_, err := meta.Update(ctx, g.s.Meta, g.s.IDs, item.Record.Key(), func(old *record.CancelMarks) (*record.CancelMarks, error) {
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
