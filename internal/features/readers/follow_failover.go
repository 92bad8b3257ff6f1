package readers

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A failover can take back a split, a merge or a seal. A group's record goes back with them, because it is in the same
// database. The cursor of a reader without a group does not, so it has a snapshot from which the new primary repairs it.

// snapshot describes the topic as the primary that issued a cursor had it. It is zero unless history is enabled.
type snapshot struct {
	// Issuer identifies that primary.
	Issuer history.Token `json:"i"`
	// Segments has the pending segments and those of the topic's Map.
	Segments map[queue.SegmentID]seenSegment `json:"s"`
}

// seenSegment is the end of a finished segment, or else the offset at which the reader begins the segment.
type seenSegment struct {
	Finished bool         `json:"f,omitempty"`
	Offset   queue.Offset `json:"o,omitempty"`
	// History is empty for offset 0, which is valid on every primary.
	History history.Token `json:"h,omitempty"`
}

func (s snapshot) valid() bool {
	for id, seen := range s.Segments {
		if !queue.ValidID(string(id)) || seen.History.Validate() != nil {
			return false
		}
	}
	return s.Issuer.Validate() == nil
}

// takeSnapshot returns the snapshot for the next cursor. Positions that the previous snapshot has keep their tokens, so
// that the first read of such a segment validates its offset.
func (p *progress) takeSnapshot(ctx context.Context, previous snapshot) (snapshot, error) {
	if !p.s.History.CanFailOver() {
		return snapshot{}, nil
	}
	segments := make(map[queue.SegmentID]seenSegment)
	for _, seg := range p.m.Segments {
		segments[seg.ID] = seenSegment{Finished: catalog.SortKey(seg) <= p.After}
	}
	for _, seg := range p.Pending {
		segments[seg.ID] = seenSegment{Offset: seg.Offset, History: previous.Segments[seg.ID].History}
	}
	var unread []queue.SegmentID
	for _, id := range slices.Sorted(maps.Keys(segments)) {
		switch seen := segments[id]; {
		case seen.Finished && previous.Segments[id].Finished:
			segments[id] = previous.Segments[id]
		case seen.Finished, seen.Offset > 0 && seen.History == "":
			unread = append(unread, id)
		}
	}
	heads, err := p.heads(ctx, unread)
	for id, h := range heads {
		seen := segments[id]
		if seen.Finished {
			seen.Offset = h.Next
		}
		if seen.Offset > 0 {
			seen.History = p.s.History.TokenOf(h)
		}
		segments[id] = seen
	}
	return snapshot{Issuer: p.s.History.TokenOf(nil), Segments: segments}, err
}

// rollBack repairs the progress in a cursor of another primary. It forgets the segments that were lost, and makes finished
// segments pending again if their seals may have been lost. Those resume at the end that the reader saw, or at their start
// if the snapshot does not have them.
func (p *progress) rollBack(ctx context.Context, seen snapshot) error {
	if err := p.reload(ctx); err != nil {
		return err
	}
	heads, err := p.heads(ctx, slices.Sorted(maps.Keys(seen.Segments)))
	if err != nil {
		return err
	}
	// Each split or merge begins an epoch, and gives its segments random IDs. So a segment that still exists shows that both
	// primaries have the same changes up to its epoch.
	var common queue.Epoch
	var reopen []queue.SegmentID
	ends := make(map[queue.SegmentID]queue.Offset)
	for id, h := range heads {
		common = max(common, h.Epoch)
		if at := seen.Segments[id]; at.Finished {
			ends[id] = at.Offset
			if p.s.History.Resume(h, at.History, at.Offset) < h.Next {
				reopen = append(reopen, id)
			}
		}
	}
	p.Pending = slices.DeleteFunc(p.Pending, func(seg record.PendingSegment) bool { return seg.Epoch > common })
	p.After = min(p.After, endOf(common))

	open, err := p.openSince(ctx, common)
	if err != nil {
		return err
	}
	reopen = append(reopen, open...)
	slices.Sort(reopen)
	segs, err := p.m.FindEach(ctx, slices.Compact(reopen))
	if err != nil {
		return err
	}
	p.add(slices.DeleteFunc(segs, func(seg *record.Segment) bool { return catalog.SortKey(seg) > p.After }), ends)
	return nil
}

// openSince returns the segments that were open in the given epoch or a later one, possibly with duplicates.
func (p *progress) openSince(ctx context.Context, epoch queue.Epoch) (ids []queue.SegmentID, _ error) {
	for _, seg := range p.m.Open {
		ids = append(ids, seg.ID)
	}
	later, err := p.m.List(ctx, endOf(epoch), 0, false)
	for _, seg := range later {
		ids = append(ids, seg.Predecessors...)
	}
	return ids, err
}
