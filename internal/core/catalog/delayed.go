package catalog

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DelayedSlack is how long beyond the longest delay consumers keep checking for delayed messages after a topic has
// stopped delaying. Producers may still have the old config cached, and promotion may be late. After that, the periodic
// promotion finds any that remain.
const DelayedSlack = time.Hour

// ExpectDelayed makes claims check for delayed messages until the given time and somewhat beyond. A topic without a
// default delay needs this, since its claims skip that check while nothing is delayed. It must succeed before a delayed
// entry is written. With similar delays, it writes the topic record at most once an hour.
func (s *Service) ExpectDelayed(ctx context.Context, m *Map, until queue.Millis) error {
	known := func(t *record.Topic) bool {
		return t.Config.DefaultDelay > 0 || t.DelayedUntil >= until.Add(DelayedSlack)
	}
	if known(m.Topic) {
		return nil
	}
	_, err := meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.SealedOrFenced() && !m.Topic.EverDelayed() { // the seal or fence may not have waited for MapLease
			return nil, ContentionError("delay messages", m.Name)
		}
		if known(old) {
			return old, nil
		}
		topic := *old
		topic.DelayedUntil = until.Add(2 * DelayedSlack)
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
