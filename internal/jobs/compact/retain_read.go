package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// undone gives the ranges of messages that a subscription has not finished in a segment, in no particular order; the last one may
// end with the segment. The first record is read before the leaves: what is moved to a leaf meanwhile is found twice, and never
// missed.
func (s *Service) undone(ctx context.Context, sub *record.Subscription, seg *record.Segment, head *record.Head) ([]record.OffsetRange, error) {
	if sub.StartsAfter(seg) {
		return nil, nil
	}
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, record.CursorKey(sub.ID, seg.ID))
	if queue.Is(err, queue.KindNotFound) {
		return []record.OffsetRange{{Lo: sub.StartOffset(seg, head), Hi: head.Next}}, nil
	}
	if err != nil {
		return nil, err
	}
	var out []record.OffsetRange
	next := cur.Committed
	for _, done := range cur.Done {
		out = append(out, record.OffsetRange{Lo: next, Hi: done.Lo})
		next = done.Hi
	}
	out = append(out, record.OffsetRange{Lo: next, Hi: max(next, head.Next)})
	if cur.Leaves.End == 0 {
		return out, nil
	}
	for leaf, err := range meta.Records[*record.Cursor](ctx, s.Meta, record.AllLeaves(sub.ID, seg.ID)) {
		if err != nil {
			return nil, err
		}
		for _, cl := range leaf.Claims {
			for _, p := range cl.Parts {
				out = append(out, p.OffsetRange)
			}
		}
		for i := range leaf.Retries {
			out = append(out, leaf.Retries[i].OffsetRange)
		}
	}
	return out, nil
}

// committed is the offset below which a subscription has finished everything in a segment.
func (s *Service) committed(ctx context.Context, sub *record.Subscription, seg *record.Segment, head *record.Head) (queue.Offset, error) {
	ranges, err := s.undone(ctx, sub, seg, head)
	first := head.Next
	for _, r := range ranges {
		if r.Lo < r.Hi {
			first = min(first, r.Lo)
		}
	}
	return first, err
}

// consumed is the offset below which all subscriptions have finished everything in a segment. If there are none, or too many
// for a transaction to make sure of, it is the start.
func (v *visit) consumed(ctx context.Context, l *log) (queue.Offset, error) {
	if len(v.subs) == 0 || len(v.subs) > queue.MaxRetentionSubscriptions {
		return l.head.Start, nil
	}
	first := l.head.Next
	for _, sub := range v.subs {
		at, err := v.committed(ctx, sub, l.Segment, l.head)
		if err != nil {
			return 0, err
		}
		first = min(first, at)
	}
	return first, nil
}

// unread counts the messages that each subscription loses, by its name.
func (v *visit) unread(ctx context.Context, logs []*log) (map[string]uint64, error) {
	out := make(map[string]uint64)
	for _, l := range logs {
		if err := v.addUnread(ctx, l, out); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// addUnread adds to out what each subscription loses in one segment.
func (v *visit) addUnread(ctx context.Context, l *log, out map[string]uint64) error {
	lost := record.JoinRanges(l.lost)
	if len(lost) == 0 {
		return nil
	}
	for _, sub := range v.subs {
		ranges, err := v.undone(ctx, sub, l.Segment, l.head)
		if err != nil {
			return err
		}
		for _, r := range record.JoinRanges(ranges) {
			for _, of := range lost {
				if lo, hi := max(r.Lo, of.Lo), min(r.Hi, of.Hi); lo < hi {
					out[sub.Name] += uint64(hi - lo)
				}
			}
		}
	}
	return nil
}
