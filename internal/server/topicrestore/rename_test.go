package topicrestore

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// A reader group has finished the segments up to a sort key, which may be that of a segment that retention has removed.
func TestSortKeyKeepsTheSameSegmentsBehindIt(t *testing.T) {
	ids := teststore.New(t, teststore.Options{}).IDs
	positions := []string{"", record.ArchiveSK(2, ""), record.ArchiveSK(2, "0")}
	var segments []*record.Segment
	for i := range 30 {
		seg := &record.Segment{ID: ids.Segment(), Epoch: queue.Epoch(1 + i%3)}
		segments = append(segments, seg)
		positions = append(positions, record.ArchiveSK(seg.Epoch, seg.ID), record.ArchiveSK(seg.Epoch, ids.Segment()))
	}
	n := newRenamer(ids.Topic(), segments)
	for _, position := range positions {
		for _, seg := range segments {
			want := record.ArchiveSK(seg.Epoch, seg.ID) <= position
			if got := record.ArchiveSK(seg.Epoch, n.segmentID(seg.ID)) <= n.sortKey(position); got != want {
				t.Errorf("segment %s is behind %q: %v, want %v", seg.ID, position, got, want)
			}
		}
	}
}
