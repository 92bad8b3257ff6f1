package topics

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// delayedSlack is how long beyond the longest delay consumers keep checking for delayed messages after a topic has
// stopped delaying. Producers may still have the old config cached, and promotion may be late. After that, the periodic
// promotion finds any that remain.
const delayedSlack = time.Hour

// ExpectDelayed makes claims check for delayed messages until the given time and somewhat beyond. A topic without a
// default delay needs this, since its claims skip that check while nothing is delayed. It must succeed before a delayed
// entry is written. With similar delays, it writes the topic record at most once an hour.
func (s *Service) ExpectDelayed(ctx context.Context, m *Map, until queue.Millis) error {
	known := func(t *record.Topic) bool {
		return t.Config.DefaultDelay > 0 || t.DelayedUntil >= until.Add(delayedSlack)
	}
	if known(m.Topic) {
		return nil
	}
	_, err := meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.SealedOrFenced() && !m.Topic.EverDelayed() { // the seal or fence may not have waited for MapLease
			return nil, contentionError("delay messages", m.Name)
		}
		if known(old) {
			return old, nil
		}
		topic := *old
		topic.DelayedUntil = until.Add(2 * delayedSlack)
		return &topic, nil
	})
	s.cache.invalidate(m.Name)
	return err
}

// AddDelayShards doubles the number of shards of a topic's delayed index. Producers call it when the store throttles
// their entries. It does nothing if another caller has doubled them since m was read. more is false if the maximum was
// reached already.
func (s *Service) AddDelayShards(ctx context.Context, m *Map) (more bool, err error) {
	shards := 2 * max(m.Topic.DelayShards, 1)
	if shards > queue.DelayShards {
		return false, nil
	}
	seg := *m.Open[0]
	seg.DelayShards = shards
	_, err = meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.DelayShards >= shards {
			return old, nil
		}
		topic := *old
		topic.DelayShards = shards
		return &topic, nil
	}, meta.Put{Record: &seg, If: meta.At(m.SegmentVersion(seg.ID)), Version: meta.NewVersion(s.ids)})
	s.cache.invalidate(m.Name)
	return err == nil, err
}

// hasDelayed reports whether the topic has any delayed message. An edit may move a message to a part of the index that
// was already scanned. Its Forward record never moves, so those are scanned afterwards.
func (s *Service) hasDelayed(ctx context.Context, t *record.Topic) (bool, error) {
	const page = 16 // the first record usually decides
	for shard := range max(t.DelayShards, 1) {
		entries := meta.Range{PK: record.DelayedPK(t.ID, shard), To: record.DelayedEnd, Limit: page}
		for d, err := range meta.Records[*record.Delayed](ctx, s.meta, entries) {
			if _, damaged := meta.AsDamaged(err); damaged {
				return true, nil // its messages wait until it is restored or discarded
			}
			// A seal also waits for purged entries to be removed, because nothing would remove them afterwards.
			if err != nil || len(d.Removed) < len(d.Slots) && (!t.Purged(d) || t.Pending == record.StepDrain) {
				return true, err
			}
		}
	}
	for f, err := range meta.Records[*record.Forward](ctx, s.meta, meta.Range{PK: record.ForwardPK(t.ID)}) {
		if err != nil || f.Entry != "" {
			return true, err
		}
	}
	return false, nil
}

// KeepDraining ensures that the entries in a topic's delayed index will be promoted, including those written after the
// seal began. held is false if the seal has gone too far for that; the remaining entries are then never promoted.
func (s *Service) KeepDraining(ctx context.Context, m *Map) (held bool, _ error) {
	t, err := meta.Update(ctx, s.meta, s.ids, m.Topic.Key(), func(old *record.Topic) (*record.Topic, error) {
		if old.Pending != record.StepDrain {
			return old, nil
		}
		return old.Revised(s.clock.Millis()), nil // forces a concurrent drain step to scan the index again
	})
	return err == nil && !t.Closed(), err
}

// RaiseMaxDelay is the advice in the error for a delay that exceeds the topic's max_delay.
const RaiseMaxDelay = "to allow more, raise that setting (spillway topic update TOPIC --max-delay DURATION)"

// ErrBeyondMaxDelay returns the error for a delivery time that is further ahead than limit, the topic's max_delay.
func ErrBeyondMaxDelay(limit time.Duration) error {
	return queue.Invalid("deliver_at", limit.Seconds(), "is further ahead than the topic's max_delay of %s seconds; %s",
		queue.Plain(limit.Seconds()), RaiseMaxDelay)
}

// IsBeyondMaxDelay reports whether err comes from ErrBeyondMaxDelay. Its field may begin with the message's position.
func IsBeyondMaxDelay(err error) bool {
	e, ok := errors.AsType[*queue.Error](err)
	return ok && strings.HasSuffix(e.Field, "deliver_at") && e.Limit != nil
}

// expiredDelayedInterval is the minimum time between two updates of a topic's record.ExpiredDelayed, across all processes.
const expiredDelayedInterval = 10 * time.Second

// NoteExpiredDelayed adds to the topic's record.ExpiredDelayed, unless that has just been updated.
func (s *Service) NoteExpiredDelayed(ctx context.Context, m *Map, messages uint64) error {
	now := s.clock.Millis()
	isRecent := func(t *record.Topic) bool { return now < t.ExpiredDelayed(now).Last.Add(expiredDelayedInterval) }
	if isRecent(m.Topic) {
		return nil
	}
	level, err := s.formatLevel.Get(ctx, s.meta, s.clock())
	if err != nil || level < record.FormatAdvisory {
		return err
	}
	defer s.cache.invalidate(m.Name)
	_, err = meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.State == record.TopicDeleting || isRecent(old) {
			return old, nil
		}
		topic := *old // Modified stays, because no setting changes
		return &topic, topic.AddExpiredDelayed(level, messages, now)
	})
	return err
}
