package topics

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// purgeHold is for how long nothing is promoted if a purge stops before its transaction.
const purgeHold = 30 * time.Second

// Pause sets whether the claims of all subscriptions of a topic get nothing. When it returns, all claims that begin know.
//
// Errors: NotFound with CodeTopicNotFound; the store's.
func (s *Service) Pause(ctx context.Context, name string, paused bool) (Status, error) {
	var m *Map
	err := s.commit(ctx, "pause topic", name, func() (_ []meta.Op, err error) {
		if m, err = s.Reload(ctx, name); err != nil || m.Topic.Paused == paused {
			return nil, err
		}
		topic := m.Topic.Revised(s.clock.Millis())
		topic.Paused = paused
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	})
	if err == nil {
		err = s.publish(ctx, m)
	}
	if err != nil {
		return Status{}, err
	}
	for _, sub := range m.Triggered() {
		s.changed(m, sub)
	}
	return s.statusAfter(ctx, name, m.ID())
}

// PauseSubscription is Pause for one subscription. Neither undoes the other. Errors: as UpdateSubscription.
func (s *Service) PauseSubscription(ctx context.Context, topic, name string, paused bool) (*record.Subscription, error) {
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	sub := m.Subscriptions[name]
	if sub != nil && sub.Paused == paused {
		sub, err = s.shown(ctx, m, sub)
	} else {
		sub, err = s.changeSubscription(ctx, subscriptionCall{"pause subscription", topic, name}, func(sub *record.Subscription) error {
			sub.Paused = paused
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	defer s.changed(m, sub)
	return sub, s.publish(ctx, m)
}

// SkipAll is Seek to the end. When it returns, no process begins to claim an earlier message.
func (s *Service) SkipAll(ctx context.Context, m *Map, subscription string) error {
	return s.SkipAllAndEdit(ctx, m, subscription, nil)
}

// SkipAllAndEdit is SkipAll with a change of the subscription's config in the same write. edit may be nil, and may be called more
// than once. Its result is not validated, so it is for what the SQS API keeps there.
func (s *Service) SkipAllAndEdit(ctx context.Context, m *Map, subscription string, edit func(*SubscriptionConfig) error) error {
	if _, err := s.seek(ctx, m.Name, subscription, Start{Kind: StartLatest}, edit); err != nil {
		return err
	}
	return s.publish(ctx, m)
}

// BeginPurge reports whether delayed messages wait in a topic. If so it stops their promotion and outlasts a MapLease: a process
// with an older map would append them after the purge. Callers use delay.Service.Purge.
func (s *Service) BeginPurge(ctx context.Context, name string) (m *Map, waiting bool, err error) {
	const op = "purge topic"
	err = s.commit(ctx, op, name, func() (_ []meta.Op, err error) {
		if m, err = s.own(ctx, op, name); err != nil || !m.Topic.EverDelayed() {
			return nil, err
		}
		if waiting, err = s.delayedWait(ctx, m.Topic); err != nil || !waiting {
			return nil, err
		}
		topic := *m.Topic
		topic.PurgingUntil = s.clock.Millis().Add(purgeHold)
		return []meta.Op{s.putAt(&topic, m.Version)}, nil
	})
	if err == nil && waiting {
		err = sleep(ctx, name, leaseWait)
	}
	return m, waiting, err
}

// CommitPurge takes the results of BeginPurge. It truncates the topic at its end and drops the messages that wait, in one transaction,
// and returns how many were stored.
func (s *Service) CommitPurge(ctx context.Context, begun *Map, waiting bool) (stored uint64, err error) {
	const op = "purge topic"
	err = s.commit(ctx, op, begun.Name, func() (ops []meta.Op, _ error) {
		m, err := s.own(ctx, op, begun.Name)
		if err != nil {
			return nil, err
		}
		if m.ID() != begun.ID() {
			return nil, notFound(op, begun.Name, nil)
		}
		ops, stored, err = s.planTruncation(ctx, m, Start{Kind: StartLatest}, waiting)
		return ops, err
	})
	if err != nil {
		return 0, err
	}
	return stored, s.publish(ctx, begun)
}

// publish makes a change of a topic known: in this process at once, in others by outlasting their maps.
func (s *Service) publish(ctx context.Context, m *Map) error {
	if s.cache.drop(m.Name); s.signal != nil {
		s.signal(m.ID())
	}
	if !s.shared {
		return nil
	}
	return queue.Unsure(sleep(ctx, m.Name, s.cache.ttl), true)
}

func sleep(ctx context.Context, name string, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return gone(ctx, name)
	}
}

// DeleteEmpty is Delete for a topic that has no stored and no delayed message; otherwise the error is Conflict with
// CodeTopicNotEmpty. Messages that are produced during the call may be deleted with it.
func (s *Service) DeleteEmpty(ctx context.Context, name string) error {
	return s.deleteIf(ctx, name, func(t *record.Topic) error {
		what, err := s.content(ctx, name, t)
		if err != nil || what == "" {
			return err
		}
		return &queue.Error{
			Op: "delete topic", Subject: name, Kind: queue.KindConflict, Code: queue.CodeTopicNotEmpty, Message: "the topic has " + what,
		}
	})
}

// content names something that a topic has; empty if there is nothing. The index comes first, as messages move from there
// to the heads.
func (s *Service) content(ctx context.Context, name string, t *record.Topic) (string, error) {
	if t.EverDelayed() {
		if waiting, err := s.delayedWait(ctx, t); err != nil || waiting {
			return "delayed messages", err
		}
	}
	m, err := s.loadID(ctx, name, t.ID)
	if err != nil {
		return "", err
	}
	m, sum, _, err := s.withSums(ctx, m)
	if err != nil {
		return "", err
	}
	heads, err := s.Heads(ctx, m, m.Segments)
	if err != nil || sum.Messages > 0 || slices.ContainsFunc(heads, func(h *record.Head) bool { return h.Next > h.Start }) {
		return "stored messages, consumed or not", err
	}
	return "", nil
}
