package readers

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// statusWindow replaces pendingWindow for a status. It can be larger because a status is not stored.
const statusWindow = 2_000

// Status describes the progress of a group.
type Status struct {
	// Now is when the status was read.
	Now, Created queue.Millis
	// MaxLatency is 0 unless the group declares one.
	MaxLatency time.Duration
	Members    []*Member
	// Segments are the unfinished segments, oldest first. Partial is true if there are more.
	Segments []SegmentStatus
	Partial  bool
	// DroppedUnread and RemovedSegments are as in record.ReaderGroup, but include the losses that the checkpoints have
	// not passed yet.
	DroppedUnread, RemovedSegments uint64
	// truncatedAhead counts the messages after the checkpoints that a truncation or a purge has dropped.
	truncatedAhead uint64
}

// SegmentStatus describes the progress of a group in one segment.
type SegmentStatus struct {
	Segment queue.SegmentID
	// Member holds the lease. It is empty if the segment is not leased.
	Member string
	// Offset is the checkpoint, or the first readable offset if that is higher.
	Offset, End queue.Offset
	// Waiting is true if older segments have to be finished first.
	Waiting bool
}

// Status returns the progress of a group. It writes nothing.
//
// Errors: NotFound with CodeTopicNotFound or CodeGroupNotFound.
func (s *Service) Status(ctx context.Context, topic, name string) (Status, error) {
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return Status{}, err
	}
	g, err := s.loadExisting(ctx, topic, m, name)
	if err != nil {
		return Status{}, err
	}
	out, _, err := g.status(ctx)
	return out, err
}

// status also returns the heads that it has read.
func (g *group) status(ctx context.Context) (Status, map[queue.SegmentID]*record.Head, error) {
	if err := g.extend(ctx, statusWindow); err != nil {
		return Status{}, nil, err
	}
	out := Status{Now: g.s.Clock.Millis(), Created: g.Created, Members: g.members, Segments: g.checkpoints(), Partial: !g.coversMap()}
	out.MaxLatency = g.MaxLatency()
	ids := make([]queue.SegmentID, len(out.Segments))
	for i, seg := range out.Segments {
		ids[i] = seg.Segment
	}
	heads, err := g.heads(ctx, ids)
	if err != nil {
		return Status{}, nil, err
	}
	out.DroppedUnread, out.RemovedSegments = g.DroppedUnread, g.RemovedSegments
	for i, id := range ids {
		seg, h := &out.Segments[i], heads[id]
		if h == nil {
			out.RemovedSegments++
			continue
		}
		first, dropped, err := g.droppedAhead(ctx, h, seg.Offset)
		if err != nil {
			return Status{}, nil, err
		}
		out.truncatedAhead += g.truncatedIn(h, record.OffsetRange{Lo: seg.Offset, Hi: h.Next})
		seg.Offset, seg.End, out.DroppedUnread = first, h.Next, out.DroppedUnread+dropped
	}
	return out, heads, nil
}

// checkpoints returns the pending segments. Their End is the checkpoint too, because it reads no head.
func (g *group) checkpoints() []SegmentStatus {
	segments := make([]SegmentStatus, len(g.Pending))
	byID := make(map[queue.SegmentID]*SegmentStatus, len(segments))
	for i, seg := range g.Pending {
		segments[i] = SegmentStatus{Segment: seg.ID, Offset: seg.Offset, End: seg.Offset, Waiting: true}
		byID[seg.ID] = &segments[i]
	}
	for _, seg := range g.ready() {
		byID[seg.ID].Waiting = false
	}
	for _, member := range g.members {
		for _, l := range member.Leases {
			if seg := byID[l.Segment]; seg != nil {
				*seg = SegmentStatus{Segment: l.Segment, Member: member.ID, Offset: l.Offset, End: l.Offset}
			}
		}
	}
	return segments
}

// List returns up to limit groups of a topic whose names sort after cursor, ordered by name. next is empty after the
// last page.
//
// Errors: NotFound with CodeTopicNotFound; Invalid.
func (s *Service) List(ctx context.Context, topic, cursor string, limit int) (page []*record.ReaderGroup, next string, _ error) {
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	if cursor != "" && queue.ValidateSubscriptionName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
	}
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return nil, "", err
	}
	q := record.ReaderGroupsAfter(m.ID(), cursor)
	q.Limit, q.IncludeDamaged = min(limit+1, meta.MaxQueryLimit), true
	for g, err := range meta.Records[*record.ReaderGroup](ctx, s.Meta, q) {
		switch {
		case err != nil:
			return nil, "", err
		case len(page) == limit:
			return page, page[limit-1].Name, nil
		case g.Deleted == 0:
			page = append(page, g)
		}
	}
	return page, "", nil
}

// Delete deletes a group with its checkpoints and members. Errors are as for Status.
func (s *Service) Delete(ctx context.Context, topic, name string) error {
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return err
	}
	partial := false // an attempt that is retried may have deleted some members of a large group
	err = s.retry(ctx, record.ReaderGroupKey(m.ID(), name), func(attempt int) error {
		g, err := s.load(ctx, topic, m, name)
		switch {
		case err != nil:
			return err
		case g.version != 0:
			err = g.erase(ctx)
			if _, failed := meta.AsConditionFailed(err); failed && len(g.members) >= meta.MaxTransactOps {
				partial = true
			}
			return err
		case attempt == 0:
			return noGroup(name)
		}
		return nil
	})
	return queue.Unsure(err, partial)
}
