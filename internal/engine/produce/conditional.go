package produce

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	fieldExpected = "expected_offset"
	// maxCurrent bounds the heads that are read for the error of a conditional call.
	maxCurrent = 2 * queue.MaxExpectedOffsets
)

// order is what all kinds of requests say beside their messages.
type order struct {
	name string
	Idempotency
	token    string
	expected map[queue.SegmentID]queue.Offset
}

func (o *order) conditional() bool { return len(o.expected) > 0 }

func (o *order) validate() error {
	if n := len(o.expected); n > queue.MaxExpectedOffsets {
		return queue.Invalid(fieldExpected, queue.MaxExpectedOffsets, "names %d segments, more than %d", n, queue.MaxExpectedOffsets)
	}
	for id, next := range o.expected {
		if next > queue.MaxOffset {
			return queue.Invalid(fieldExpected, uint64(queue.MaxOffset), "has an offset above %d", uint64(queue.MaxOffset))
		}
		if err := queue.ValidateToken(fieldExpected, string(id), queue.MaxNameBytes); err != nil {
			return err
		}
	}
	if o.token == "" {
		return nil
	}
	return queue.ValidateToken("fence", o.token, queue.MaxFenceTokenBytes)
}

// allOpen reports whether messages are routed to each of the segments.
func allOpen(m *topics.Map, expected map[queue.SegmentID]queue.Offset) bool {
	for id := range expected {
		if seg := m.Segment(id); seg == nil || m.Route(queue.Slot(seg.Range.Lo)).ID != id {
			return false
		}
	}
	return true
}

// findNamed looks up the segments that a conditional call names.
func (c *call) findNamed(ctx context.Context) error {
	if !c.conditional() {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(c.expected)) {
		seg, err := c.topic.Find(ctx, id)
		if err != nil {
			return err
		}
		if seg == nil {
			return &queue.Error{
				Op: "produce", Subject: c.topic.Name, Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound, Field: fieldExpected,
				Message: "the topic has no segment " + string(id),
			}
		}
		c.named = append(c.named, seg)
	}
	return nil
}

// firstError is that of the first message that was refused.
func (c *call) firstError() error {
	for i := range c.results {
		if err := c.results[i].err; err != nil {
			return err
		}
	}
	return nil
}

// commitIf appends all parts by one write, if the segments end where the call expects it. It does not follow a split: the
// successors may have messages that the caller has not seen.
func (c *call) commitIf(ctx context.Context, parts []part) error {
	for range maxRoutes {
		rest := c.withoutEarlier(ctx, parts)
		switch err := c.firstError(); {
		case err != nil, len(rest) == 0:
			return err
		case !slices.Equal(rest, parts):
			return usedBefore(c.topic.Name)
		case !c.appends():
			if err := c.barred(); err != nil {
				return err
			}
			return c.mismatch(ctx, nil)
		}
		err := c.appendIf(ctx, c.shares(parts))
		r, refused := meta.AsConditionFailed(err)
		switch kind := queue.KindOf(err); {
		case kind == queue.KindConflict && refused && r.Reason == meta.ReasonNext:
			head, _ := r.Current.Record.(*record.Head)
			return c.mismatch(ctx, head)
		case kind != queue.KindSealed && kind != queue.KindFenced && kind != queue.KindNotFound:
			return err
		}
		if err := c.reroute(ctx); err != nil {
			return err
		}
	}
	return outpaced(c.topic.Name)
}

// appends reports whether the call may ask the heads of its map to append.
func (c *call) appends() bool { return c.barred() == nil && allOpen(c.topic, c.expected) }

func (c *call) appendIf(ctx context.Context, shares []share) error {
	commits, counts := make([]segment.Commit, len(shares)), make([]int, len(shares))
	for i, sh := range shares {
		if _, named := c.expected[sh.segment.ID]; !named {
			return queue.Invalid(fieldExpected, nil, "does not name segment %s, which messages of the call go to", sh.segment.ID)
		}
		if sh.number > 0 {
			return queue.Invalid("references", queue.MaxCommitRefs, "with %s at most %d, with %d bytes of keys and headers, go to one segment",
				fieldExpected, queue.MaxCommitRefs, queue.MaxCommitRefBytes)
		}
		commits[i], counts[i] = c.commitOf(sh)
	}
	all, err := c.Log.AppendIf(ctx, commits, c.expected)
	for i, done := range all {
		if done.Count != counts[i] {
			return usedBefore(c.topic.Name)
		}
		c.Topics.ObserveCommit(ctx, c.topic, done.Head, done.Offset, false)
		c.stored(shares[i], done)
	}
	return err
}

// mismatch is the error of a condition that did not hold. refusing is the head that said so; nil if a segment has been replaced.
func (c *call) mismatch(ctx context.Context, refusing *record.Head) error {
	now := make(map[queue.SegmentID]queue.Offset)
	var why string
	if h := refusing; h != nil {
		now[h.Segment], why = h.Next, fmt.Sprintf("segment %s ends at offset %d, not %d", h.Segment, h.Next, c.expected[h.Segment])
	}
	for _, seg := range c.topic.Open {
		overlaps := func(n *record.Segment) bool { return n.Range.Lo < seg.Range.Hi && seg.Range.Lo < n.Range.Hi }
		if _, known := now[seg.ID]; known || len(now) == maxCurrent || !slices.ContainsFunc(c.named, overlaps) {
			continue
		}
		head, err := c.Log.Head(ctx, seg.ID)
		if err != nil {
			return err
		}
		now[seg.ID] = head.Next
	}
	return &queue.Error{
		Op: "produce", Subject: c.topic.Name, Kind: queue.KindConflict, Code: queue.CodeOffsetMismatch, Field: fieldExpected,
		Current: &queue.Current{Offsets: now}, Message: cmp.Or(why, "a segment has been split or merged; its successors take its messages"),
	}
}
