package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// groupProgress is how far a reader group has read.
type groupProgress struct {
	// after is record.ReaderGroup.After, and checkpoints has the offsets in the pending segments.
	after       string
	checkpoints map[queue.SegmentID]queue.Offset
}

// unreadFrom returns the first offset of a segment that the group has not read.
func (g *groupProgress) unreadFrom(sc *segmentCut) queue.Offset {
	offset, pending := g.checkpoints[sc.ID]
	if !pending && record.ArchiveSK(sc.Epoch, sc.ID) <= g.after {
		return sc.head.Next
	}
	return offset
}

// readerGroups returns the progress of the topic's reader groups, which it reads once per pass. Checkpoints only advance, so
// records from different moments give a lower bound.
func (rp *retentionPass) readerGroups(ctx context.Context) (map[string]*groupProgress, error) {
	if rp.groups != nil {
		return rp.groups, nil
	}
	groups := make(map[string]*groupProgress)
	for item, err := range meta.Items(ctx, rp.Meta, meta.Range{PK: record.ReadersPK(rp.topic.ID)}) { // groups sort before members
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.ReaderGroup:
			if r.Deleted == 0 {
				groups[r.Name] = newGroupProgress(r)
			}
		case *record.ReaderMember:
			if g := groups[r.Group]; g != nil {
				g.addLeases(r.Leases)
			}
		}
	}
	rp.groups = groups
	return groups, nil
}

func newGroupProgress(r *record.ReaderGroup) *groupProgress {
	g := &groupProgress{after: r.After, checkpoints: make(map[queue.SegmentID]queue.Offset, len(r.Pending))}
	for _, seg := range r.Pending {
		g.checkpoints[seg.ID] = seg.Offset
	}
	return g
}

func (g *groupProgress) addLeases(leases []record.SegmentLease) {
	for _, l := range leases {
		if _, pending := g.checkpoints[l.Segment]; pending {
			g.checkpoints[l.Segment] = l.Offset
		}
	}
}

// readByGroups returns the offset below which all reader groups have read a segment.
func (rp *retentionPass) readByGroups(ctx context.Context, sc *segmentCut) (queue.Offset, error) {
	groups, err := rp.readerGroups(ctx)
	first := sc.head.Next
	for _, g := range groups {
		first = min(first, g.unreadFrom(sc))
	}
	return first, err
}
