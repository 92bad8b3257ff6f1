package scale

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Change describes a manual split or merge that was made or, for a dry run, that would be made.
type Change struct {
	Topic  string
	Action record.Action
	// Segments are replaced by the new segments in Successors, which own Ranges. Successors is empty after a dry run.
	Segments, Successors []queue.SegmentID
	Ranges               []queue.SlotRange
	DryRun               bool
}

// SplitRequest asks for a manual split.
type SplitRequest struct {
	Topic   string
	Segment queue.SegmentID
	// Into is the number of parts, 2 to queue.MaxSplit. They get equal shares of the recent load, or of the slots if
	// there was little load. Alternatively, At lists the slots to cut at, in ascending order. The default is two parts.
	Into   int
	At     []queue.Slot
	DryRun bool
}

// Split splits an open segment regardless of its load. The leader may merge the parts later if they are cold.
//
// Errors: NotFound with CodeTopicNotFound or CodeSegmentNotFound; Invalid for into, at, or a range that cannot be
// divided; Conflict if the segment is sealed, the topic would exceed its maximum, or the topic keeps changing; Sealed
// if the topic is sealed; store errors. After OutcomeUnknown, list the segments to learn the outcome.
func (s *Service) Split(ctx context.Context, req SplitRequest) (Change, error) {
	if req.Into != 0 && (req.Into < 2 || req.Into > queue.MaxSplit) {
		return Change{}, queue.Invalid("into", queue.Bound(req.Into, 2, queue.MaxSplit), "must be 2 to %d", queue.MaxSplit)
	}
	if req.Into != 0 && len(req.At) > 0 {
		return Change{}, queue.Invalid("at", nil, "cannot be used together with into")
	}
	if n := len(req.At); n >= queue.MaxSplit {
		return Change{}, queue.Invalid("at", queue.MaxSplit-1, "has %d slots, more than %d", n, queue.MaxSplit-1)
	}
	return s.applyManual(ctx, req.Topic, req.DryRun, func(m *catalog.Map) (*change, error) { return s.planSplit(ctx, m, req) })
}

func (s *Service) planSplit(ctx context.Context, m *catalog.Map, req SplitRequest) (*change, error) {
	seg, err := openSegment(m, req.Segment)
	if err != nil {
		return nil, err
	}
	ranges, err := s.rangesOf(ctx, m, seg, req)
	if err != nil {
		return nil, err
	}
	if n, most := len(m.Open)+len(ranges)-1, s.Catalog.Policy(m).Max; n > most {
		return nil, conflict("split segment", req.Topic, queue.CodeSegmentBounds,
			"the topic would have %d segments, more than its maximum of %d", n, most)
	}
	return s.newChange(m, &record.Event{Action: record.ActionSplit, Reason: manualReason}, []*record.Segment{seg}, ranges), nil
}

func (s *Service) rangesOf(ctx context.Context, m *catalog.Map, seg *record.Segment, req SplitRequest) ([]queue.SlotRange, error) {
	if len(req.At) > 0 {
		points := make([]uint32, len(req.At))
		last := seg.Range.Lo
		for i, p := range req.At {
			points[i] = uint32(p)
			if points[i] <= last || points[i] >= seg.Range.Hi {
				return nil, queue.Invalid("at", nil,
					"must be ascending slots within the segment's range %v, excluding its first slot", seg.Range)
			}
			last = points[i]
		}
		return divide(seg.Range, points), nil
	}
	heads, err := s.Catalog.Heads(ctx, m, []*record.Segment{seg})
	if err != nil {
		return nil, err
	}
	_, last, err := s.samples(ctx, m.ID())
	if err != nil {
		return nil, err
	}
	known := last[seg.ID]
	measured := measure(seg, heads[0], known.sample, known.at, s.Clock.Millis()).forecast(s.Catalog.Policy(m))
	ranges := measured.cut(max(req.Into, 2))
	if len(ranges) < 2 {
		return nil, queue.Invalid("segment", nil, "has the range %v, which cannot be divided", seg.Range)
	}
	return ranges, nil
}

// MergeRequest asks for a manual merge.
type MergeRequest struct {
	Topic string
	// Segments are 2 to queue.MaxSplit adjacent open segments, in any order.
	Segments []queue.SegmentID
	DryRun   bool
}

// Merge merges adjacent open segments into one.
//
// Errors: as for Split; Invalid (field "segments") if they are not adjacent; Conflict if the topic would fall below its
// minimum.
func (s *Service) Merge(ctx context.Context, req MergeRequest) (Change, error) {
	if n := len(req.Segments); n < 2 || n > queue.MaxSplit {
		return Change{}, queue.Invalid("segments", queue.Bound(n, 2, queue.MaxSplit), "has %d, not 2 to %d", n, queue.MaxSplit)
	}
	return s.applyManual(ctx, req.Topic, req.DryRun, func(m *catalog.Map) (*change, error) { return s.planMerge(m, req) })
}

func (s *Service) planMerge(m *catalog.Map, req MergeRequest) (*change, error) {
	parents := make([]*record.Segment, len(req.Segments))
	for i, id := range req.Segments {
		var err error
		if parents[i], err = openSegment(m, id); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(parents, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	for i, p := range parents[1:] {
		if p.Range.Lo != parents[i].Range.Hi {
			return nil, queue.Invalid("segments", nil, "%s and %s are not adjacent", parents[i].ID, p.ID)
		}
	}
	if n, least := len(m.Open)-len(parents)+1, s.Catalog.Policy(m).Min; n < least {
		return nil, conflict("merge segments", req.Topic, queue.CodeSegmentBounds,
			"the topic would have %d segments, fewer than its minimum of %d", n, least)
	}
	whole := queue.SlotRange{Lo: parents[0].Range.Lo, Hi: parents[len(parents)-1].Range.Hi}
	return s.newChange(m, &record.Event{Action: record.ActionMerge, Reason: manualReason}, parents, []queue.SlotRange{whole}), nil
}

const (
	// manualReason is the reason in the event of a manual change.
	manualReason = "by hand"
	// maxReplans bounds how often a manual change is planned again.
	maxReplans = 10
)

// applyManual commits the change that plan returns for the topic's Map. If the topic was changed concurrently, even in
// other segments, it plans again, because the change may no longer be possible.
func (s *Service) applyManual(ctx context.Context, topic string, dryRun bool, plan func(*catalog.Map) (*change, error)) (Change, error) {
	var result Change
	err := meta.Retry(ctx, s.IDs, topic, 1+maxReplans, func() error {
		m, err := s.Catalog.Reload(ctx, topic)
		if err != nil {
			return err
		}
		c, err := plan(m)
		if err != nil {
			return err
		}
		result = Change{Topic: m.Name, Action: c.event.Action, Segments: c.event.Segments, Ranges: c.event.Ranges, DryRun: dryRun}
		if dryRun {
			return nil
		}
		// Have the leader watch the topic, so that it undoes the change once the load allows.
		request := &record.RebalanceRequest{Topic: m.ID(), Name: m.Name, Written: c.event.At}
		c.ops = append(c.ops, meta.Put{Record: request, Version: meta.NewVersion(s.IDs)})
		after, err := s.commit(ctx, c, s.transact)
		if err != nil {
			return err
		}
		s.trimAfterManual(ctx, after.Topic.Epoch)
		result.Successors = c.event.Successors
		return nil
	})
	if err != nil {
		return Change{}, err
	}
	return result, nil
}

// openSegment returns the segment with the given ID, or an error if it cannot be split or merged.
func openSegment(m *catalog.Map, id queue.SegmentID) (*record.Segment, error) {
	seg := m.Segment(id)
	switch {
	case seg == nil:
		return nil, &queue.Error{
			Op: "change segments", Subject: m.Name, Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound,
			Message: "the topic has no segment " + string(id),
		}
	case m.Topic.State != record.TopicOpen:
		return nil, m.CheckWriter("change segments", "")
	case seg.Sealed != 0:
		return nil, conflict("change segments", m.Name, queue.CodeSegmentSealed, "segment %s is sealed", id)
	}
	return seg, nil
}

// conflict returns the error for a change that the topic's state does not allow. Retrying it unchanged does not help.
func conflict(op, subject string, code queue.Code, format string, args ...any) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindConflict, Code: code, Message: fmt.Sprintf(format, args...)}
}
