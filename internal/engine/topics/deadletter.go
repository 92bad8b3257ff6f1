package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DeadLetterTopic opens the dead-letter topic of a subscription of source: the one that it was given, whatever that is called now,
// or if that is gone the one that has the name. It may answer from the cache.
//
// Errors as Open; NotFound also while the setting is suspended (IsSuspended).
func (s *Service) DeadLetterTopic(ctx context.Context, source *Map, sub *record.Subscription) (*Map, error) {
	dead, err := s.openDeadLetterTopic(ctx, sub)
	if err == nil && !sub.DeadLetterScope.Covers(source.Name, dead.Name) {
		return nil, suspended("dead-letter setting", sub.Name)
	}
	return dead, hideTarget(ctx, sub.DeadLetterTopic, err)
}

func (s *Service) openDeadLetterTopic(ctx context.Context, sub *record.Subscription) (*Map, error) {
	key := "dead letters of " + string(sub.ID) + string(sub.DeadLetterID) // no name has a space
	if m := s.cache.get(key); m != nil {
		return m, nil
	}
	named, missing := s.Open(ctx, sub.DeadLetterTopic)
	if missing == nil && isGiven(named, sub) || missing != nil && !queue.Is(missing, queue.KindNotFound) {
		return named, missing
	}
	return s.cache.join(ctx, key, func(ctx context.Context, _ string) (*Map, error) {
		m, err := s.given(ctx, sub)
		if !queue.Is(err, queue.KindNotFound) {
			return m, err
		}
		if missing == nil && named.ID() == sub.Topic { // its own topic has taken the name: messages would go round
			return nil, err
		}
		return named, missing
	})
}

// isGiven reports whether a topic is known to be the one that a subscription was given for its dead letters.
func isGiven(m *Map, sub *record.Subscription) bool {
	if sub.DeadLetterID != "" {
		return m.ID() == sub.DeadLetterID
	}
	return m.Via == "" && m.Topic.Name == "" && m.Topic.Created <= sub.Modified
}

// given reads that topic. A subscription without its id is older than every rename, and so means the oldest topic that was
// created under the name.
func (s *Service) given(ctx context.Context, sub *record.Subscription) (*Map, error) {
	if sub.DeadLetterID != "" {
		return s.loadID(ctx, sub.DeadLetterTopic, sub.DeadLetterID)
	}
	var oldest *record.Name
	for n, err := range meta.Records[*record.Name](ctx, s.meta, meta.Range{PK: record.NamespacePK}) {
		if err != nil {
			return nil, err
		}
		first := n.First == sub.DeadLetterTopic || n.First == "" && n.Name == sub.DeadLetterTopic
		if first && !n.IsLink() && (oldest == nil || n.Created < oldest.Created) {
			oldest = n
		}
	}
	if oldest == nil {
		return nil, notFound("open topic", sub.DeadLetterTopic, nil)
	}
	if oldest.First != "" {
		// So that nobody has to search again; if it fails, the next one does.
		_, _ = swap(ctx, s, sub.Key(), func(old *record.Subscription) (*record.Subscription, error) {
			if old.DeadLetterID != "" || old.DeadLetterTopic != sub.DeadLetterTopic {
				return old, nil
			}
			next := *old
			next.DeadLetterID = oldest.Topic
			return &next, nil
		})
	}
	return s.loadID(ctx, oldest.Name, oldest.Topic)
}

// shown is a subscription with the name that its dead-letter topic has now.
func (s *Service) shown(ctx context.Context, m *Map, sub *record.Subscription) (*record.Subscription, error) {
	if sub.DeadLetterTopic == "" {
		return sub, nil
	}
	dead, err := s.DeadLetterTopic(ctx, m, sub)
	if queue.Is(err, queue.KindNotFound) {
		return sub, nil
	}
	if err != nil {
		return nil, err
	}
	now := *sub
	now.DeadLetterTopic, now.DeadLetterID = dead.Name, dead.ID()
	return &now, nil
}

// bindDeadLetterTopic gives a subscription the id of the dead-letter topic that it names; a link stands for its topic. It
// rejects one that does not exist, is sealed or is the subscription's own. The result is nil if the subscription names none.
func (s *Service) bindDeadLetterTopic(ctx context.Context, sub *record.Subscription) (*Map, error) {
	if sub.DeadLetterID = ""; sub.DeadLetterTopic == "" {
		return nil, nil
	}
	dead, err := s.Reload(ctx, sub.DeadLetterTopic)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, queue.Invalid("dead_letter_topic", nil, "there is no topic %q; create it first", sub.DeadLetterTopic)
	case err != nil:
		return nil, err
	case dead.ID() == sub.Topic:
		return nil, queue.Invalid("dead_letter_topic", nil, "must not be the subscription's own topic")
	case dead.Topic.State == record.TopicSealed:
		return nil, queue.Invalid("dead_letter_topic", nil, "the topic %q is sealed, and takes no messages", ScopeOf(ctx).Redact(dead.Name))
	}
	sub.DeadLetterTopic, sub.DeadLetterID = dead.Name, dead.ID()
	return dead, nil
}

// setDeadLetterTopic binds the dead-letter topic of a subscription of source that is about to be stored, and notes the caller's scope.
func (s *Service) setDeadLetterTopic(ctx context.Context, source *Map, sub *record.Subscription) error {
	scope, before := ScopeOf(ctx), sub.DeadLetterID
	dead, err := s.bindDeadLetterTopic(ctx, sub)
	switch {
	case err != nil:
		return err
	case dead == nil:
		sub.DeadLetterScope = ""
		return nil
	case dead.ID() == before && !scope.TakesOver(sub.DeadLetterScope, source.Name, dead.Name):
		return nil
	}
	sub.DeadLetterScope = scope
	return CheckScope(ctx, "a dead-letter setting", source, dead)
}
