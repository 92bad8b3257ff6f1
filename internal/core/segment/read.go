package segment

import (
	"context"
	"encoding/json"
	"iter"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Located is a ref with its position in the segment.
type Located struct {
	// Offset is the offset of the ref's first message.
	Offset queue.Offset
	Ref    *record.Ref

	source
}

// source is where refs were read from: a page with the given version, or the tail that begins at first.
type source struct {
	segment queue.SegmentID
	first   queue.Offset
	page    meta.Version
	paged   bool
}

// locatedJSON is a Located in a call between servers. It includes the source, which Relocate needs.
type locatedJSON struct {
	Offset  queue.Offset    `json:"offset"`
	Ref     *record.Ref     `json:"ref"`
	Segment queue.SegmentID `json:"segment"`
	First   queue.Offset    `json:"first"`
	Page    meta.Version    `json:"page,omitempty"`
	Paged   bool            `json:"paged,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (l Located) MarshalJSON() ([]byte, error) {
	return json.Marshal(locatedJSON{l.Offset, l.Ref, l.segment, l.first, l.page, l.paged})
}

// UnmarshalJSON implements json.Unmarshaler.
func (l *Located) UnmarshalJSON(data []byte) error {
	var j locatedJSON
	err := json.Unmarshal(data, &j)
	*l = Located{j.Offset, j.Ref, source{j.Segment, j.First, j.Page, j.Paged}}
	return err
}

func tailSource(head *record.Head) source {
	return source{segment: head.Segment, first: head.TailFirst}
}

func pageSource(p *record.RefPage, version meta.Version) source {
	return source{p.Segment, p.First, version, true}
}

// Check returns an op that succeeds only while the ref is still where it was read. In a transaction that creates
// another ref to the same bytes, it ensures that they still have an owner, because a ref leaves its page before its
// bytes are released. All refs of one page or tail have the same Check.
func (l Located) Check() meta.Op {
	if l.Lost() {
		return l.lostCheck()
	}
	if l.paged {
		return meta.Check{Key: record.PageKey(l.segment, l.first), If: meta.At(l.page), Kind: meta.KindPage}
	}
	return record.Trim{Segment: l.segment, First: l.first}
}

// TailOf returns the refs of a head's tail.
func TailOf(head *record.Head) []Located {
	return locateFrom(tailSource(head), head.Tail, head.TailFirst)
}

// Relocate returns the current location of a ref whose object is gone: the compactor may have moved the bytes since the
// page was read. moved is false if they have not moved.
func (l *Log) Relocate(ctx context.Context, loc Located) (current Located, moved bool, err error) {
	l.Forget(loc.segment, loc.Offset)
	refs, err := l.PageRefs(ctx, loc.segment, loc.Offset)
	if err != nil && !queue.Is(err, queue.KindCorrupt) { // Corrupt: no page holds it, and tails are not compacted
		return loc, false, err
	}
	if err := l.checkNotDropped(ctx, loc, refs); err != nil {
		return loc, false, err
	}
	if len(refs) == 0 || refs[0].Offset != loc.Offset || refs[0].Ref.Count != loc.Ref.Count {
		return loc, false, nil
	}
	r := refs[0].Ref
	return refs[0], r.Object != loc.Ref.Object || r.Pos != loc.Ref.Pos, nil
}

// Forget drops the cached page that holds offset.
func (l *Log) Forget(id queue.SegmentID, offset queue.Offset) { l.cache.forget(id, offset) }

// End returns the offset after the last message.
func (l Located) End() queue.Offset { return l.Offset + queue.Offset(l.Ref.Count) }

// Refs iterates over the refs of a segment in order, from the one that holds offset from up to the end of the given
// head. Pages are read on demand, at one store call each unless they are cached. The iteration ends after an error.
func (l *Log) Refs(ctx context.Context, head *record.Head, from queue.Offset) iter.Seq2[Located, error] {
	return func(yield func(Located, error) bool) {
		for from < head.TailFirst {
			page, version, err := l.page(ctx, head.Segment, from)
			if err != nil {
				yield(Located{}, err)
				return
			}
			if !yieldFrom(pageSource(page, version), page.Refs, from, yield) {
				return
			}
			from = page.Next()
		}
		yieldFrom(tailSource(head), head.Tail, from, yield)
	}
}

// yieldFrom yields the refs that end after from. It returns false if the consumer has stopped.
func yieldFrom(at source, refs []record.Ref, from queue.Offset, yield func(Located, error) bool) bool {
	off := at.first
	for i := range refs {
		loc := Located{off, &refs[i], at}
		off = loc.End()
		if off > from && !yield(loc, nil) {
			return false
		}
	}
	return true
}

// PageRefs returns the refs of the page that holds offset, beginning with the ref that holds it. It reads no head, so
// offset must be below TailFirst.
func (l *Log) PageRefs(ctx context.Context, id queue.SegmentID, offset queue.Offset) ([]Located, error) {
	page, version, err := l.page(ctx, id, offset)
	if err != nil {
		return nil, err
	}
	return locateFrom(pageSource(page, version), page.Refs, offset), nil
}

// locateFrom returns the refs that yieldFrom yields.
func locateFrom(at source, refs []record.Ref, from queue.Offset) []Located {
	out := make([]Located, 0, len(refs))
	yieldFrom(at, refs, from, func(loc Located, _ error) bool {
		out = append(out, loc)
		return true
	})
	return out
}

// pagesAhead is how many pages PageRefsAhead reads at once. Those of early rolls then take about two read units.
const pagesAhead = 8

// PageRefsAhead is PageRefs for a caller that has reached the end of a page and reads ahead. It also caches the following pages. It
// returns nothing without Deps.TuneForDynamoDB, because only early rolls make pages so small that reading ahead must cross them. It
// also returns nothing after an error, which PageRefs will report when the refs are needed.
func (l *Log) PageRefsAhead(ctx context.Context, id queue.SegmentID, first queue.Offset) []Located {
	if !l.tuneForDynamoDB || first >= l.TailFirst(id) {
		return nil
	}
	if cached, _ := l.cache.page(id, first, l.readTime()); cached == nil {
		if err := l.cachePages(ctx, record.PagesFrom(id, first, pagesAhead)); err != nil {
			return nil
		}
	}
	refs, _ := l.PageRefs(ctx, id, first)
	return refs
}

// CachePagesOf reads the pages that hold some sorted ranges with concurrent queries, for a caller that is about to scan them all. It leaves
// a few pages to PageRefsAhead, and errors to PageRefs.
func (l *Log) CachePagesOf(ctx context.Context, id queue.SegmentID, ranges []record.OffsetRange) {
	const minQueries, maxQueries = 3, 64
	end, now := l.TailFirst(id), l.readTime()
	if !l.tuneForDynamoDB || len(ranges) < minQueries*pagesAhead || ranges[0].Lo >= end {
		return
	}
	sample, _, err := l.page(ctx, id, ranges[0].Lo)
	if err != nil {
		return
	}
	stride, next := max(1, sample.Next()-sample.First)*pagesAhead, sample.Next()
	var queries []meta.Range
	for _, r := range ranges {
		for off := max(r.Lo, next); off < min(r.Hi, end) && len(queries) < maxQueries; off = next {
			if page, _ := l.cache.page(id, off, now); page != nil {
				next = page.Next()
				continue
			}
			// The query starts early enough for a page of the sample's size that begins before off.
			q := record.PagesFrom(id, max(next, off-min(off, stride/pagesAhead)), 2*pagesAhead)
			next = off + stride
			q.To = record.PageKey(id, next).SK
			queries = append(queries, q)
		}
	}
	if len(queries) >= minQueries {
		parallel.For(len(queries), func(i int) { _ = l.cachePages(ctx, queries[i]) })
	}
}

// cachePages reads the pages of a query into the cache.
func (l *Log) cachePages(ctx context.Context, query meta.Range) error {
	now := l.readTime()
	found, err := l.meta.Query(ctx, query)
	if err != nil {
		return err
	}
	for i, item := range found.Items {
		if page, ok := item.Record.(*record.RefPage); ok {
			l.cache.putPage(page, &found.Items[i], now)
		}
	}
	return nil
}

// page returns the page that holds offset, and its version.
func (l *Log) page(ctx context.Context, id queue.SegmentID, offset queue.Offset) (*record.RefPage, meta.Version, error) {
	now := l.readTime()
	if p, version := l.cache.page(id, offset, now); p != nil {
		return p, version, nil
	}
	p, item, err := record.FetchPage(ctx, l.meta, id, offset)
	if err != nil {
		return nil, 0, err
	}
	l.cache.putPage(p, item, now)
	return p, item.Version, nil
}

func (l *Log) readTime() readTime { return readTime{l.clock(), l.inUse.PageEpoch()} }

// pagesPerQuery is how many pages one query of a search reads.
const pagesPerQuery = 100

// Since iterates, in order, over the refs that a commit with time at may have appended, up to the state of head. It
// costs one read if no page can hold them, and otherwise a binary search and one query for each pagesPerQuery pages.
// The iteration ends after an error.
//
// It does not depend on synchronized clocks. An append raises the head's LastAppend to at least its own time, and the
// page that it is rolled into gets that time or a later one as Rolled. So a page whose Rolled is before at cannot hold
// the refs, and neither can any earlier page.
func (l *Log) Since(ctx context.Context, head *record.Head, at queue.Millis) iter.Seq2[Located, error] {
	return l.since(ctx, head, 0, at)
}

// since is Since for a caller that knows that the refs are not below lowest. It skips pages below the head's start,
// which may be deleted.
func (l *Log) since(ctx context.Context, head *record.Head, lowest queue.Offset, at queue.Millis) iter.Seq2[Located, error] {
	return func(yield func(Located, error) bool) {
		from, err := l.firstSince(ctx, head, max(lowest, head.Start), at)
		for err == nil && from < head.TailFirst {
			var pages []meta.Item
			if pages, err = l.pagesFrom(ctx, head.Segment, from); err != nil {
				break
			}
			for i := range pages {
				page, ok := pages[i].Record.(*record.RefPage)
				if !ok || page.First > from || from >= head.TailFirst {
					break // the tail was rolled or the pages were compacted in the meantime: query again from here
				}
				if !yieldFrom(pageSource(page, pages[i].Version), page.Refs, from, yield) {
					return
				}
				from = page.Next()
			}
		}
		if err != nil {
			yield(Located{}, err)
			return
		}
		yieldFrom(tailSource(head), head.Tail, head.TailFirst, yield)
	}
}

// pagesFrom reads the page that holds from, and following ones. from was the start of a page, but the compactor may
// have merged that page into its predecessor.
func (l *Log) pagesFrom(ctx context.Context, id queue.SegmentID, from queue.Offset) ([]meta.Item, error) {
	found, err := l.meta.Query(ctx, record.PagesFrom(id, from, pagesPerQuery))
	if err != nil {
		return nil, err
	}
	if len(found.Items) > 0 {
		if page, ok := found.Items[0].Record.(*record.RefPage); ok && page.First == from {
			return found.Items, nil
		}
	}
	l.Forget(id, from)
	page, version, err := l.page(ctx, id, from)
	if err != nil {
		return nil, err
	}
	return []meta.Item{{Record: page, Version: version}}, nil
}

// firstSince returns the start of the first page that may hold the refs of a commit with time at, or the tail's first
// offset if no page can. It steps back from the newest page in doubling strides until a page is too old, and then
// bisects.
func (l *Log) firstSince(ctx context.Context, head *record.Head, lowest queue.Offset, at queue.Millis) (queue.Offset, error) {
	lo, hi := lowest, head.TailFirst
	older := false
	for stride := queue.Offset(1); lo < hi; {
		page, _, err := l.page(ctx, head.Segment, hi-min(stride, hi-lo))
		if err != nil {
			return 0, err
		}
		if page.Rolled < at {
			lo, older = page.Next(), true
		} else {
			hi = page.First
		}
		stride = 2 * (head.TailFirst - hi)
		if older && lo < hi {
			stride = (hi - lo + 1) / 2
		}
	}
	return hi, nil
}

// TargetSubscription returns the only subscription that a redriven message is meant for, or "" if the ref is for all.
func TargetSubscription(ref *record.Ref) string {
	headers := batch.Headers(ref.Headers)
	if !headers.IsRedriven(ref.Visible) {
		return ""
	}
	name, _ := headers.Get(queue.HeaderRedriveSubscription)
	return name
}
