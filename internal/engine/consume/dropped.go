package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// droppedUnread counts the messages that a log's reader at offset from has missed because of truncation, a purge or retention.
// passed are the ranges that its read has passed over. Messages that expired, or were replaced by key, do not count.
func (v *view) droppedUnread(ctx context.Context, from queue.Offset, passed []record.OffsetRange) (uint64, error) {
	below, err := v.m.DroppedBelow(ctx, v.head, from, v.s.Topics.Retained)
	if err != nil {
		return 0, err
	}
	dropped := max(below, from) - from
	if v.keeps.Age == 0 {
		return uint64(dropped), nil
	}
	// The compactor has not come to these yet, but they are too old by the clock.
	for _, r := range passed {
		for off := max(r.Lo, v.start); off < r.Hi; {
			loc, ok, err := v.s.refAt(ctx, v, off)
			if err != nil {
				return 0, err
			}
			if !ok {
				break
			}
			end := min(r.Hi, loc.End())
			if v.lostByAge(loc.Ref) {
				dropped += end - off
			}
			off = end
		}
	}
	return uint64(dropped), nil
}

// lostByAge reports whether the retention age has ended a ref's messages while the reader could still have received them.
func (v *view) lostByAge(ref *record.Ref) bool {
	expiredFirst := ref.MaxExpires != 0 && ref.MaxExpires <= v.keeps.ExpiresAt(ref)
	return v.keeps.Expired(ref, v.now) && !expiredFirst && !v.foreign(ref)
}

// notTruncated returns the part of ranges, in a group's segment, that no truncation or purge of the topic has dropped.
func (g *group) notTruncated(ranges []record.OffsetRange) []record.OffsetRange {
	start := g.m.Topic.Start.At(g.seg.ID, g.seg.Epoch).Offset
	if start == 0 {
		return ranges
	}
	return without(union(ranges), []record.OffsetRange{{Hi: start}})
}
