package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MarkSealed is the first part of sealing a topic. Use delay.Service.Seal, which also dead-letters delayed messages and
// wakes waiting consumers.
//
// Once it has returned nil, no produce request succeeds. The heads are sealed at once, or after the last delayed
// message. It is idempotent and resumes an interrupted seal. On a topic that has ever delayed, it takes slightly longer
// than catalog.MapLease.
//
// deadLetter records that the delayed messages are to go to dead-letter topics. While any remain, the latest call
// decides.
//
// Errors: NotFound with CodeTopicNotFound; Invalid for a link, and as for DeadLetterTargets; store errors.
func (s *Service) MarkSealed(ctx context.Context, name string, deadLetter bool) (Status, error) {
	const op = "seal topic"
	var m *catalog.Map
	err := s.commit(ctx, name, func() (_ []meta.Op, err error) {
		if m, err = s.reloadDirect(ctx, op, name); err != nil {
			return nil, err
		}
		return s.planSeal(ctx, m, deadLetter)
	})
	if err != nil {
		return Status{}, err
	}
	if err := s.finishSteps(ctx, m); err != nil {
		return Status{}, err
	}
	return s.statusAfter(ctx, name, m.ID())
}

func (s *Service) planSeal(ctx context.Context, m *catalog.Map, deadLetter bool) ([]meta.Op, error) {
	if m.Topic.Closed() || m.Topic.State == record.TopicSealed && m.Topic.DeadLetterDelayed == deadLetter {
		return nil, nil
	}
	if deadLetter {
		if _, err := s.DeadLetterTargets(ctx, m); err != nil {
			return nil, err
		}
	}
	topic := m.Topic.Revised(s.clock.Millis())
	topic.DeadLetterDelayed = deadLetter
	if topic.State == record.TopicSealed {
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	}
	topic.State, topic.Pending = record.TopicSealed, record.StepSealHeads
	if topic.EverDelayed() {
		topic.Pending = record.StepBlockDelayed
	}
	// If the name now belongs to another topic, this topic's record has changed too, so the transaction fails.
	old, version, err := meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(m.Name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, errTornRead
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
	Topic        *catalog.Map
}

// MaxDeadLetterTargets bounds the subscriptions for which a seal can dead-letter delayed messages, because one
// transaction moves a message for all of them.
const MaxDeadLetterTargets = queue.MaxCommitRefs

// DeadLetterTargets opens the dead-letter topics of all subscriptions, ordered by subscription name.
//
// Errors: Invalid (field "delayed") if a subscription has no dead-letter topic that accepts messages, or if there are
// no or too many subscriptions; store errors.
func (s *Service) DeadLetterTargets(ctx context.Context, m *catalog.Map) (out []DeadLetterTarget, _ error) {
	if len(m.DamagedSubscriptions) > 0 { // it would never get the messages
		return nil, m.DamagedSubscriptions[slices.Min(slices.Collect(maps.Keys(m.DamagedSubscriptions)))]
	}
	if n := len(m.Subscriptions); m.Topic.EverDelayed() && (n == 0 || n > MaxDeadLetterTargets) {
		return nil, queue.Invalid("delayed", MaxDeadLetterTargets,
			"dead_letter needs 1 to %d subscriptions, and the topic has %d", MaxDeadLetterTargets, n)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		sub := m.Subscriptions[name]
		if !sub.DeadLetters() {
			return nil, queue.Invalid("delayed", nil, "subscription %q has no dead-letter topic", name)
		}
		dead, err := s.catalog.DeadLetterTopic(ctx, m, sub)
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

// Fence sets the topic's fencing token, which makes its holder the only writer. Once it has returned nil, no produce
// request with another token or without one succeeds. An empty token lifts the fence. ifToken, if not nil, is the token
// that the topic must currently have ("" for none). If the topic already has token, the call only finishes the steps
// that an earlier call left pending. epoch counts the changes of the token.
//
// Existing delayed messages are still promoted. Fencing an unfenced topic that has ever delayed takes slightly longer
// than catalog.MapLease.
//
// Errors: Fenced if ifToken does not match; Sealed; NotFound with CodeTopicNotFound; Invalid (field "token"); store
// errors.
func (s *Service) Fence(ctx context.Context, name, token string, ifToken *string) (epoch uint64, err error) {
	const op = "fence topic"
	if token != "" {
		if err := queue.ValidateToken("token", token, queue.MaxFenceTokenBytes); err != nil {
			return 0, err
		}
	}
	var m *catalog.Map
	err = s.commit(ctx, name, func() (_ []meta.Op, err error) {
		if m, err = s.catalog.Reload(ctx, name); err != nil {
			return nil, err
		}
		epoch = m.Topic.FenceEpoch
		if err := m.CheckWriter(op, token); !queue.Is(err, queue.KindFenced) {
			return nil, err
		}
		if ifToken != nil {
			if mismatch, ok := errors.AsType[*queue.Error](m.CheckWriter(op, *ifToken)); ok {
				mismatch.Field, mismatch.Message = "if", fmt.Sprintf("is not the topic's current token (epoch %d)", epoch)
				return nil, mismatch
			}
		}
		epoch++
		topic := m.Topic.Revised(s.clock.Millis())
		topic.FencingTokenHash, topic.FenceEpoch, topic.Pending = topic.HashFencingToken(token), epoch, record.StepRaiseFence
		if m.Topic.Pending == record.StepBlockDelayed || topic.EverDelayed() && !m.Topic.Fenced() {
			topic.Pending = record.StepBlockDelayed
		}
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	})
	if err == nil {
		err = s.finishSteps(ctx, m)
	}
	if err != nil {
		return 0, err
	}
	return epoch, nil
}

// A seal or a fence is first recorded in the topic record, with a pending step. The steps then bring the heads and the
// delayed index in line with it. Any process can resume them.

// leaseWait adds a margin to catalog.MapLease for clocks that run slower.
const leaseWait = catalog.MapLease + catalog.MapLease/10

// finishSteps runs the pending steps after the caller has recorded a seal or fence on m's topic. Segments created after
// that write have the new fence epoch from the start.
func (s *Service) finishSteps(ctx context.Context, m *catalog.Map) error {
	s.catalog.Invalidate(m.Name)
	m, err := s.catalog.OpenID(ctx, m.Name, m.ID())
	if err == nil {
		_, err = s.RunPendingSteps(ctx, m)
	}
	return queue.Unsure(err, true)
}

// RunPendingSteps runs the pending steps of the seal or fence that m knows of. It stops when they are complete, when a
// later seal or fence has superseded them, or when delayed messages remain. It returns the topic record at that point.
// If nothing is pending, it makes no store call.
//
// Errors: NotFound with CodeTopicNotFound; store errors, after which the next call continues.
func (s *Service) RunPendingSteps(ctx context.Context, m *catalog.Map) (*record.Topic, error) {
	t := m.Topic
	for range maxAttempts {
		if t.Pending == "" || t.HeadFenceEpoch() != m.Topic.HeadFenceEpoch() {
			return t, nil
		}
		next, err := s.runStep(ctx, m, t)
		if err == nil && next == t.Pending {
			return t, nil
		}
		if err == nil {
			t, err = s.recordStepDone(ctx, t, next)
			s.catalog.Invalidate(m.Name)
		}
		if queue.Is(err, queue.KindNotFound) || err == nil && t.State == record.TopicDeleting {
			return nil, catalog.NotFoundError("settle topic", m.Name, err)
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, &queue.Error{
		Op: "settle topic", Subject: m.Name, Kind: queue.KindOutcomeUnknown,
		Message: "the store did not confirm the write, which may have taken effect",
	}
}

// runStep runs t's pending step, and returns the step that is pending afterwards.
func (s *Service) runStep(ctx context.Context, m *catalog.Map, t *record.Topic) (record.Step, error) {
	switch t.Pending {
	case record.StepSealHeads:
		return "", forEach(ctx, maxConcurrency, m.Open, func(ctx context.Context, _ int, seg *record.Segment) error { return s.sealHead(ctx, seg) })
	case record.StepDrain:
		// A replacement that began before the seal and arrives late can move a message behind a scan. That happens only once
		// to a message, because later replacements see the seal, so a second scan finds it.
		for range 2 {
			if remaining, err := s.hasDelayed(ctx, t); remaining || err != nil {
				return record.StepDrain, err
			}
		}
		return record.StepSealHeads, nil
	case record.StepRaiseFence, record.StepBlockDelayed:
	}
	leaseTimer := time.NewTimer(leaseWait)
	defer leaseTimer.Stop()
	err := forEach(ctx, maxConcurrency, m.Open, func(ctx context.Context, _ int, seg *record.Segment) error {
		return s.applyIdempotent(ctx, record.RaiseFenceEpoch{Segment: seg.ID, FenceEpoch: t.HeadFenceEpoch()})
	})
	if err != nil || t.Pending == record.StepRaiseFence {
		return "", err
	}
	if err := sleep(ctx, m.Name, leaseTimer.C); err != nil {
		return "", err
	}
	if t.State == record.TopicSealed {
		return record.StepDrain, nil
	}
	return "", nil
}

// recordStepDone replaces t's pending step by next, unless the topic has moved on. The drain step also requires an
// unmodified record: the finding that no delayed message remains is valid only for the record as it was before the
// index was read (see catalog.Service.KeepDraining).
func (s *Service) recordStepDone(ctx context.Context, t *record.Topic, next record.Step) (*record.Topic, error) {
	return meta.Update(ctx, s.meta, s.ids, t.Key(), func(old *record.Topic) (*record.Topic, error) {
		if old.State != t.State || old.HeadFenceEpoch() != t.HeadFenceEpoch() || old.Pending != t.Pending ||
			t.Pending == record.StepDrain && old.Modified != t.Modified {
			return old, nil
		}
		topic := old.Revised(s.clock.Millis())
		topic.Pending = next
		return topic, nil
	})
}
