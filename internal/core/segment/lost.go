package segment

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lostPrefix starts the payload ID of a placeholder ref. No payload record has such an ID.
const lostPrefix = "lost-"

// LostRef returns a placeholder for the messages from offset on whose page is missing or damaged. It ends at the next
// page or the tail at the latest. It points to a payload that does not exist, so readers treat the messages like any
// others whose data is missing, and can continue after them.
func (l *Log) LostRef(ctx context.Context, head *record.Head, offset queue.Offset) (Located, error) {
	end := min(head.TailFirst, offset+queue.MaxBatchRecords)
	next, err := l.meta.Query(ctx, record.NextPage(head.Segment, offset))
	if err != nil {
		return Located{}, err
	}
	if len(next.Items) > 0 {
		if first, ok := record.PageStart(next.Items[0].Record.Key()); ok {
			end = min(end, first)
		}
	}
	ref := &record.Ref{
		Kind: record.RefBatch, Inline: true, Count: uint32(end - offset),
		Object: lostPrefix + queue.MessageID{Segment: head.Segment, Offset: offset}.String(),
		// The real time is unknown. The latest possible one keeps retention from discarding the messages early.
		Created: head.LastAppend,
	}
	return Located{Offset: offset, Ref: ref, source: source{segment: head.Segment, first: offset}}, nil
}

// Lost reports whether the ref is a placeholder from LostRef, or a dead letter of one.
func (l Located) Lost() bool { return l.Ref.Inline && strings.HasPrefix(l.Ref.Object, lostPrefix) }

// lostCheck is Located.Check for a placeholder, which has no bytes that need an owner.
func (l Located) lostCheck() meta.Op {
	return meta.Check{Key: record.PayloadKey(l.Ref.Object), If: meta.Absent(), Kind: meta.KindPayload}
}
