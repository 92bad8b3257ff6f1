package quota

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// unreadBytes returns the size of the messages that the slowest reader group has not read, or of all if there is no group.
func (m *measurement) unreadBytes(ctx context.Context) (slowest uint64, _ error) {
	positions, err := m.ReaderGroupPositions(ctx, m.topic)
	if err != nil {
		return 0, err
	}
	if len(positions) == 0 {
		return m.storedBytes(ctx)
	}
	unfinished := make(map[queue.SegmentID]queue.Offset)
	for _, position := range positions {
		maps.Copy(unfinished, position)
	}
	segments, err := m.topic.FindEach(ctx, slices.Sorted(maps.Keys(unfinished)))
	if err != nil {
		return 0, err
	}
	if err := m.readHeads(ctx, segments); err != nil {
		return 0, err
	}
	m.records += len(positions)
	for _, position := range positions {
		var total uint64
		for _, seg := range segments {
			checkpoint, ok := position[seg.ID]
			if !ok {
				continue
			}
			bytes, err := m.bytesIn(ctx, seg.ID, []record.OffsetRange{{Lo: checkpoint, Hi: queue.MaxOffset}})
			if err != nil {
				return 0, err
			}
			total += bytes
		}
		slowest = max(slowest, total)
	}
	return slowest, nil
}
