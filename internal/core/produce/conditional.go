package produce

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	fieldExpectedOffset = "expected_offset"
	// maxReportedOffsets bounds the heads that are read to report the current offsets after a mismatch.
	maxReportedOffsets = 2 * queue.MaxExpectedOffsets
)

// findExpectedSegments looks up the segments that a conditional request names.
func (a *attempt) findExpectedSegments(ctx context.Context) error {
	if !a.req.conditional() {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(a.req.expectedOffsets)) {
		seg, err := a.topic.Find(ctx, id)
		if err != nil {
			return err
		}
		if seg == nil {
			return &queue.Error{
				Op: "produce", Subject: a.topic.Name, Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound, Field: fieldExpectedOffset,
				Message: "the topic has no segment " + string(id),
			}
		}
		a.expectedSegments = append(a.expectedSegments, seg)
	}
	return nil
}

// allOpen reports whether m still routes messages to each of the expected segments.
func allOpen(m *catalog.Map, expected map[queue.SegmentID]queue.Offset) bool {
	for id := range expected {
		if seg := m.Segment(id); seg == nil || m.Route(queue.Slot(seg.Range.Lo)).ID != id {
			return false
		}
	}
	return true
}

// appendConditional appends all parts in one write, if the segments end at the expected offsets. It does not follow a
// split, because the successors may have messages that the caller has not seen.
func (a appender) appendConditional(ctx context.Context, parts []part) error {
	for range maxReroutes {
		pending := a.idem.skipCommitted(ctx, a.plan, parts)
		switch err := a.plan.firstError(); {
		case err != nil, len(pending) == 0:
			return err
		case !slices.Equal(pending, parts):
			return errSequenceReused(a.topic.Name) // an earlier attempt would have committed all messages or none
		case !a.canAppend():
			if err := a.admissionErr(); err != nil {
				return err
			}
			return a.offsetMismatch(ctx, nil)
		}
		err := a.appendAtomically(ctx, route(a.topic, parts))
		if failed, ok := meta.AsConditionFailed(err); ok && queue.Is(err, queue.KindConflict) && failed.Reason == meta.ReasonNext {
			head, _ := failed.Current.Record.(*record.Head)
			return a.offsetMismatch(ctx, head)
		}
		if !isStaleMap(err) {
			return err
		}
		if err := a.refreshTopic(ctx); err != nil {
			return err
		}
	}
	return errTooManyReroutes(a.topic.Name)
}

// appendAtomically makes all writes or none, on the condition of the expected offsets.
func (a appender) appendAtomically(ctx context.Context, writes []segmentWrite) error {
	commits := make([]segment.Commit, len(writes))
	for i, w := range writes {
		if _, named := a.req.expectedOffsets[w.segment.ID]; !named {
			return queue.Invalid(fieldExpectedOffset, nil, "does not name segment %s, which messages of the request go to", w.segment.ID)
		}
		if w.number > 0 {
			return queue.Invalid("references", queue.MaxCommitRefs, "with %s at most %d, with %d bytes of keys and headers, go to one segment",
				fieldExpectedOffset, queue.MaxCommitRefs, queue.MaxCommitRefBytes)
		}
		commits[i] = a.newCommit(w, a.idem.sequence(a.plan, w.number))
	}
	committed, err := a.Log.AppendIf(ctx, commits, a.req.expectedOffsets)
	for i, done := range committed {
		if done.Count != countMessages(writes[i].parts) {
			return errSequenceReused(a.topic.Name)
		}
		a.Catalog.ObserveCommit(ctx, a.topic, done.Head)
		a.recordAppended(writes[i], done)
	}
	return err
}

// offsetMismatch returns the error for an expected offset that did not hold, with the current offsets of the open
// segments concerned. failed is the head that failed the condition, or nil if an expected segment has been replaced.
func (a appender) offsetMismatch(ctx context.Context, failed *record.Head) error {
	current := make(map[queue.SegmentID]queue.Offset)
	var message string
	if failed != nil {
		current[failed.Segment] = failed.Next
		message = fmt.Sprintf("segment %s ends at offset %d, not %d", failed.Segment, failed.Next, a.req.expectedOffsets[failed.Segment])
	}
	for _, seg := range a.topic.Open {
		overlaps := func(other *record.Segment) bool {
			return other.Range.Lo < seg.Range.Hi && seg.Range.Lo < other.Range.Hi
		}
		if _, known := current[seg.ID]; known || len(current) == maxReportedOffsets || !slices.ContainsFunc(a.expectedSegments, overlaps) {
			continue
		}
		head, err := a.Log.Head(ctx, seg.ID)
		if err != nil {
			return err
		}
		current[seg.ID] = head.Next
	}
	return &queue.Error{
		Op: "produce", Subject: a.topic.Name, Kind: queue.KindConflict, Code: queue.CodeOffsetMismatch, Field: fieldExpectedOffset,
		Current: &queue.Current{Offsets: current},
		Message: cmp.Or(message, "a segment has been split or merged; its successors take its messages"),
	}
}
