package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Pause pauses or resumes all subscriptions of a topic; while paused, their claims return nothing. Every claim that
// begins after Pause has returned sees the change.
//
// Errors: NotFound with CodeTopicNotFound; store errors.
func (s *Service) Pause(ctx context.Context, name string, paused bool) (Status, error) {
	var m *catalog.Map
	err := s.commit(ctx, name, func() (_ []meta.Op, err error) {
		if m, err = s.catalog.Reload(ctx, name); err != nil || m.Topic.Paused == paused {
			return nil, err
		}
		topic := m.Topic.Revised(s.clock.Millis())
		topic.Paused = paused
		if !paused {
			topic.NoteResumed()
		}
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	})
	if err == nil {
		err = s.propagate(ctx, m)
	}
	if err != nil {
		return Status{}, err
	}
	s.changed(m, m.Triggered()...)
	return s.statusAfter(ctx, name, m.ID())
}

// PauseSubscription is like Pause for one subscription. The two flags are independent. Errors are as for
// UpdateSubscription.
func (s *Service) PauseSubscription(ctx context.Context, topic, name string, paused bool) (*record.Subscription, error) {
	m, err := s.catalog.ReloadFor(ctx, topic, name)
	if err != nil {
		return nil, err
	}
	sub := m.Subscriptions[name]
	if sub != nil && sub.Paused == paused {
		sub, err = s.withCurrentNames(ctx, m, sub)
	} else {
		call := subscriptionCall{op: "pause subscription", topic: topic, name: name}
		sub, err = s.changeSubscription(ctx, call, func(sub *record.Subscription) error {
			sub.Paused = paused
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	defer s.changed(m, sub)
	return sub, s.propagate(ctx, m)
}

// SkipAll seeks a subscription to the end. Once it has returned, no process starts to claim an earlier message.
func (s *Service) SkipAll(ctx context.Context, m *catalog.Map, subscription string) error {
	return s.SkipAllAndEdit(ctx, m, subscription, nil)
}

// SkipAllAndEdit is like SkipAll, and edits the subscription's config in the same write. edit may be nil and may be
// called more than once. Its result is not validated, so it is meant only for the state that the SQS API keeps there.
func (s *Service) SkipAllAndEdit(ctx context.Context, m *catalog.Map, subscription string, edit func(*SubscriptionConfig) error) error {
	editConfig := func(sub *record.Subscription) error { return runHook(edit, &sub.SubscriptionConfig) }
	if _, err := s.seek(ctx, m.Name, subscription, Start{Kind: StartLatest}, sameRound, editConfig); err != nil {
		return err
	}
	return s.propagate(ctx, m)
}
