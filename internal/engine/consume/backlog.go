package consume

import (
	"context"
	"log/slog"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Backlog describes the messages that wait in one segment for one subscription.
type Backlog struct {
	// Oldest is when the first message that may be claimed now became visible; 0 if there is none. Messages in
	// flight do not count, nor those that are hidden after a failure.
	Oldest queue.Millis
	// End is the segment's end.
	End queue.Offset
	// Settled: all messages below End are done. Sealed: none will come.
	Settled, Sealed bool
}

// Backlog reads a subscription's state in one segment. settled is the End of an earlier Backlog of it that was
// Settled, or 0: if the segment still ends there it costs one read, otherwise two, and one more for each page that is
// needed to find the oldest message, mostly none. Head and cursor are read one after the other, while messages move.
//
// Errors: NotFound if the segment is gone; the store's.
func (s *Service) Backlog(ctx context.Context, m *topics.Map, sub *record.Subscription, seg *record.Segment, settled queue.Offset) (Backlog, error) {
	now := s.Clock.Millis()
	v := s.view(m, seg, now).as(sub.Name)
	if err := v.load(ctx); err != nil {
		return Backlog{}, err
	}
	if err := v.skipOld(ctx); err != nil {
		return Backlog{}, err
	}
	b := Backlog{End: v.head.Next, Sealed: v.head.Sealed}
	if start := sub.StartOffset(seg, v.head); settled == b.End || start >= b.End {
		b.Settled = true
		return b, nil
	}
	cur, err := s.cursor(ctx, record.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return Backlog{}, err
	}
	if cur == nil {
		cur = newCursor(sub, seg, v.head)
	}
	b.Settled = max(cur.Committed, v.start) >= b.End && cur.Leaves.End == 0
	due, err := s.firstDueLeaf(ctx, sub, cur, now)
	if err != nil {
		return Backlog{}, err
	}
	list := []unfinished{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: b.End}}}
	list = appendUnfinished(appendUnfinished(list, sub, cur, now), sub, due, now)
	// The cursor was read after the head, and may be ahead of it.
	b.Oldest, err = s.waitingSince(ctx, v, sub, slices.DeleteFunc(list, func(u unfinished) bool { return u.is != claimable || u.Lo >= b.End }))
	return b, err
}

// backlogReads bounds the pages and indexes of expired messages that are passed over to find one that waits.
const backlogReads = 2

// waitingSince is when the first message of list that matches and has not expired became visible; 0 if there
// is none. When its reads are used up it takes one that it has not looked at.
func (s *Service) waitingSince(ctx context.Context, v *view, sub *record.Subscription, list []unfinished) (queue.Millis, error) {
	c := census{view: v, reads: &allowance{most: backlogReads}, untilOldest: true, filter: sub.Filter.Headers}
	if len(c.filter) > 0 {
		c.reads.most = maxWave
	}
	if err := c.count(ctx, list); err != nil || !c.unseen {
		return c.oldest, err
	}
	newest, ok, err := s.refAt(ctx, v, v.head.Next-1)
	if err != nil || ok && v.expired(newest.Ref, v.now) && !newest.Ref.Dropped() {
		return 0, err // messages mostly expire in the order in which they came
	}
	return c.oldest, nil
}

// refAt is view.at, except that a page that cannot be read counts as absent.
func (s *Service) refAt(ctx context.Context, v *view, off queue.Offset) (segment.Located, bool, error) {
	loc, ok, err := v.at(ctx, max(off, v.start))
	if unreadable(err) {
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "a page of refs cannot be read", slog.Any("error", err))
		return segment.Located{}, false, nil
	}
	return loc, ok, err
}
