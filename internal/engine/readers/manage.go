package readers

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// statusWindow is window for a status, which is not stored.
const statusWindow = 2_000

// Status is how far a group has come.
type Status struct {
	Created queue.Millis
	Members []*Member
	// Segments are those that are not finished, the oldest first. If Partial, more follow.
	Segments []SegmentStatus
	Partial  bool
	// DroppedUnread and RemovedSegments are as in meta.ReaderGroup, with what lies ahead of the checkpoints.
	DroppedUnread, RemovedSegments uint64
}

// SegmentStatus is how far a group has come in a segment.
type SegmentStatus struct {
	Segment queue.SegmentID
	// Member has the lease; empty if nobody has.
	Member string
	// Offset is the checkpoint, or the first readable offset if that is higher.
	Offset, End queue.Offset
	// Waiting says that older segments have to be finished first.
	Waiting bool
}

// Status shows a group, and writes nothing. Errors: NotFound with CodeTopicNotFound or CodeGroupNotFound.
func (s *Service) Status(ctx context.Context, topic, name string) (Status, error) {
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return Status{}, err
	}
	g, err := s.existing(ctx, topic, m, name)
	if err != nil {
		return Status{}, err
	}
	if err := g.extend(ctx, statusWindow); err != nil {
		return Status{}, err
	}
	out := Status{Created: g.Created, Members: g.members, Segments: make([]SegmentStatus, len(g.Pending)), Partial: !g.whole()}
	ids := make([]queue.SegmentID, len(g.Pending))
	byID := make(map[queue.SegmentID]*SegmentStatus, len(ids))
	for i, seg := range g.Pending {
		out.Segments[i] = SegmentStatus{Segment: seg.ID, Offset: seg.Offset, End: seg.Offset, Waiting: true}
		ids[i], byID[seg.ID] = seg.ID, &out.Segments[i]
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
	heads, err := g.heads(ctx, ids)
	if err != nil {
		return Status{}, err
	}
	out.DroppedUnread, out.RemovedSegments = g.DroppedUnread, g.RemovedSegments
	for _, id := range ids {
		seg, h := byID[id], heads[id]
		if h == nil {
			out.RemovedSegments++
			continue
		}
		first, dropped, err := g.droppedAhead(ctx, h, seg.Offset)
		if err != nil {
			return Status{}, err
		}
		seg.Offset, seg.End, out.DroppedUnread = first, h.Next, out.DroppedUnread+dropped
	}
	return out, nil
}

// List gives up to limit groups of a topic, by name, from the first after cursor; next is empty at the end. Errors: NotFound with
// CodeTopicNotFound; Invalid.
func (s *Service) List(ctx context.Context, topic, cursor string, limit int) (page []*record.ReaderGroup, next string, _ error) {
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	if cursor != "" && queue.ValidateSubscriptionName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not one that this call has given")
	}
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return nil, "", err
	}
	q := record.ReaderGroupsAfter(m.ID(), cursor)
	q.Limit = min(limit+1, meta.MaxQueryLimit)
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

// Delete removes a group with its checkpoints and members. Errors as Status.
func (s *Service) Delete(ctx context.Context, topic, name string) error {
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return err
	}
	return s.persist(ctx, record.ReaderGroupKey(m.ID(), name), func(try int) error {
		g, err := s.load(ctx, topic, m, name)
		switch {
		case err != nil:
			return err
		case g.version != 0:
			return g.erase(ctx)
		case try == 0:
			return noGroup(name)
		}
		return nil
	})
}
