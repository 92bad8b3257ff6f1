package topics

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MarkSealed ends a topic: after it has returned nil, no produce call succeeds. The heads close at once, or after the last delayed
// message. It is idempotent, and finishes a seal that was interrupted. On a topic that ever delayed it takes a little more than
// MapLease.
//
// deadLetter notes that the delayed messages go to dead-letter topics; while some wait, the latest call decides. Callers use
// delay.Service.Seal, which also moves them and wakes those who wait for messages.
//
// Errors: NotFound with CodeTopicNotFound; Invalid for a link, and as DeadLetterTargets; the store's.
func (s *Service) MarkSealed(ctx context.Context, name string, deadLetter bool) (Status, error) {
	const op = "seal topic"
	var m *Map
	err := s.commit(ctx, op, name, func() (_ []meta.Op, err error) {
		if m, err = s.own(ctx, op, name); err != nil {
			return nil, err
		}
		return s.planSeal(ctx, m, deadLetter)
	})
	if err != nil {
		return Status{}, err
	}
	if err := s.settleAfter(ctx, m); err != nil {
		return Status{}, err
	}
	return s.statusAfter(ctx, name, m.ID())
}

func (s *Service) planSeal(ctx context.Context, m *Map, deadLetter bool) ([]meta.Op, error) {
	if m.Topic.Closed() || m.Topic.State == record.TopicSealed && m.Topic.DeadLetterDelayed == deadLetter {
		return nil, nil
	}
	if deadLetter {
		if _, err := s.DeadLetterTargets(ctx, m); err != nil {
			return nil, err
		}
	}
	topic := m.Topic.Revised(s.clock.Millis())
	if topic.DeadLetterDelayed = deadLetter; topic.State == record.TopicSealed {
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	}
	if topic.State, topic.Pending = record.TopicSealed, record.StepSealHeads; topic.EverDelayed() {
		topic.Pending = record.StepBlockDelayed
	}
	// If the name is another topic's by now, the record of this one has changed, too.
	old, version, err := meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(m.Name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, errTorn
	}
	if err != nil {
		return nil, err
	}
	name := *old
	name.Sealed = true
	return []meta.Op{s.putAt(topic, m.Version), s.putAt(&name, version)}, nil
}

// DeadLetterTarget is a subscription and its dead-letter topic.
type DeadLetterTarget struct {
	Subscription string
	Topic        *Map
}

// MaxDeadLetterTargets bounds the subscriptions that delayed messages are dead-lettered for: one transaction moves a message
// for all of them.
const MaxDeadLetterTargets = queue.MaxCommitRefs

// DeadLetterTargets opens the dead-letter topics of all subscriptions, in the order of these.
//
// Errors: Invalid (field "delayed") if one has none that takes messages, or there are no or too many subscriptions; the store's.
func (s *Service) DeadLetterTargets(ctx context.Context, m *Map) (out []DeadLetterTarget, _ error) {
	if n := len(m.Subscriptions); m.Topic.EverDelayed() && (n == 0 || n > MaxDeadLetterTargets) {
		return nil, queue.Invalid("delayed", MaxDeadLetterTargets, "dead_letter needs 1 to %d subscriptions, and the topic has %d", MaxDeadLetterTargets, n)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		sub := m.Subscriptions[name]
		if !sub.DeadLetters() {
			return nil, queue.Invalid("delayed", nil, "subscription %q has no dead-letter topic", name)
		}
		dead, err := s.DeadLetterTopic(ctx, m, sub)
		if queue.Is(err, queue.KindNotFound) || err == nil && dead.Topic.SealedOrFenced() {
			return nil, queue.Invalid("delayed", nil, "the dead-letter topic of subscription %q is deleted, sealed or fenced", name)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, DeadLetterTarget{name, dead})
	}
	return out, nil
}
