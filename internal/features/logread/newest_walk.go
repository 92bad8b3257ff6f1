package logread

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file walks the refs of a topic backwards, and merges its segments by time.

// maxMergedSegments limits the segments that a walk merges at once, and thereby the length of its cursor. Further
// segments join as others reach their start.
const maxMergedSegments = 128

// walkPosition is where a backward walk continues. It holds offsets instead of a time, because the times within a
// segment need not ascend.
type walkPosition struct {
	// epoch is the highest epoch when the walk began. Ignoring later segments keeps the ranks the same for all pages.
	epoch uint64
	// rank is that of the last segment that has joined the merge, or empty at first.
	rank string
	// ends has the end of the unvisited messages of each segment in the merge.
	ends []queue.MessageID
}

func (p walkPosition) String() string {
	fields := []string{strconv.FormatUint(p.epoch, 10), p.rank}
	for _, end := range p.ends {
		fields = append(fields, end.String())
	}
	return strings.Join(fields, ",")
}

// parseWalkPosition parses the result of walkPosition.String.
func parseWalkPosition(cursor string) (walkPosition, error) {
	invalid := queue.Invalid("cursor", nil, "is not a cursor returned by a request for the newest messages")
	fields := strings.Split(cursor, ",")
	epoch, err := strconv.ParseUint(fields[0], 10, 64)
	if err != nil || len(fields) < 2 || len(fields) > 2+maxMergedSegments {
		return walkPosition{}, invalid
	}
	p := walkPosition{epoch: epoch, rank: fields[1]}
	for _, field := range fields[2:] {
		end, err := queue.ParseMessageID(field)
		if err != nil {
			return walkPosition{}, invalid
		}
		p.ends = append(p.ends, end)
	}
	return p, nil
}

// rankedSegment is a segment that has yet to join the merge. Open segments have the lowest ranks, followed by the others
// from the last that was replaced to the first.
type rankedSegment struct {
	*record.Segment
	rank string
}

// mergedSegment is a segment in the merge. last is the ref that has the last unvisited message.
type mergedSegment struct {
	view      *logview.View
	unvisited record.OffsetRange
	last      segment.Located
}

// backwardWalk visits the refs of a topic from the newest to the oldest, within the limits of a searcher.
type backwardWalk struct {
	q   *searcher
	m   *catalog.Map
	req *PeekRequest

	// epoch and rank are as in walkPosition.
	epoch  uint64
	rank   string
	queued []rankedSegment
	merged []*mergedSegment
}

// newBackwardWalk returns a walk that starts at the request's cursor, or at the end of the topic.
func (q *searcher) newBackwardWalk(ctx context.Context, m *catalog.Map, req *PeekRequest) (*backwardWalk, error) {
	// A cached map may lack the segments that have the newest messages.
	m, err := q.s.Catalog.Refresh(ctx, m)
	if err != nil {
		return nil, err
	}
	segs, err := m.List(ctx, "", 0, false)
	if err != nil {
		return nil, err
	}
	var start walkPosition
	byID := make(map[queue.SegmentID]*record.Segment)
	for _, seg := range segs {
		byID[seg.ID] = seg
		start.epoch = max(start.epoch, uint64(seg.Epoch))
	}
	if req.Segment != "" && byID[req.Segment] == nil {
		return nil, segmentNotFound(req.Segment)
	}
	if req.Cursor != "" {
		if start, err = parseWalkPosition(req.Cursor); err != nil {
			return nil, err
		}
	}
	w := &backwardWalk{q: q, m: m, req: req, epoch: start.epoch, rank: start.rank}
	for _, seg := range segs {
		if uint64(seg.Epoch) > w.epoch || q.excludes(seg) || req.Segment != "" && seg.ID != req.Segment {
			continue
		}
		if rank := w.rankOf(seg, byID); rank > w.rank {
			w.queued = append(w.queued, rankedSegment{seg, rank})
		}
	}
	slices.SortFunc(w.queued, func(a, b rankedSegment) int { return cmp.Compare(a.rank, b.rank) })
	for _, end := range start.ends {
		if seg := byID[end.Segment]; seg != nil { // retention may have deleted it
			if err := w.join(ctx, seg, end.Offset); err != nil {
				return nil, err
			}
		}
	}
	return w, nil
}

func (w *backwardWalk) rankOf(seg *record.Segment, byID map[queue.SegmentID]*record.Segment) string {
	var age uint64
	for _, id := range seg.Successors {
		if next := byID[id]; next != nil && uint64(next.Epoch) <= w.epoch {
			age = math.MaxUint64 - uint64(next.Epoch)
		}
	}
	return fmt.Sprintf("%016x%s", age, seg.ID)
}

// join adds the messages of a segment below end to the merge.
func (w *backwardWalk) join(ctx context.Context, seg *record.Segment, end queue.Offset) error {
	w.q.readsLeft--
	v, r, err := w.q.openSegment(ctx, w.m, seg, w.req.Offset, w.req.From)
	if err != nil {
		return err
	}
	s := &mergedSegment{view: v, unvisited: r}
	w.merged = append(w.merged, s)
	return w.rewind(ctx, s, min(end, r.Hi))
}

// rewind sets the end of a segment's unvisited messages. If none are left, the segment leaves the merge.
func (w *backwardWalk) rewind(ctx context.Context, s *mergedSegment, end queue.Offset) error {
	s.unvisited.Hi = end
	if end > s.unvisited.Lo {
		loc, ok, _, err := s.view.Locate(ctx, end-1)
		if err != nil || ok {
			s.last = loc
			return err
		}
	}
	w.merged = slices.DeleteFunc(w.merged, func(other *mergedSegment) bool { return other == s })
	return nil
}

// newest returns the segment that has the newest unvisited message, or nil at the end of the walk or of its limits.
func (w *backwardWalk) newest(ctx context.Context) (*mergedSegment, error) {
	for !w.q.finished() {
		var best *mergedSegment
		for _, s := range w.merged {
			if best == nil || s.last.Ref.VisibleAt() > best.last.Ref.VisibleAt() {
				best = s
			}
		}
		if len(w.queued) == 0 || len(w.merged) == maxMergedSegments {
			return best, nil
		}
		next := w.queued[0]
		if best != nil && next.Sealed != 0 && next.Sealed < best.last.Ref.VisibleAt() {
			return best, nil
		}
		w.queued = w.queued[1:]
		w.rank = next.rank
		if err := w.join(ctx, next.Segment, queue.MaxOffset); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

func (w *backwardWalk) position() walkPosition {
	p := walkPosition{epoch: w.epoch, rank: w.rank}
	for _, s := range w.merged {
		p.ends = append(p.ends, queue.MessageID{Segment: s.view.ID, Offset: s.unvisited.Hi})
	}
	return p
}

// cursor returns where the walk continues, or "" at its end.
func (w *backwardWalk) cursor() string {
	if len(w.merged)+len(w.queued) == 0 {
		return ""
	}
	return w.position().String()
}

// walkStep is a range of messages within one ref.
type walkStep struct {
	record.OffsetRange
	view *logview.View
	loc  segment.Located
	// position and examined describe the walk before this step.
	position walkPosition
	examined uint64
}

// maxWaveSteps limits the refs that are read in parallel.
const maxWaveSteps = 32

// nextWave returns the next steps, with at most the given number of messages. It returns none at the end of the walk or
// of its limits.
func (w *backwardWalk) nextWave(ctx context.Context, messages int) (wave []*walkStep, _ error) {
	q := w.q
	for len(wave) < maxWaveSteps && messages > 0 {
		s, err := w.newest(ctx)
		if s == nil {
			return wave, err
		}
		r := record.OffsetRange{Lo: max(s.unvisited.Lo, s.last.Offset), Hi: s.unvisited.Hi}
		if s.view.Unavailable(s.last.Ref, s.view.Now) {
			q.budgetLeft--
		} else {
			r.Lo = r.Hi - queue.Offset(min(r.Len(), q.budgetLeft, messages))
			wave = append(wave, &walkStep{OffsetRange: r, view: s.view, loc: s.last, position: w.position(), examined: q.examined})
			messages -= r.Len()
			q.examined += uint64(r.Len())
			q.budgetLeft -= r.Len()
			q.readsLeft -= 1 + int(s.last.Ref.Prefix/indexBytesPerRead)
		}
		if err := w.rewind(ctx, s, r.Lo); err != nil {
			return nil, err
		}
	}
	return wave, nil
}
