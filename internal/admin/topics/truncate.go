package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Truncate drops the messages before a position in one transaction. It raises the topic's start, and the compactor
// later frees what no fork needs. The start never moves back. A StartMessage position is treated as a cut of that message's
// segment alone. Once Truncate has returned, no process starts to read a dropped message.
//
// Errors: NotFound with CodeTopicNotFound; Invalid (field "before"), also for a link; store errors.
func (s *Service) Truncate(ctx context.Context, name string, before Start) (Status, error) {
	var m *catalog.Map
	err := s.commit(ctx, name, func() (_ []meta.Op, err error) {
		if m, err = s.reloadDirect(ctx, "truncate topic", name); err != nil {
			return nil, err
		}
		ops, _, err := s.planTruncation(ctx, m, before, false)
		return ops, err
	})
	if err != nil {
		return Status{}, err
	}
	if err := s.propagate(ctx, m); err != nil {
		return Status{}, err
	}
	return s.statusAfter(ctx, name, m.ID())
}

// planTruncation returns the transaction of a truncation and the stored messages that it drops. If delayed is
// true, it also drops all delayed messages.
func (s *Service) planTruncation(ctx context.Context, m *catalog.Map, before Start, delayed bool) ([]meta.Op, record.Dropped, error) {
	if id := before.Message; before.Kind == StartMessage {
		before = Start{Kind: StartCut, Cut: map[queue.SegmentID]queue.Offset{id.Segment: id.Offset}}
	}
	// Retention updates the same counters. So read them before the heads, and write them only if they are unchanged.
	retained, retainedCond, err := record.FetchRetained(ctx, s.meta, m.ID())
	if err != nil {
		return nil, record.Dropped{}, err
	}
	name := m.Name
	m, sum, sumCond, err := s.reloadWithTotals(ctx, m)
	if err != nil {
		return nil, record.Dropped{}, err
	}
	if m.Name != name {
		return nil, record.Dropped{}, errTornRead
	}
	p, err := s.locate(ctx, m, "before", before)
	if err != nil {
		return nil, record.Dropped{}, err
	}
	if err := s.markStart(ctx, m, p); err != nil {
		return nil, record.Dropped{}, err
	}
	var dropped record.Dropped
	if p.before > 0 {
		dropped.Messages, dropped.Bytes, sum.Messages, sum.Bytes = sum.Messages, sum.Bytes, 0, 0
	}
	for _, pt := range p.points {
		if pt.placeholder {
			continue
		}
		messages, bytes := uint64(pt.Offset-pt.head.Start), pt.Bytes-pt.head.Dropped
		dropped.Messages, dropped.Bytes = dropped.Messages+messages, dropped.Bytes+bytes
		if pt.archived {
			sum.Subtract(messages, bytes)
		}
	}
	if dropped.Messages == 0 && m.Topic.Start.Behind >= p.before && !delayed {
		return nil, record.Dropped{}, nil
	}
	now := s.clock.Millis()
	topic := m.Topic.Revised(now)
	if delayed {
		topic.Purges, topic.PurgingUntil = topic.Purges+1, 0
	}
	if topic.Start, err = p.cut(); err != nil {
		return nil, record.Dropped{}, err
	}
	if topic.HoldsJobs() {
		topic.NoteTruncation(m.Topic)
	}
	sums := meta.Op(meta.Put{Record: &sum, If: sumCond, Version: meta.NewVersion(s.ids)})
	if m.HasAllSegments() {
		sums = meta.Check{Key: sum.Key(), If: sumCond, Kind: sum.Kind()}
	}
	counted := retained.With(record.DropTruncated, dropped, now)
	ops := []meta.Op{
		s.putAt(topic, m.Version), sums, meta.Put{Record: &counted, If: retainedCond, Version: meta.NewVersion(s.ids)}, s.RetentionWork(m.ID(), now),
	}
	return append(ops, m.WakeAncestors(now, s.ids)...), dropped, nil
}

// markStart raises a position to at least the topic's start, and counts the bytes before it. It does not read the heads
// of archived segments in which nothing changes.
func (s *Service) markStart(ctx context.Context, m *catalog.Map, p *position) error {
	start := func(pt *point) record.Mark { return m.Topic.Start.At(pt.ID, pt.Epoch) }
	if err := s.readHeads(ctx, m, p, func(pt *point) bool { return pt.Offset > start(pt).Offset }); err != nil {
		return err
	}
	return forEach(ctx, maxConcurrency, p.points, func(ctx context.Context, _ int, pt *point) (err error) {
		if pt.placeholder {
			pt.Mark = start(pt)
			pt.Offset = min(pt.Offset, pt.head.Next)
			return nil
		}
		pt.Offset = max(pt.Offset, pt.head.Start)
		pt.Bytes, err = s.bytesBelow(ctx, m, pt.head, pt.Offset, 0)
		return err
	})
}

// purgeHold is how long promotion stays suspended if a purge is interrupted before its transaction.
const purgeHold = 30 * time.Second

// BeginPurge is the first half of a purge; use delay.Service.Purge for the whole. It reports whether the topic has
// delayed messages. If so, it suspends their promotion and waits out catalog.MapLease, because a process with an older Map
// would otherwise append them after the purge.
func (s *Service) BeginPurge(ctx context.Context, name string) (m *catalog.Map, waiting bool, err error) {
	const op = "purge topic"
	err = s.commit(ctx, name, func() (_ []meta.Op, err error) {
		if m, err = s.reloadDirect(ctx, op, name); err != nil || !m.Topic.EverDelayed() {
			return nil, err
		}
		if waiting, err = s.hasDelayed(ctx, m.Topic); err != nil || !waiting {
			return nil, err
		}
		topic := *m.Topic
		topic.PurgingUntil = s.clock.Millis().Add(purgeHold)
		return []meta.Op{s.putAt(&topic, m.Version)}, nil
	})
	if err == nil && waiting {
		err = sleep(ctx, name, time.After(leaseWait))
	}
	return m, waiting, err
}

// Restart names a subscription that a topic's purge also moves to the end, which invalidates its receipts. A separate
// seek would skip the messages that arrive in between, such as those that were waiting for room under a backlog limit.
type Restart struct {
	Subscription string
	// KeepsClaims leaves the subscription where it is, so that only Edit applies.
	KeepsClaims bool
	// Edit is as for SkipAllAndEdit.
	Edit func(*SubscriptionConfig) error
}

// CommitPurge is the second half of a purge, and takes the results of BeginPurge. In one transaction it truncates the
// topic at its end, drops the delayed messages and restarts the given subscriptions. It returns the number of stored
// messages that were dropped.
func (s *Service) CommitPurge(ctx context.Context, begun *catalog.Map, waiting bool, restarts ...Restart) (stored uint64, err error) {
	const op = "purge topic"
	restarted := make([]*record.Subscription, len(restarts))
	err = s.commit(ctx, begun.Name, func() (ops []meta.Op, _ error) {
		m, err := s.reloadDirect(ctx, op, begun.Name)
		if err != nil {
			return nil, err
		}
		if m.ID() != begun.ID() {
			return nil, catalog.NotFoundError(op, begun.Name, nil)
		}
		// The restarts read the heads first, so that they skip no message that the truncation keeps.
		var seeks []meta.Op
		for i, restart := range restarts {
			if restarted[i], ops, err = s.planRestart(ctx, m, restart); err != nil {
				return nil, err
			}
			seeks = append(seeks, ops...)
		}
		ops, dropped, err := s.planTruncation(ctx, m, Start{Kind: StartLatest}, waiting)
		stored = dropped.Messages
		return append(ops, seeks...), err
	})
	if err != nil {
		return 0, err
	}
	for _, sub := range restarted {
		s.changed(begun, sub)
	}
	return stored, s.propagate(ctx, begun)
}

// CommitDelayedPurge is CommitPurge for the delayed messages alone. BeginPurge must have found some.
func (s *Service) CommitDelayedPurge(ctx context.Context, begun *catalog.Map) error {
	err := s.commit(ctx, begun.Name, func() ([]meta.Op, error) {
		m, err := s.catalog.OpenID(ctx, begun.Name, begun.ID())
		if err != nil {
			return nil, err
		}
		ops, _, err := s.planTruncation(ctx, m, Start{Kind: StartEarliest}, true)
		return ops, err
	})
	if err != nil {
		return err
	}
	return s.propagate(ctx, begun)
}

// planRestart returns a subscription as a restart leaves it, and the ops that store it.
func (s *Service) planRestart(ctx context.Context, m *catalog.Map, restart Restart) (*record.Subscription, []meta.Op, error) {
	old, version, err := meta.Fetch[*record.Subscription](ctx, s.meta, record.SubscriptionKey(m.ID(), restart.Subscription))
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil, catalog.NoSubscriptionError("purge topic", restart.Subscription)
	}
	if err != nil {
		return nil, nil, err
	}
	sub := *old
	sub.Modified = s.clock.Millis()
	var removal []meta.Op
	if !restart.KeepsClaims {
		seek, err := s.resolveSeek(ctx, m, Start{Kind: StartLatest})
		if err != nil {
			return nil, nil, err
		}
		sub = *movedBy(&sub, seek)
		removal = append(s.abandonSeekOps(old), s.removeCursorsOp(m.ID(), old.ID))
	}
	recordStarted(old, &sub)
	if err := runHook(restart.Edit, &sub.SubscriptionConfig); err != nil {
		return nil, nil, err
	}
	return &sub, append([]meta.Op{s.putAt(&sub, version)}, removal...), nil
}
