package readers

import (
	"context"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds the messages whose time to live has ended before a checkpoint passed them. Reads leave no trace, so such a
// message is known to be unread only if it expired before its segment's current reader began, or if there is none.

// Expired describes messages that have expired before a checkpoint passed them.
type Expired struct {
	Messages uint64
	// Oldest is about when the first of them became visible, and Last about when the last one expired.
	Oldest, Last queue.Millis
}

func (x *Expired) add(other Expired) {
	x.Messages += other.Messages
	x.Oldest = queue.Earlier(x.Oldest, other.Oldest)
	x.Last = max(x.Last, other.Last)
}

// expiryCount sorts the expired messages of one segment. It ignores those from before the group was created.
type expiryCount struct {
	// A message that had expired at unreadUntil is unread. A member may have read the others in time.
	created, unreadUntil queue.Millis
	unread, inDoubt      Expired
}

func (c *expiryCount) add(x Expired) {
	switch {
	case x.Messages == 0, x.Oldest < c.created:
	case x.Last <= c.unreadUntil:
		c.unread.add(x)
	default:
		c.inDoubt.add(x)
	}
}

// addRef adds messages of a ref that has expired as a whole.
func (c *expiryCount) addRef(ref *record.Ref, messages uint64) {
	if !ref.Dropped() { // otherwise later messages with their keys have replaced them
		c.add(Expired{Messages: messages, Oldest: ref.VisibleAt(), Last: ref.MaxExpires})
	}
}

// removedByExpiry returns the messages of a range that the compactor has removed because they had expired. Their times are upper
// bounds. It reads only what countDropped and droppedAhead have already read.
func (p *progress) removedByExpiry(ctx context.Context, h *record.Head, r record.OffsetRange) (Expired, error) {
	below, err := p.m.DroppedBelow(ctx, h, r.Lo, p.readRetained)
	lo, hi := max(r.Lo, below), min(r.Hi, h.Start)
	if err != nil || lo >= hi || p.m.Topic.Config.Compaction != "" { // compaction by key also advances the start
		return Expired{}, err
	}
	retained, err := p.readRetained(ctx, p.m)
	if err != nil {
		return Expired{}, err
	}
	removed := retained.Dropped[record.DropExpired]
	last := removed.Last.Add(-queue.ClockSlack) // the compactor waits that long
	visible := min(h.LastAppend, last.Add(-p.m.Topic.Config.DefaultTTL))
	return Expired{Messages: min(uint64(hi-lo), removed.Messages), Oldest: visible, Last: last}, nil
}

// beginReading records when a member without leases gets one.
func (g *group) beginReading(self *Member) {
	x := record.PassedExpiryOf(self.Advisory)
	x.GroupCreated, x.ReadingSince = g.Created, g.s.Clock.Millis()
	self.Advisory = x.StoreIn(self.Advisory)
}

// countExpired adds the unread expired messages in moved, the range that a checkpoint advances over, to the member's count. It
// leaves out those in pages, because a checkpoint must not cost more reads.
func (p *progress) countExpired(ctx context.Context, self *Member, h *record.Head, moved record.OffsetRange, reported queue.Offset) error {
	moved.Lo = max(moved.Lo, reported) // countDropped has counted those
	if moved.Lo >= moved.Hi {
		return nil
	}
	passed := record.PassedExpiryOf(self.Advisory)
	if passed.ReadingSince == 0 {
		return nil
	}
	removed, err := p.removedByExpiry(ctx, h, moved)
	if err != nil {
		return err
	}
	c := expiryCount{created: passed.GroupCreated, unreadUntil: passed.ReadingSince}
	c.add(removed)
	moved.Lo = max(moved.Lo, h.Start)
	topics.VisitTail(h, moved, func(ref *record.Ref, messages uint64) {
		if ref.Expired(c.unreadUntil) {
			c.addRef(ref, messages)
		}
	})
	if c.unread.Messages > 0 {
		passed.Add(c.unread.Messages, c.unread.Last)
		self.Advisory = passed.StoreIn(self.Advisory)
	}
	return nil
}

// keepExpired moves the count of a member that is being removed to the group's record.
func (g *group) keepExpired(m *Member) {
	if own := record.PassedExpiryOf(m.Advisory); own.Messages > 0 {
		total := record.PassedExpiryOf(g.Advisory)
		total.Add(own.Messages, own.Last)
		g.Advisory = total.StoreIn(g.Advisory)
	}
}

// passedExpired returns the expired messages that the group's checkpoints have counted.
func (g *group) passedExpired() Expired {
	total := record.PassedExpiryOf(g.Advisory)
	for _, m := range g.members {
		own := record.PassedExpiryOf(m.Advisory)
		total.Add(own.Messages, own.Last)
	}
	return Expired{Messages: total.Messages, Last: total.Last}
}

// unreadUntil returns the time up to which no member can be handling a message of a segment that has expired by then.
func (g *group) unreadUntil(seg SegmentStatus, now queue.Millis) queue.Millis {
	m := g.member(seg.Member)
	if m == nil || now.Sub(m.Seen) > m.TTL+queue.ClockSlack {
		return now
	}
	return record.PassedExpiryOf(m.Advisory).ReadingSince
}
