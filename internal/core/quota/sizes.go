package quota

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A measurement makes at most maxPageQueries queries for pages. The next one continues where it has stopped.
	maxPageQueries = 8
	pagesPerQuery  = 64
	// maxPoints bounds a sizeIndex between measurements.
	maxPoints = 4 * resolution
)

// sizeIndex converts a segment's offsets to bytes. The store has running totals only for the two ends of a segment, so the
// index remembers those of the heads that it has seen, and interpolates between them. Where two points are too far apart
// for that, it adds points from the refs.
type sizeIndex struct {
	// points ascend, and cover the segment from its start to its end.
	points []point
	// start and dropped are those of the last head.
	start   queue.Offset
	dropped uint64
}

// point has the total size of the bodies below an offset.
type point struct {
	offset queue.Offset
	bytes  uint64
	// refStart, if hasRef is set, is where the ref that ends here begins. No read can add a point in between.
	refStart queue.Offset
	hasRef   bool
}

// withHead returns the index for a newer head. x may be nil.
func (x *sizeIndex) withHead(h *record.Head, freesBehindStart bool) *sizeIndex {
	first := point{offset: h.Start, bytes: min(h.Dropped, h.Bytes)}
	if h.Dropped == 0 {
		first.offset = 0 // messages that have expired may not have been counted
	}
	next := &sizeIndex{points: []point{first}, start: h.Start, dropped: h.Dropped}
	// Compaction by key drops bytes without moving the start, which changes the totals of the earlier points. So does a job
	// queue, often in the same pass that moves it.
	if x != nil && (x.dropped == h.Dropped || x.start != h.Start && !freesBehindStart) {
		for _, p := range x.points {
			if p.offset > first.offset && p.offset <= h.Next && p.bytes >= first.bytes && p.bytes <= h.Bytes {
				next.points = append(next.points, p)
			}
		}
	}
	if next.points[len(next.points)-1].offset < h.Next {
		next.points = append(next.points, point{offset: h.Next, bytes: h.Bytes})
	}
	return next
}

// search returns the position of the first point at or above an offset.
func (x *sizeIndex) search(offset queue.Offset) (i int, exact bool) {
	return slices.BinarySearchFunc(x.points, offset, func(p point, o queue.Offset) int { return cmp.Compare(p.offset, o) })
}

func (x *sizeIndex) bytesBelow(offset queue.Offset) uint64 {
	i, exact := x.search(offset)
	if exact {
		return x.points[i].bytes
	}
	lo, hi := x.points[i-1], x.points[i]
	return lo.bytes + uint64(float64(hi.bytes-lo.bytes)*float64(offset-lo.offset)/float64(hi.offset-lo.offset))
}

// refine adds points, working from the nearer neighbor towards an offset, until bytesBelow is accurate there or the reader's
// budget is spent.
func (x *sizeIndex) refine(ctx context.Context, r *pageReader, h *record.Head, offset queue.Offset) error {
	for {
		i, exact := x.search(offset)
		if exact {
			return nil
		}
		lo, hi := x.points[i-1], x.points[i]
		if hi.bytes-lo.bytes <= r.tolerance || hi.hasRef && hi.refStart <= lo.offset {
			return nil
		}
		ascending := hi.offset <= h.TailFirst && lo.offset >= h.Start && offset-lo.offset < hi.offset-offset
		wanted := record.OffsetRange{Lo: offset, Hi: hi.offset}
		if ascending {
			wanted = record.OffsetRange{Lo: lo.offset, Hi: offset + 1}
		}
		page, err := r.read(ctx, h, wanted, ascending)
		if err != nil || page == nil {
			return err
		}
		x.insert(i, page)
	}
}

// insert adds a point for each boundary of a page's refs between the points i-1 and i. The page must reach one of the two.
func (x *sizeIndex) insert(i int, page *record.RefPage) {
	lo, hi := x.points[i-1], x.points[i]
	// The totals of relative begin at the page's first message.
	relative := sizeIndex{points: []point{{offset: page.First}}}
	for n := range page.Refs {
		ref, last := &page.Refs[n], relative.points[n]
		relative.points = append(relative.points, point{last.offset + queue.Offset(ref.Count), last.bytes + uint64(ref.Bytes), last.offset, true})
	}
	anchor := lo
	if page.Next() >= hi.offset {
		anchor = hi
		n, _ := relative.search(hi.offset)
		x.points[i].refStart, x.points[i].hasRef = relative.points[n].refStart, true
	}
	shift := int64(anchor.bytes) - int64(relative.bytesBelow(anchor.offset))
	added := slices.DeleteFunc(relative.points, func(p point) bool { return p.offset <= lo.offset || p.offset >= hi.offset })
	for n := range added {
		// The totals at a truncation or a fork are estimates, which the refs may contradict.
		added[n].bytes = min(uint64(max(int64(added[n].bytes)+shift, int64(lo.bytes))), hi.bytes)
	}
	x.points = slices.Insert(x.points, i, added...)
}

// shrink removes the points whose neighbors are within the tolerance of each other. If too many remain, it also removes some
// from the older half, which consumers have usually passed.
func (x *sizeIndex) shrink(tolerance uint64) {
	x.removePoints(func(previous point, i int) bool { return x.points[i+1].bytes-previous.bytes <= tolerance })
	for len(x.points) > maxPoints {
		x.removePoints(func(_ point, i int) bool { return i%2 == 0 && i < len(x.points)/2 })
	}
}

// removePoints removes the inner points that remove selects. previous is the last point that was kept.
func (x *sizeIndex) removePoints(remove func(previous point, i int) bool) {
	var kept []point
	for i, p := range x.points {
		if i == 0 || i == len(x.points)-1 || !remove(kept[len(kept)-1], i) {
			kept = append(kept, p)
		}
	}
	x.points = kept
}

// pageReader reads the refs for one measurement. It bypasses the cache of pages, so that it evicts none that consumers need.
type pageReader struct {
	meta meta.Store
	// queries is the remaining budget, and records counts the pages that were read.
	queries, records int
	// tolerance is the distance in bytes over which interpolation is accurate enough.
	tolerance uint64
}

// read returns consecutive refs that include the first message of a range if ascending is set, and otherwise its last. It returns
// nil if the budget is spent, or if the page is missing, as it can be during a compaction.
func (r *pageReader) read(ctx context.Context, h *record.Head, wanted record.OffsetRange, ascending bool) (*record.RefPage, error) {
	if wanted.Hi > h.TailFirst {
		return &record.RefPage{First: h.TailFirst, Refs: h.Tail}, nil
	}
	needed := wanted.Hi - 1
	if ascending {
		needed = wanted.Lo
	}
	found, err := r.query(ctx, record.PageAt(h.Segment, needed))
	if err != nil || len(found) == 0 || found[0].Next() <= needed {
		return nil, err
	}
	joined := &record.RefPage{First: found[0].First, Refs: slices.Clone(found[0].Refs)}
	end := joined.Next()
	rest := record.OffsetRange{Lo: wanted.Lo, Hi: joined.First}
	if ascending {
		rest = record.OffsetRange{Lo: end, Hi: wanted.Hi}
	}
	if rest.Lo >= rest.Hi {
		return joined, nil
	}
	q := record.PagesFrom(h.Segment, rest.Lo, pagesPerQuery)
	q.To = record.PageKey(h.Segment, rest.Hi).SK
	q.Reverse = !ascending
	found, err = r.query(ctx, q)
	for _, page := range found {
		switch {
		case page.First == end:
			joined.Refs = append(joined.Refs, page.Refs...)
			end = page.Next()
		case page.Next() == joined.First:
			joined.Refs = slices.Insert(joined.Refs, 0, page.Refs...)
			joined.First = page.First
		}
	}
	return joined, err
}

func (r *pageReader) query(ctx context.Context, q meta.Range) (pages []*record.RefPage, _ error) {
	if r.queries == 0 {
		return nil, nil
	}
	r.queries--
	q.IncludeDamaged = true
	found, err := r.meta.Query(ctx, q)
	r.records += len(found.Items)
	for _, item := range found.Items {
		if page, ok := item.Record.(*record.RefPage); ok {
			pages = append(pages, page)
		}
	}
	return pages, err
}
