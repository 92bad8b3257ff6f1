package trigger

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides who serves each subscriber of a segment: the segment's cursor group, or a hosted dispatcher.

// maxJoinDistance is how many messages a subscriber may be from a group that it joins. Whoever is ahead waits for the
// others to catch up.
const maxJoinDistance = forwardBatchSize

// outsider is a subscriber that is not in a segment's group, with its cursor.
type outsider struct {
	*subscriber
	// cursor is nil if it is damaged. stored is false if it has yet to be created.
	cursor *record.Cursor
	stored bool
}

// settledWithin reports whether the cursor has no claims or retries, and is neither behind a purge nor beyond the head. Only a claim
// can correct those.
func (o *outsider) settledWithin(head *record.Head) bool {
	return o.cursor != nil && o.cursor.Settled() && o.Cut[head.Segment] <= o.cursor.Next && o.cursor.Next <= head.Next
}

// updateMembers adds and removes members of a segment's group, and starts dispatchers for the other subscribers that have
// work. It also returns the subscribers that have drained the segment outside the group.
func (s *cursorGroupServer) updateMembers(
	ctx context.Context, head *record.Head, g *cursorgroup.Group,
) (_ *cursorgroup.Group, drained []*subscriber, _ error) {
	complete := len(g.Members()) == len(s.set.reading[head.Segment]) && s.hosted.tasks.pending == 0
	if complete && s.verified[head.Segment] == s.set && !g.Partial() { // the common case, which takes no time for each subscriber
		return g, nil, nil
	}
	outsiders, err := s.readOutsiders(ctx, head, g)
	if err != nil {
		return nil, nil, err
	}
	var leaving []queue.SubscriptionID
	for _, id := range g.Members() {
		if sub := s.set.byID[id]; sub == nil || sub.shared == nil || s.hosted.isRunning(sub) {
			leaving = append(leaving, id)
		}
	}
	if complete && len(leaving)+len(outsiders) == 0 {
		s.verified[head.Segment] = s.set
	}
	position := g.Next()
	if len(leaving) == len(g.Members()) {
		position = s.furthest(outsiders, head)
	}
	var joins []record.ClaimUpdate
	for _, o := range outsiders {
		settled := o.settledWithin(head)
		finished := settled && o.cursor.Next == head.Next
		switch {
		case finished && head.Sealed:
			drained = append(drained, o.subscriber)
		case settled && s.mayJoin(o, position):
			join := o.cursor.JoinGroup()
			if !o.stored {
				join.Create = o.cursor
			}
			joins = append(joins, join)
		case !finished:
			s.hosted.request(ctx, o.subscriber)
		}
	}
	g, err = s.service.CursorGroups.Change(ctx, g, joins, leaving)
	if failed, ok := meta.AsConditionFailed(err); ok { // a cursor that keeps failing to join must not hold up the others
		if i := slices.IndexFunc(joins, func(join record.ClaimUpdate) bool { return join.Target() == failed.Key }); i >= 0 {
			s.hosted.takeOver(ctx, s.set.byID[joins[i].Subscription], queue.MessageID{Segment: head.Segment, Offset: joins[i].From})
			err = errInterrupted
		}
	}
	if len(leaving) > 0 {
		s.recheck() // to find them as outsiders
	}
	return g, drained, err
}

// furthest returns the offset at which a new group starts.
func (s *cursorGroupServer) furthest(outsiders []*outsider, head *record.Head) (offset queue.Offset) {
	now := s.service.Clock.Millis()
	for _, o := range outsiders {
		if s.set.gainsFromGroup(o.subscriber, now) && o.settledWithin(head) {
			offset = max(offset, o.cursor.Next)
		}
	}
	return offset
}

// mayJoin reports whether a subscriber with a settled cursor joins a group that is at the given position. One that is behind
// first catches up on its own, so that it delays no member.
func (s *cursorGroupServer) mayJoin(o *outsider, position queue.Offset) bool {
	next, last := o.cursor.Next, s.hosted.stateOf(o.subscriber)
	switch {
	case !s.set.gainsFromGroup(o.subscriber, s.service.Clock.Millis()), last.leftAt == queue.MessageID{Segment: o.cursor.Segment, Offset: next}:
		return false
	case next >= position:
		return next-position <= maxJoinDistance
	}
	return position-next <= maxJoinDistance && last.caughtUp
}

// readOutsiders reads the cursors of a segment's subscribers that neither the group nor a dispatcher serves. Usually there
// are none.
func (s *cursorGroupServer) readOutsiders(ctx context.Context, head *record.Head, g *cursorgroup.Group) (outsiders []*outsider, _ error) {
	for _, sub := range s.set.reading[head.Segment] {
		if !g.Has(sub.ID) && !s.hosted.isRunning(sub) {
			outsiders = append(outsiders, &outsider{subscriber: sub})
		}
	}
	return outsiders, s.readCursors(ctx, head, outsiders)
}

func (s *cursorGroupServer) readCursors(ctx context.Context, head *record.Head, outsiders []*outsider) error {
	items, err := meta.GetEach(ctx, s.service.Meta, outsiders, func(o *outsider) meta.Key { return record.CursorKey(o.ID, head.Segment) })
	switch half := len(outsiders) / 2; {
	case queue.Is(err, queue.KindCorrupt) && half == 0:
		return nil
	case queue.Is(err, queue.KindCorrupt): // a damaged cursor must not hold up the others
		return cmp.Or(s.readCursors(ctx, head, outsiders[:half]), s.readCursors(ctx, head, outsiders[half:]))
	case err != nil:
		return err
	}
	for i, o := range outsiders {
		o.cursor, o.stored = items[i].Record.(*record.Cursor)
		if !o.stored {
			o.cursor = cursors.Initial(o.Subscription, s.set.m.Segment(head.Segment), head)
		}
	}
	return nil
}

// recordDrained lists a sealed segment in the records of subscribers that have finished it, as a claim would. That opens
// its successors to them, and lets the segment be archived.
func (s *cursorGroupServer) recordDrained(ctx context.Context, seg *record.Segment, subs []*subscriber) error {
	if len(subs) > 0 {
		s.topic.expire()
		s.hasWork = true
	}
	return parallel.Try(len(subs), func(i int) error {
		_, err := meta.Update(ctx, s.service.Meta, s.service.IDs, subs[i].Key(), func(old *record.Subscription) (*record.Subscription, error) {
			if old.ID != subs[i].ID {
				return old, nil
			}
			return s.set.m.MarkDrained(ctx, old, func(id queue.SegmentID) bool { return id == seg.ID || slices.Contains(old.Drained, id) })
		})
		if queue.Is(err, queue.KindNotFound) {
			return nil
		}
		return err
	})
}
