package compact

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// An object is deleted with its last message, so one message could keep any number of dropped ones in storage. Repacking
// prevents that with one rule: a message is copied out of its object unless all messages of that object are readable in
// the same segment, or wait in the same delayed entry (docs/internals/decisions/0076).
//
// repack_quiet.go skips unchanged topics, repack_scan.go finds the refs that break the rule, and repack_copy.go and
// repack_delayed.go copy their messages.

// RepackInterval is the interval between calls of Repack. A tail that one call rolls is old enough for the next.
const RepackInterval = queue.CompactAge

// repackState is what Repack keeps between calls. Losing it costs one scan of all pages.
type repackState map[queue.TopicID]repackedTopic

type repackedTopic struct {
	// segments includes all segments of the topic while it has this epoch.
	epoch    queue.Epoch
	segments []queue.SegmentID
	progress map[queue.SegmentID]repackProgress
}

// repackProgress says that the refs below next followed the rule while the segment had these readable ranges.
type repackProgress struct {
	readable readableRanges
	next     queue.Offset
}

// Repack copies messages out of the objects that they share with messages of a different lifetime, so that those objects
// can be deleted. It does nothing where requests are paid. It does not stop at a failure, and returns all errors joined.
func (s *Service) Repack(ctx context.Context) error {
	if s.SaveCalls {
		return nil
	}
	ids, err := s.topicsWithMessages(ctx)
	if err != nil {
		return err
	}
	var errs []error
	before := *cmp.Or(s.repacked.Load(), &repackState{})
	topics := make(repackState, len(ids))
	for _, id := range ids {
		topics[id] = before[id]
	}
	var p pacer
	for batch := range slices.Chunk(ids, meta.MaxGetKeys) {
		unchanged := s.unchangedTopics(ctx, batch, topics, &p)
		for _, id := range batch {
			topic, state := unchanged[id], topics[id]
			if topic != nil && !topic.EverDelayed() || !s.hasTime(ctx) {
				continue
			}
			s.pace(ctx, &p)
			if topic != nil && !topic.NeedsPromotion(s.Clock.Millis()) { // otherwise the heads must be read after the entries
				err = s.repackDelayed(ctx, topic)
			} else {
				state.progress, err = s.repackTopic(ctx, id, state.progress)
				topics[id] = state
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("repack topic %s: %w", id, err))
			}
		}
	}
	s.repacked.Store(&topics)
	return errors.Join(errs...)
}

// topicsWithMessages lists the named topics, and the deleted ones, which forks may read. Unlike a search for orphans, it
// may miss a topic that is damaged or being renamed.
func (s *Service) topicsWithMessages(ctx context.Context) ([]queue.TopicID, error) {
	ids := make(map[queue.TopicID]bool)
	for _, pk := range []string{record.NamespacePK, record.WorkPK(0)} {
		for item, err := range meta.Items(ctx, s.Meta, meta.Range{PK: pk, Limit: listLimit, IncludeDamaged: true}) {
			if err != nil {
				return nil, err
			}
			switch r := item.Record.(type) {
			case *record.Name:
				ids[r.Topic] = true
			case *record.Removal:
				ids[r.Topic] = true
			}
		}
	}
	delete(ids, "") // links
	return slices.Sorted(maps.Keys(ids)), nil
}

// repackTopic repacks the delayed entries and segments of a topic. It returns the new progress even after an error.
func (s *Service) repackTopic(
	ctx context.Context, id queue.TopicID, before map[queue.SegmentID]repackProgress,
) (map[queue.SegmentID]repackProgress, error) {
	topic, err := s.readTopic(ctx, id)
	if err != nil || topic.ID == "" || topic.State == record.TopicDeleting && len(topic.Forks) == 0 {
		return before, err
	}
	// The entries come first, so that a message that is promoted in the meantime is found in its segment.
	errs := []error{s.repackDelayed(ctx, topic)}
	forks, err := s.descendantsOf(ctx, topic)
	if errors.Is(err, errForksChanged) {
		return before, errors.Join(errs...)
	}
	var heads []meta.Item
	if err == nil {
		heads, err = s.headsOf(ctx, id)
	}
	if err != nil {
		return before, errors.Join(append(errs, err)...)
	}
	after := make(map[queue.SegmentID]repackProgress, len(heads))
	for _, item := range heads {
		if head, ok := item.Record.(*record.Head); ok && head.Next > 0 {
			sr := &segmentRepack{Service: s, head: head, readable: readableRangesOf(topic, forks, head)}
			after[head.Segment], err = sr.run(ctx, before[head.Segment])
			errs = append(errs, err)
		}
	}
	return after, errors.Join(errs...)
}

func (s *Service) headsOf(ctx context.Context, id queue.TopicID) ([]meta.Item, error) {
	segments, _, err := s.segmentsOf(ctx, id)
	if err != nil {
		return nil, err
	}
	return meta.GetEach(ctx, s.Meta, segments, func(seg *record.Segment) meta.Key { return record.HeadKey(seg.ID) })
}

// segmentRepack is the work of one call of Repack on one segment.
type segmentRepack struct {
	*Service
	head     *record.Head
	readable readableRanges
	// marked has the offsets of the refs that must give up their objects, in ascending order once the scan has ended.
	marked []queue.Offset
}

// run repacks the segment, and returns the new progress.
func (sr *segmentRepack) run(ctx context.Context, before repackProgress) (repackProgress, error) {
	err := sr.markChanges(ctx, before)
	if err == nil && len(sr.marked) > 0 {
		err = sr.rewriteMarked(ctx)
	}
	if queue.Is(err, queue.KindConflict) {
		return before, nil // another compactor is changing the segment
	}
	if err != nil {
		return before, ignoreFenced(err)
	}
	after := repackProgress{readable: sr.readable, next: sr.head.Next}
	if len(sr.marked) > 0 { // these refs are too recent
		after.next = sr.marked[0]
	}
	return after, nil
}

// readableRanges are the offsets of a segment that any topic can read, as ascending ranges with gaps between them. The
// last range has no end. No other offset becomes readable again (see descendantsOf).
type readableRanges []record.OffsetRange

func readableRangesOf(topic *record.Topic, forks descendants, head *record.Head) readableRanges {
	start := record.Lineage(nil).Bounded(head, topic.Start).Start
	if topic.State == record.TopicDeleting && head.Sealed {
		start = head.Next
	}
	ranges := []record.OffsetRange{{Lo: start, Hi: queue.MaxOffset}}
	for _, view := range forks.views(head) {
		ranges = append(ranges, record.OffsetRange{Lo: view.Start, Hi: view.Next})
	}
	return record.JoinRanges(ranges)
}

// count returns how many of the n messages from an offset are readable.
func (ranges readableRanges) count(first queue.Offset, n uint32) (readable uint32) {
	for _, r := range ranges {
		if lo, hi := max(r.Lo, first), min(r.Hi, first+queue.Offset(n)); lo < hi {
			readable += uint32(hi - lo)
		}
	}
	return readable
}

// overlapping returns the ranges that have an offset in [first, end).
func (ranges readableRanges) overlapping(first, end queue.Offset) readableRanges {
	return slices.DeleteFunc(slices.Clone(ranges), func(r record.OffsetRange) bool { return r.Hi <= first || r.Lo >= end })
}

func errPagesChanged(id queue.SegmentID) error {
	return &queue.Error{Op: "repack", Subject: string(id), Kind: queue.KindConflict, Message: "another compactor has changed the pages"}
}
