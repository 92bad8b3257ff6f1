package topics

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MapLease is how long after a map was read no seal or fence that it lacks can be complete, if the topic ever delayed. No
	// head can refuse an entry of the delayed index, so a producer that has put one by an older map reads the topic again. It
	// is longer than maps are cached, so that this is rare.
	MapLease = defaultCacheTTL + time.Second
	// leaseWait outlasts a MapLease on a clock that runs slower.
	leaseWait = MapLease + MapLease/10
)

// Leased reports whether the map is younger than MapLease. Both readings of the clock must say so: the wall clock may be set,
// and the monotonic one may stop while a machine is suspended.
func (m *Map) Leased(now time.Time) bool {
	age, wall := now.Sub(m.read), now.Round(0).Sub(m.read)
	return min(age, wall) >= 0 && max(age, wall) < MapLease
}

// settleAfter is Settle for a call that has marked the topic of m. Segments made after the mark have its gate from the start.
func (s *Service) settleAfter(ctx context.Context, m *Map) error {
	s.cache.drop(m.Name)
	m, err := s.loadID(ctx, m.Name, m.ID())
	if err == nil {
		_, err = s.RunPendingSteps(ctx, m)
	}
	return queue.Unsure(err, true)
}

// RunPendingSteps takes the pending steps of the seal or fence that a map knows of, until it is complete, replaced by a later one, or
// delayed messages wait. It returns the topic's record as it is then. If nothing is pending it makes no store call.
//
// Errors: NotFound with CodeTopicNotFound; the store's, and the next call continues.
func (s *Service) RunPendingSteps(ctx context.Context, m *Map) (*record.Topic, error) {
	t := m.Topic
	for range maxTries {
		if t.Pending == "" || t.HeadFenceEpoch() != m.Topic.HeadFenceEpoch() {
			return t, nil
		}
		next, err := s.step(ctx, m, t)
		if err == nil && next == t.Pending {
			return t, nil
		}
		if err == nil {
			t, err = s.advance(ctx, t, next)
			s.cache.drop(m.Name)
		}
		if queue.Is(err, queue.KindNotFound) || err == nil && t.State == record.TopicDeleting {
			return nil, notFound("settle topic", m.Name, err)
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, tooBusy("settle topic", m.Name, true)
}

// step takes the step that t has pending, and returns the one that is pending then.
func (s *Service) step(ctx context.Context, m *Map, t *record.Topic) (record.Step, error) {
	switch t.Pending {
	case record.StepSealHeads:
		return "", eachOpen(ctx, m, s.seal)
	case record.StepDrain:
		if waits, err := s.delayedWait(ctx, t); waits || err != nil {
			return record.StepDrain, err
		}
		return record.StepSealHeads, nil
	case record.StepRaiseFence, record.StepBlockDelayed:
	}
	leases := time.NewTimer(leaseWait)
	defer leases.Stop()
	err := eachOpen(ctx, m, func(ctx context.Context, seg *record.Segment) error {
		return s.sure(ctx, record.RaiseFenceEpoch{Segment: seg.ID, FenceEpoch: t.HeadFenceEpoch()})
	})
	if err != nil || t.Pending == record.StepRaiseFence {
		return "", err
	}
	select {
	case <-leases.C:
	case <-ctx.Done():
		return "", gone(ctx, m.Name)
	}
	if t.State == record.TopicSealed {
		return record.StepDrain, nil
	}
	return "", nil
}

func eachOpen(ctx context.Context, m *Map, do func(context.Context, *record.Segment) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for _, seg := range m.Open {
		g.Go(func() error { return do(ctx, seg) })
	}
	return g.Wait()
}

// advance notes that the step of t is done, unless another is pending by now. That nothing waits holds only for the record as
// it was before the index was read (KeepDraining).
func (s *Service) advance(ctx context.Context, t *record.Topic, next record.Step) (*record.Topic, error) {
	return swap(ctx, s, t.Key(), func(old *record.Topic) (*record.Topic, error) {
		if old.State != t.State || old.HeadFenceEpoch() != t.HeadFenceEpoch() || old.Pending != t.Pending || t.Pending == record.StepDrain && old.Modified != t.Modified {
			return old, nil
		}
		topic := old.Revised(s.clock.Millis())
		topic.Pending = next
		return topic, nil
	})
}

// delayedWait reports whether any delayed message waits. An edit may move one to a part of the index that was read already; its
// forward stays in one place, and is read afterwards.
func (s *Service) delayedWait(ctx context.Context, t *record.Topic) (bool, error) {
	const page = 16 // mostly the first record tells
	for shard := range max(t.DelayShards, 1) {
		for d, err := range meta.Records[*record.Delayed](ctx, s.meta, meta.Range{PK: record.DelayedPK(t.ID, shard), To: record.DelayedEnd, Limit: page}) {
			// A seal waits until purged entries are removed, as nothing does that afterwards.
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

// KeepDraining makes sure that the entries in a topic's delayed index will be promoted, also those that came after its seal. held
// is false if it is too late for that: what is still there stays there.
func (s *Service) KeepDraining(ctx context.Context, m *Map) (held bool, _ error) {
	t, err := swap(ctx, s, m.Topic.Key(), func(old *record.Topic) (*record.Topic, error) {
		if old.Pending != record.StepDrain {
			return old, nil
		}
		return old.Revised(s.clock.Millis()), nil // who has read the index must read it again
	})
	return err == nil && !t.Closed(), err
}
