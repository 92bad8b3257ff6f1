package catalog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DeadLetterTopic opens the dead-letter topic of a subscription of source. That is the topic to which the subscription
// was bound, even if it has been renamed. If that topic is gone, it is the one that now has the name under which it
// was deleted. The result may come from the cache.
//
// Errors are as for Open. It also returns NotFound while the setting is suspended (see IsSuspended).
func (s *Service) DeadLetterTopic(ctx context.Context, source *Map, sub *record.Subscription) (*Map, error) {
	dead, err := s.DeadLetterTopicUnscoped(ctx, sub)
	if err == nil && !sub.DeadLetterScope.Connects(source.Name, dead.Name) {
		return nil, suspended("dead-letter setting", sub.Name)
	}
	return dead, hideTarget(ctx, sub.DeadLetterTopic, err)
}

// DeadLetterTopicUnscoped is like DeadLetterTopic, but ignores all scopes: it also opens the topic of a suspended setting, and its
// errors may contain names that the caller must not see.
func (s *Service) DeadLetterTopicUnscoped(ctx context.Context, sub *record.Subscription) (*Map, error) {
	key := "dead letters of " + string(sub.ID) + string(sub.DeadLetterID) // cannot collide: names contain no spaces
	if m := s.cache.get(key); m != nil {
		return m, nil
	}
	named, openErr := s.Open(ctx, sub.DeadLetterTopic)
	if openErr == nil && isBoundTopic(named, sub) || openErr != nil && !queue.Is(openErr, queue.KindNotFound) {
		return named, openErr
	}
	return s.cache.loadShared(ctx, key, func(ctx context.Context, _ string) (*Map, error) {
		m, err := s.loadBoundTopic(ctx, sub)
		if !queue.Is(err, queue.KindNotFound) {
			return m, err
		}
		if openErr == nil && named.ID() == sub.Topic { // the source topic has taken the name: messages would loop
			return nil, err
		}
		return named, openErr
	})
}

// isBoundTopic reports whether m is certainly the dead-letter topic to which the subscription was bound.
func isBoundTopic(m *Map, sub *record.Subscription) bool {
	if sub.DeadLetterID != "" {
		return m.ID() == sub.DeadLetterID
	}
	return m.Via == "" && m.Topic.Name == "" && m.Topic.Created <= sub.Modified
}

// loadBoundTopic reads the dead-letter topic to which a subscription was bound. A subscription that lacks the topic's
// ID predates all renames, so it refers to the oldest topic that was created under the stored name.
func (s *Service) loadBoundTopic(ctx context.Context, sub *record.Subscription) (*Map, error) {
	if sub.DeadLetterID != "" {
		return s.OpenID(ctx, sub.DeadLetterTopic, sub.DeadLetterID)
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
		return nil, NotFoundError("open topic", sub.DeadLetterTopic, nil)
	}
	if oldest.First != "" {
		// Store the ID to avoid this scan in the future. If the write fails, the next caller scans again.
		_, _ = meta.Update(ctx, s.meta, s.ids, sub.Key(), func(old *record.Subscription) (*record.Subscription, error) {
			if old.DeadLetterID != "" || old.DeadLetterTopic != sub.DeadLetterTopic {
				return old, nil
			}
			next := *old
			next.DeadLetterID = oldest.Topic
			return &next, nil
		})
	}
	return s.OpenID(ctx, oldest.Name, oldest.Topic)
}
