package topics

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DeadLetterBlock is the reason why a dead-letter topic accepts no messages. It is empty if the topic accepts them.
type DeadLetterBlock string

// The reasons.
const (
	DeadLetterSealed  DeadLetterBlock = "sealed"
	DeadLetterFenced  DeadLetterBlock = "fenced"
	DeadLetterDeleted DeadLetterBlock = "deleted"
	// DeadLetterSuspended is as in IsSuspended.
	DeadLetterSuspended DeadLetterBlock = "suspended"
)

// DeadLetterBlock reports why a subscription cannot move messages to its dead-letter topic. Reading or changing a subscription
// caches that topic, so afterwards this makes no store call unless the topic was deleted. Errors as Open.
func (s *Service) DeadLetterBlock(ctx context.Context, topic string, sub *record.Subscription) (DeadLetterBlock, error) {
	if !sub.DeadLetters() {
		return "", nil
	}
	source, err := s.Open(ctx, topic)
	if err != nil {
		return "", err
	}
	switch dead, err := s.DeadLetterTopic(ctx, source, sub); {
	case IsSuspended(err):
		return DeadLetterSuspended, nil
	case queue.Is(err, queue.KindNotFound):
		return DeadLetterDeleted, nil
	case err != nil:
		return "", err
	case dead.Topic.State == record.TopicSealed:
		return DeadLetterSealed, nil
	case dead.Topic.Fenced():
		return DeadLetterFenced, nil
	}
	return "", nil
}

// DeadLetterSource is a subscription that sends its dead letters to a given topic.
type DeadLetterSource struct{ Topic, Subscription string }

// DeadLetterSources finds the subscriptions of the candidate topics that use a topic as their dead-letter topic. There is no
// index from a topic to its sources, so this costs one query for each candidate. Errors as Open.
func (s *Service) DeadLetterSources(ctx context.Context, topic string, candidates []*record.Name) ([]DeadLetterSource, error) {
	target, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	found := make([][]DeadLetterSource, len(candidates))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for i, candidate := range candidates {
		if !candidate.IsLink() && candidate.Topic != target.ID() {
			g.Go(func() (err error) {
				found[i], err = s.sourcesIn(ctx, candidate, target.ID())
				return err
			})
		}
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(found...), nil
}

func (s *Service) sourcesIn(ctx context.Context, topic *record.Name, target queue.TopicID) (sources []DeadLetterSource, _ error) {
	subscriptions := meta.Range{PK: record.TopicPK(topic.Topic), From: record.SubscriptionPrefix, To: record.SubscriptionRangeEnd}
	for sub, err := range meta.Records[*record.Subscription](ctx, s.meta, subscriptions) {
		if err != nil {
			return nil, err
		}
		if !sub.DeadLetters() {
			continue
		}
		// The stored ID is not enough: a topic can inherit the role by taking the name of one that was deleted.
		switch dead, err := s.openDeadLetterTopic(ctx, sub); {
		case queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, err
		case dead.ID() == target: // also if the setting is suspended
			sources = append(sources, DeadLetterSource{topic.Name, sub.Name})
		}
	}
	return sources, nil
}

// Aliases returns a topic's own name and the names of its links. It bypasses the cache, which may lack a new link. Errors as Open.
func (s *Service) Aliases(ctx context.Context, topic string) ([]string, error) {
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	return append([]string{m.Name}, m.Topic.Links...), nil
}
