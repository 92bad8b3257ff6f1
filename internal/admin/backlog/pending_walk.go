package backlog

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file walks the records of a subscription's cursors, one page at a time, for ListPending and for a ChangePending
// of all messages.

const (
	// maxWalkSegments and maxWalkLeaves limit the cursors and the leaves that one page reads.
	maxWalkSegments = 64
	maxWalkLeaves   = 1000
	// firstWalkLeaves is how many leaves a page reads at first. They usually hold more ranges than it can visit.
	firstWalkLeaves = 16
)

// walkPosition is where a walk continues. It only moves forward.
type walkPosition struct {
	// segment is the catalog.SortKey of the current segment.
	segment string
	// end is the cursor's Next when the walk reached the segment, or 0 before that. The walk ignores later messages, so
	// that it ends even while consumers keep claiming.
	end queue.Offset
	// leaf is the name of the last leaf that was visited, and offset the first offset of its chain that was not.
	leaf   string
	offset queue.Offset
}

func (p *walkPosition) String() string {
	return fmt.Sprintf("%s,%d,%s,%d", p.segment, p.end, p.leaf, p.offset)
}

// parseWalkPosition parses the result of walkPosition.String. The empty text is the start of a walk.
func parseWalkPosition(text string) (walkPosition, error) {
	if text == "" {
		return walkPosition{}, nil
	}
	if fields := strings.Split(text, ","); len(fields) == 4 {
		end, endErr := strconv.ParseUint(fields[1], 10, 63)
		offset, offsetErr := strconv.ParseUint(fields[3], 10, 63)
		const maxLeafName = 33 // a chain and an offset, in hexadecimal
		if leaf := fields[2]; endErr == nil && offsetErr == nil && len(leaf) <= maxLeafName && strings.Trim(leaf, "0123456789abcdef/.") == "" {
			return walkPosition{segment: fields[0], end: queue.Offset(end), leaf: leaf, offset: queue.Offset(offset)}, nil
		}
	}
	return walkPosition{}, queue.Invalid("cursor", nil, "is not a cursor returned by this request")
}

// pendingWalk reads one page of the messages that are in claims and retries.
type pendingWalk struct {
	s   *Service
	sub *record.Subscription
	now queue.Millis
	// selects chooses the messages to visit.
	selects func(r *pendingRange) bool
	// visit receives the chosen messages of one cursor record.
	visit func(seg *record.Segment, cur *record.Cursor, ranges []pendingRange) error
	// messagesLeft and rangesLeft are what the page may still visit.
	messagesLeft, rangesLeft int

	pos        walkPosition
	leavesRead int
}

// run visits the page that starts at cursor, and returns the cursor of the next page, or "" after the last one. m is
// the subscription's view of its topic.
func (w *pendingWalk) run(ctx context.Context, m *catalog.Map, cursor string) (next string, err error) {
	if w.pos, err = parseWalkPosition(cursor); err != nil {
		return "", err
	}
	segs := slices.DeleteFunc(w.s.Cursors.UndrainedSegments(m, w.sub), func(seg *record.Segment) bool { return catalog.SortKey(seg) < w.pos.segment })
	slices.SortFunc(segs, func(a, b *record.Segment) int { return cmp.Compare(catalog.SortKey(a), catalog.SortKey(b)) })
	for i, seg := range segs {
		if key := catalog.SortKey(seg); key != w.pos.segment {
			w.pos = walkPosition{segment: key}
		}
		if i == maxWalkSegments {
			return w.pos.String(), nil
		}
		if finished, err := w.walkSegment(ctx, seg); err != nil || !finished {
			return w.pos.String(), err
		}
	}
	return "", nil
}

// walkSegment visits the records of one cursor, and reports whether it reached their end.
//
// Messages only move from the first record to a leaf, and from a leaf to a later one, so reading in that order misses
// none. Without chains the leaves hold the oldest messages, so the first record is read first but visited last.
func (w *pendingWalk) walkSegment(ctx context.Context, seg *record.Segment) (finished bool, _ error) {
	first, err := w.s.Cursors.Read(ctx, record.CursorKey(w.sub.ID, seg.ID))
	if first == nil {
		return true, err
	}
	w.pos.end = cmp.Or(w.pos.end, first.Next)
	if w.sub.TracksKeys() && w.pos.leaf == "" {
		if finished, err := w.visitRecord(seg, first); err != nil || !finished {
			return false, err
		}
	}
	if first.Leaves.End != 0 {
		if finished, err := w.walkLeaves(ctx, seg, first.Leaves); err != nil || !finished {
			return false, err
		}
	}
	if w.sub.TracksKeys() {
		return true, nil
	}
	return w.visitRecord(seg, first)
}

// walkLeaves visits the leaves of one cursor from the position on, and reports whether it reached their end.
func (w *pendingWalk) walkLeaves(ctx context.Context, seg *record.Segment, leaves record.Leaves) (finished bool, _ error) {
	q := record.AllLeaves(w.sub.ID, seg.ID)
	last := &record.Cursor{Leaf: w.pos.leaf}
	if last.Leaf != "" {
		q.From = last.Key().SK
	}
	// A page continues where the previous one ended, so the leaves that it reads but does not visit are read again. Each
	// query therefore asks for at most twice as many as the page has already visited.
	for {
		q.Limit = min(max(firstWalkLeaves, 2*w.leavesRead), maxWalkLeaves-w.leavesRead)
		page, err := leaves.In(w.s.Meta).Query(ctx, q)
		if err != nil {
			return false, err
		}
		for _, item := range page.Items {
			q.From = meta.After(item.Record.Key().SK)
			leaf, ok := item.Record.(*record.Cursor)
			if !ok {
				continue
			}
			// If the first record was visited before the leaves, the position is still one of its offsets.
			overlaps := w.sub.TracksKeys() && leaf.Chain() == "" && leaf.Leaf != last.Leaf // shared leaves
			if leaf.Chain() != last.Chain() || last.Leaf == "" && w.sub.TracksKeys() || overlaps {
				w.pos.offset = 0
			}
			last, w.pos.leaf = leaf, leaf.Leaf
			if finished, err := w.visitRecord(seg, leaf); err != nil || !finished {
				return false, err
			}
			w.leavesRead++
			if w.leavesRead >= maxWalkLeaves {
				return false, nil
			}
		}
		if !page.More || len(page.Items) == 0 {
			return true, nil
		}
	}
}

// visitRecord visits the chosen messages of a record from the position on, and reports whether all of them fit into the
// page.
func (w *pendingWalk) visitRecord(seg *record.Segment, cur *record.Cursor) (finished bool, _ error) {
	var chosen []pendingRange
	finished = true
	for _, r := range pendingRanges(w.sub, cur, w.now) {
		r.Lo, r.Hi = max(r.Lo, w.pos.offset), min(r.Hi, w.pos.end)
		if r.Lo >= r.Hi || !w.selects(&r) {
			continue
		}
		if w.messagesLeft == 0 || w.rangesLeft == 0 {
			finished = false
			break
		}
		if r.Len() > w.messagesLeft {
			r.Hi, finished = r.Lo+queue.Offset(w.messagesLeft), false
		}
		chosen = append(chosen, r)
		w.pos.offset, w.messagesLeft, w.rangesLeft = r.Hi, w.messagesLeft-r.Len(), w.rangesLeft-1
	}
	if len(chosen) == 0 {
		return finished, nil
	}
	return finished, w.visit(seg, cur, chosen)
}
