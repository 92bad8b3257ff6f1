package backlog

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// backlogReads limits the pages and indexes of expired messages that Backlog reads to find a message that is waiting.
const backlogReads = 2

// Backlog describes the messages that are waiting for one subscription in one segment.
type Backlog struct {
	// Oldest is when the first message that can be claimed now became visible, or 0 if there is none. Messages that are
	// in flight, or hidden after a failure, do not count.
	Oldest queue.Millis
	// End is the offset after the segment's last message.
	End queue.Offset
	// Settled is true if no message below End is unfinished, and Sealed if no more will be appended.
	Settled, Sealed bool
	// LastClaim is record.Cursor.LastClaim if the backlog is not settled, and otherwise 0.
	LastClaim queue.Millis
}

// Backlog reads a subscription's state in one segment. The head and the cursor are read one after the other, while
// messages move.
//
// settled is the End of an earlier result for the same segment that was Settled, or 0. If the segment still ends there,
// the cost is one read. Otherwise it is two, plus one for each page that is needed to find the oldest message, usually
// none.
//
// Errors: NotFound if the segment is gone; the store's.
func (s *Service) Backlog(
	ctx context.Context, m *catalog.Map, sub *record.Subscription, seg *record.Segment, settled queue.Offset,
) (Backlog, error) {
	now := s.Clock.Millis()
	v := s.Views.NewView(m, seg, now).ForSubscription(sub)
	if err := v.LoadHead(ctx); err != nil {
		return Backlog{}, err
	}
	if err := v.SkipAged(ctx); err != nil {
		return Backlog{}, err
	}
	b := Backlog{End: v.Head.Next, Sealed: v.Head.Sealed}
	if start := sub.StartOffset(seg, v.Head); settled == b.End || start >= b.End {
		b.Settled = !v.IsBeyondHead(start)
		return b, nil
	}
	cur, err := s.Cursors.Read(ctx, record.CursorKey(sub.ID, seg.ID))
	if err != nil {
		return Backlog{}, err
	}
	if cur == nil {
		cur = cursors.Initial(sub, seg, v.Head)
	}
	b.Settled = cursors.IsSettled(v, cur)
	if !b.Settled {
		b.LastClaim = cur.LastClaim
	}
	leaf, err := s.oldestDueLeaf(ctx, sub, cur, now)
	if err != nil {
		return Backlog{}, err
	}
	ranges := []unfinishedRange{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: b.End}}}
	ranges = appendUnfinished(ranges, sub, cur, now)
	if leaf != nil {
		ranges = appendUnfinished(ranges, sub, leaf, now)
	}
	// The cursor was read after the head, and may be ahead of it.
	ranges = slices.DeleteFunc(ranges, func(r unfinishedRange) bool { return r.state != stateClaimable || r.Lo >= b.End })
	b.Oldest, err = s.oldestVisible(ctx, v, sub, ranges)
	return b, err
}

// TotalBacklog is Backlog for all segments together. It sets only Oldest and Settled.
func (s *Service) TotalBacklog(ctx context.Context, m *catalog.Map, sub *record.Subscription) (Backlog, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return Backlog{}, err
	}
	backlogs, err := parallel.Map(s.Cursors.UndrainedSegments(m, sub), func(seg *record.Segment) (Backlog, error) {
		return s.Backlog(ctx, m, sub, seg, 0)
	})
	total := Backlog{Settled: !m.Partial()}
	for _, b := range backlogs {
		total.Settled = total.Settled && b.Settled
		total.Oldest = queue.Earlier(total.Oldest, b.Oldest)
	}
	return total, err
}

// oldestVisible returns when the first message in ranges that matches the filter, has not expired and is not cancelled became visible, or
// 0 if there is none. If it runs out of reads, it uses a message that it has not examined.
func (s *Service) oldestVisible(ctx context.Context, v *logview.View, sub *record.Subscription, ranges []unfinishedRange) (queue.Millis, error) {
	counter := backlogCounter{view: v, reads: &readLimit{limit: backlogReads}, stopAtOldest: true, filter: sub.Filter.Headers}
	if len(counter.filter) > 0 {
		counter.reads.limit = cursors.MaxKeyReadAhead
	}
	if err := s.readCancelled(ctx, sub, &counter, ranges); err != nil {
		return 0, err
	}
	if err := counter.count(ctx, ranges); err != nil || !counter.upperBound {
		return counter.oldest, err
	}
	// Messages mostly expire in the order in which they arrived, so if the newest has expired, assume that all have.
	newest, ok, err := v.ReadableRefAt(ctx, v.Head.Next-1)
	if err != nil || ok && cursors.DroppedOf(v, newest.Ref, v.Now) == cursors.AllDropped && !newest.Ref.Dropped() {
		return 0, err
	}
	return counter.oldest, nil
}

// oldestDueLeaf returns the leaf with the lowest offsets that has messages due, or nil. It may miss a leaf that is
// behind many stale LeafDue records.
func (s *Service) oldestDueLeaf(ctx context.Context, sub *record.Subscription, cur *record.Cursor, now queue.Millis) (*record.Cursor, error) {
	if cur.Leaves.End == 0 {
		return nil, nil
	}
	q := record.LeavesDue(cur.Subscription, cur.Segment)
	q.Limit, q.IncludeDamaged = meta.MaxQueryLimit, true
	page, err := s.Meta.Query(ctx, q)
	if err != nil {
		return nil, err
	}
	var due []*record.LeafDue
	for _, item := range page.Items {
		if d, ok := item.Record.(*record.LeafDue); ok && d.At <= now {
			due = append(due, d)
		}
	}
	slices.SortFunc(due, func(a, b *record.LeafDue) int { return cmp.Compare(a.Leaf, b.Leaf) })
	due = slices.CompactFunc(due, func(a, b *record.LeafDue) bool { return a.Leaf == b.Leaf })
	var oldest *record.Cursor
	reads := readLimit{limit: cursors.MaxDueLeaves}
	for _, d := range due {
		// The name of a leaf without a chain has its first offset. Shared leaves can overlap.
		if named := (record.Cursor{Leaf: d.Leaf}); oldest != nil && named.Chain() == "" && named.LeafRange().Lo >= oldest.Committed {
			continue
		}
		if !reads.take() {
			break
		}
		leaf, err := s.Cursors.QueryLeaf(ctx, d.First())
		if err != nil {
			return nil, err
		}
		if leaf != nil && leaf.Due(sub) != 0 && leaf.Due(sub) <= now && (oldest == nil || leaf.Committed < oldest.Committed) {
			oldest = leaf
		}
	}
	return oldest, nil
}
