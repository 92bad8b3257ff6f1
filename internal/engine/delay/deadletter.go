package delay

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReasonSealed is the reason of a dead letter that was a delayed message when its topic was sealed.
const ReasonSealed = "topic_sealed"

// mover moves the delayed messages of a sealed topic to dead-letter topics.
type mover struct {
	promotion
	targets []topics.DeadLetterTarget
	// most is how many messages one transaction moves.
	most int
}

// deadLetter goes through a topic's index once, for turnTime at most, and moves what is not due. It reports whether it found any.
func (s *Service) deadLetter(ctx context.Context, m *topics.Map) (found bool, err error) {
	v := &mover{promotion: promotion{service: s, m: m}}
	if v.targets, err = s.Topics.DeadLetterTargets(ctx, m); err != nil {
		return false, err
	}
	began := s.Clock.Millis()
	for shard := range max(m.Topic.DelayShards, 1) {
		q := meta.Range{PK: record.DelayedPK(m.ID(), shard), From: record.DelayedSK(began+1, ""), To: record.DelayedEnd, Limit: fullLook}
		for item, err := range meta.Items(ctx, s.Meta, q) {
			if err != nil || found && s.Clock.Millis() > began.Add(turnTime) {
				return found, err
			}
			// Promotion reports a damaged entry.
			if d, ok := item.Record.(*record.Delayed); ok && len(d.Slots) == int(d.Ref.Count) {
				found = true
				if err := v.move(ctx, &waiting{d, item.Version}); err != nil {
					return found, err
				}
			}
		}
	}
	return found, nil
}

// move moves the messages of one entry, unless somebody else changes it. Each transaction asks for the entry's version, so it
// can be repeated whatever became of it.
func (v *mover) move(ctx context.Context, w *waiting) error {
	s := v.service
	v.most = topics.MaxDeadLetterTargets / len(v.targets)
	for tries := 0; w != nil; {
		c := v.letters(w)
		results, err := s.Meta.Transact(ctx, c.ops)
		if err == nil {
			s.Log.AfterAppend(ctx, results)
			for _, to := range v.targets {
				s.Hub.Signal(to.Topic.ID())
			}
			w, tries = c.rest, 0
			continue
		}
		if r, refused := meta.AsConditionFailed(err); refused && r.Index < c.marks {
			return nil // the next pass reads what is left
		}
		if tries++; tries > maxTries {
			return tooBusy("move delayed messages", v.m.Name, err)
		}
		if err := v.mend(ctx, c, err); err != nil {
			return err
		}
		if err := s.pause(ctx, tries-1); err != nil {
			return err
		}
	}
	return nil
}

// mend puts in order what kept a chunk from its dead-letter topics; an error says that another try is of no use.
func (v *mover) mend(ctx context.Context, c *chunk, cause error) (err error) {
	s := v.service
	switch _, refused := meta.AsConditionFailed(cause); {
	case queue.Is(cause, queue.KindTooLarge), meta.IsConditionFailed(cause, meta.ReasonTailFull):
		v.most = max(1, v.most/2)
		for _, d := range c.order {
			if head, err := s.Log.Head(ctx, d.op.Segment); err == nil {
				_ = s.Log.Roll(ctx, head) // if it fails, so does the next try
			}
		}
	case refused:
		for _, to := range v.targets {
			s.Topics.Invalidate(to.Topic.Name)
		}
		v.targets, err = s.Topics.DeadLetterTargets(ctx, v.m)
	case !queue.Retryable(cause), queue.Is(cause, queue.KindCanceled):
		return cause
	}
	return err
}

// letters makes the transaction that moves the first messages of an entry; those that have expired are only removed. The entry
// gives up its bytes, and each subscription's letters hold them by a reference (docs/internals/decisions/0007).
func (v *mover) letters(w *waiting) *chunk {
	s, e := v.service, w.entry
	v.now = s.Clock.Millis()
	c := &chunk{appends: make(map[queue.SegmentID]*draft)}
	var some []run
	for i := 0; i < len(e.Slots) && len(some) < v.most; i++ {
		if !isGone(e, uint32(i)) {
			ref := refOf(e, i, 1)
			some, c.dropped = append(some, run{first: i, count: 1}), append(c.dropped, ref.Owned())
		}
	}
	if len(e.Removed)+len(some) < len(e.Slots) {
		c.leave(w, some, s)
	} else {
		c.finish(w, &v.promotion)
	}
	if c.marks = len(c.ops); len(some) == 0 {
		return c
	}
	if c.ops = append(c.ops, record.PutGarbage(v.now, s.IDs, c.dropped...)); e.Ref.Expired(v.now) || v.m.Topic.Purged(e) {
		return c
	}
	for _, to := range v.targets {
		id, total := record.RefID(s.IDs.Nonce()), uint32(len(some))
		held := &record.ObjectReference{Object: e.Ref.Object, Inline: e.Ref.Inline, ID: id.String(), Total: total, Created: v.now}
		c.ops = append(c.ops, meta.Put{Record: held, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
		c.gate = to.Topic.Topic.FenceEpoch
		for _, r := range some {
			r.segment = to.Topic.Route(e.Slots[r.first])
			ref := c.add(e, r, v.now)
			ref.Reference, ref.Total = id, total
			v.label(ref, e, to)
		}
	}
	for _, d := range c.order {
		c.ops = append(c.ops, d.op)
	}
	return c
}

// label makes a dead letter of the ref of one message of e: it is visible now, and lives by the rule of its new topic.
func (v *mover) label(ref *record.Ref, e *record.Delayed, to topics.DeadLetterTarget) {
	id := queue.DelayedID{Visible: e.Visible, Entry: e.ID, Index: ref.First - e.Ref.First}
	if e.Home != nil {
		id = *e.Home
	}
	ref.Visible, ref.DefaultTTL, ref.MinExpires, ref.MaxExpires = v.now, 0, 0, 0
	if ttl := to.Topic.Topic.Config.DefaultTTL; ttl > 0 {
		ref.MinExpires, ref.MaxExpires = v.now.Add(ttl), v.now.Add(ttl)
	}
	ref.Headers = batch.Headers(ref.Headers).Merge(map[string]string{
		queue.HeaderDeadReason:       ReasonSealed,
		queue.HeaderDeadSourceTopic:  v.m.Name,
		queue.HeaderDeadSourceID:     id.String(),
		queue.HeaderDeadSubscription: to.Subscription,
		queue.HeaderDeadAttempts:     "0",
		queue.HeaderDeadMoved:        v.now.String(),
	})
}
