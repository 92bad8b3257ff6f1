package readers

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A group holds nothing back, so truncation, a purge or retention can pass its checkpoint. The messages in between are counted
// in the transaction that moves the checkpoint over them, so a repeated call does not count them twice.

// countDropped counts the dropped messages that a checkpoint passes on its way through moved. reported is the offset below which
// the member has found messages dropped: a read also leaves out those that are too old by the clock, which the head does not show.
func (p *progress) countDropped(ctx context.Context, h *record.Head, moved record.OffsetRange, reported queue.Offset) error {
	if moved.Lo == moved.Hi {
		return nil
	}
	below, err := p.m.DroppedBelow(ctx, h, moved.Lo, p.s.Topics.Retained)
	if end := min(max(below, reported), moved.Hi); err == nil && end > moved.Lo {
		p.DroppedUnread, p.changed = p.DroppedUnread+uint64(end-moved.Lo), true
	}
	return err
}

// droppedAhead returns the first readable offset after a checkpoint, and how many dropped messages lie before it.
func (p *progress) droppedAhead(ctx context.Context, h *record.Head, checkpoint queue.Offset) (first queue.Offset, dropped uint64, _ error) {
	below, err := p.m.DroppedBelow(ctx, h, checkpoint, p.s.Topics.Retained)
	if err != nil {
		return 0, 0, err
	}
	if first, err = p.s.Topics.FirstReadable(ctx, p.m, h, checkpoint); err != nil {
		return 0, 0, err
	}
	tooOld := first - min(first, max(h.Start, checkpoint))
	return first, uint64(max(below, checkpoint) - checkpoint + tooOld), nil
}
