package logread

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds messages by key and by header. It reads refs and batch indexes, and only the bodies that it returns.

const (
	// maxSearchLeaves limits the cursor leaves that one search reads by range, a thousand in each query.
	maxSearchLeaves = 10_000
	// maxSearchReads limits the segments, batch indexes and cursor leaves that one search looks up. Without it, a topic
	// with one message per batch would cost a store call for each message of the budget.
	maxSearchReads = 2048
	// indexBytesPerRead is how many bytes of a large index count as one more of those reads.
	indexBytesPerRead = 64 << 10
)

// Search selects the messages of a peek. A message must match every field that is set.
type Search struct {
	Key []byte
	// Header is a header's name, a colon and its value. Both may contain colons themselves.
	Header string
	// Text must occur in the first wire.MaxBodyBytes of the body, ignoring case, or be the SQS MessageId. It implies NewestFirst.
	Text string
	// NewestFirst reads the segments backwards, and merges them by the time at which their messages became visible.
	NewestFirst bool
	// Budget is the most messages to examine, 1 to wire.MaxSearchBudget; 0 means wire.DefaultSearchBudget.
	Budget int
}

// matchesHeader reports whether a message has the header that the search asks for.
func (q *Search) matchesHeader(header func(name string) (string, bool)) bool {
	for i := range min(len(q.Header), queue.MaxHeaderNameBytes+1) {
		if q.Header[i] != ':' {
			continue
		}
		if value, ok := header(q.Header[:i]); ok && value == q.Header[i+1:] {
			return true
		}
	}
	return q.Header == ""
}

// searcher visits the matching messages of a topic in the order of a peek, until it reaches one of its limits.
type searcher struct {
	Search
	s *Service
	// reader, if set, is the subscription whose view of the topic applies, and filter is that subscription's.
	reader string
	filter queue.HeaderFilter
	// unfinishedBy, unless nil, restricts the search to the messages that this subscription has not finished.
	unfinishedBy *record.Subscription
	// labels, unless nil, must accept the headers of a message's ref, which is where a dead letter has its reason and source.
	labels func(batch.Headers) bool
	// accept, unless nil, is a last condition that may read the message. If that fails, it sets acceptErr and stopped.
	accept    func(msg logview.Run, key []byte) bool
	acceptErr error
	// visit receives each match, as a run of one message. It returns false to end the search before that message.
	visit func(match logview.Run) bool

	examined uint64
	// budgetLeft counts down from Budget. A ref that has expired costs 1, although none of its messages is examined.
	budgetLeft, readsLeft, leavesLeft int
	// stopped is set once visit has returned false, or by visit itself to end the search after a message.
	stopped bool
}

func (s *Service) newSearcher(search Search) (*searcher, error) {
	budget := cmp.Or(search.Budget, wire.DefaultSearchBudget)
	q := &searcher{Search: search, s: s, budgetLeft: budget, readsLeft: maxSearchReads, leavesLeft: min(budget, maxSearchLeaves)}
	return q, queue.Whole("budget", budget, 1, wire.MaxSearchBudget)
}

func (q *searcher) finished() bool { return q.stopped || q.budgetLeft <= 0 || q.readsLeft <= 0 }

// searchPeek is Peek for a request with a Search.
func (s *Service) searchPeek(ctx context.Context, m *catalog.Map, req *PeekRequest, filter queue.HeaderFilter) (Peeked, error) {
	q, err := s.newSearcher(*req.Search)
	if err != nil {
		return Peeked{}, err
	}
	q.reader, q.filter = req.Subscription, filter
	if q.NewestFirst || q.Text != "" {
		return q.searchNewest(ctx, m, req)
	}
	page, err := q.page(ctx, m, req)
	page.Deliveries = slices.DeleteFunc(page.Deliveries, func(d logview.Delivery) bool { return d.Unreadable })
	return page, err
}

// page returns the first matches with their bodies. Those whose bytes are missing or damaged are marked Unreadable.
func (q *searcher) page(ctx context.Context, m *catalog.Map, req *PeekRequest) (page Peeked, err error) {
	limit, err := logview.PageLimit(req.Limit)
	if err != nil {
		return Peeked{}, err
	}
	// The scanner serves only to count the page's messages and bytes, as it does for any other read.
	sc, sel := q.s.newReadScanner(nil, limit, req.BodyBytes), &cursors.Selection{Limit: limit}
	q.visit = func(match logview.Run) bool {
		match.Bytes = sc.Charge(match.Bytes, 1, true)
		if sc.Fitting(sel, match.Bytes) == 0 {
			return false
		}
		sc.Add(sel, match)
		q.stopped = q.stopped || sc.Filled
		return true
	}
	if page.Next, err = q.searchTopic(ctx, m, req); err != nil {
		return Peeked{}, err
	}
	fetches, err := q.s.fetchRuns(ctx, sel.Runs, peekedForm(req.BodyBytes).in(m))
	for _, f := range fetches {
		first := len(page.Deliveries)
		page.Deliveries = append(page.Deliveries, f.Deliveries...)
		for _, r := range f.Unreadable {
			lost := logview.Delivery{Segment: f.Run.Segment, Offset: r.Lo, Count: r.Len(), Ref: f.Run.Loc.Ref, Unreadable: true}
			page.Deliveries = append(page.Deliveries, lost)
		}
		slices.SortFunc(page.Deliveries[first:], func(a, b logview.Delivery) int { return cmp.Compare(a.Offset, b.Offset) })
	}
	page.Examined = q.examined
	return page, err
}

// searchTopic searches the segments that a peek would read. It returns the cursor at which to continue, or "" at the
// end of the topic.
func (q *searcher) searchTopic(ctx context.Context, m *catalog.Map, req *PeekRequest) (cursor string, _ error) {
	segs, from, more, err := q.s.segmentsToPeek(ctx, m, req)
	if err != nil {
		return "", err
	}
	for i, seg := range segs {
		if i > 0 {
			from = 0
		}
		nextPage := more && i+1 == len(segs)
		if !nextPage && q.excludes(seg) {
			continue
		}
		if nextPage || q.finished() {
			return queue.MessageID{Segment: seg.ID}.String(), nil
		}
		next, end, err := q.searchSegment(ctx, m, seg, from, req.From)
		if err != nil || next < end {
			return queue.MessageID{Segment: seg.ID, Offset: next}.String(), err
		}
		q.readsLeft--
	}
	return "", nil
}

// excludes reports whether a segment is known to have no match without reading it.
func (q *searcher) excludes(seg *record.Segment) bool {
	if sub := q.unfinishedBy; sub != nil && (sub.StartsAfter(seg) || slices.Contains(sub.Drained, seg.ID)) {
		return true
	}
	return len(q.Key) > 0 && !seg.Range.Contains(queue.SlotOf(q.Key))
}

// searchSegment searches a segment from an offset or, if that is 0, from the time since. It returns where it stopped,
// and the end of the segment.
func (q *searcher) searchSegment(
	ctx context.Context, m *catalog.Map, seg *record.Segment, from queue.Offset, since queue.Millis,
) (next, end queue.Offset, err error) {
	v, r, err := q.openSegment(ctx, m, seg, from, since)
	if err != nil {
		return 0, 0, err
	}
	switch {
	case r.Lo >= r.Hi:
		next = r.Hi
	case q.unfinishedBy != nil:
		next, err = q.searchUnfinished(ctx, v, seg, r)
	default:
		next, err = q.searchRange(ctx, v, r)
	}
	return next, r.Hi, err
}

// openSegment returns a view of a segment, and its messages from an offset or, if that is 0, from the time since.
func (q *searcher) openSegment(
	ctx context.Context, m *catalog.Map, seg *record.Segment, from queue.Offset, since queue.Millis,
) (_ *logview.View, r record.OffsetRange, err error) {
	v := q.s.Views.NewView(m, seg, q.s.Clock.Millis())
	if q.reader != "" {
		v.ForReader(q.reader)
	}
	if err := v.LoadHead(ctx); err != nil {
		return nil, r, err
	}
	if err := v.SkipAged(ctx); err != nil {
		return nil, r, err
	}
	if from == 0 && since != 0 {
		if from, err = q.s.firstVisibleSince(ctx, v.Head, since); err != nil {
			return nil, r, err
		}
	}
	return v, record.OffsetRange{Lo: max(from, v.Start), Hi: v.Head.Next}, nil
}

// searchRange searches the messages of r, and returns where it stopped.
func (q *searcher) searchRange(ctx context.Context, v *logview.View, r record.OffsetRange) (next queue.Offset, _ error) {
	var indexes map[logview.BatchLocation]*batch.Index
	for r.Lo < r.Hi && !q.finished() {
		loc, ok, truncated, err := v.Locate(ctx, r.Lo)
		switch {
		case truncated:
			r.Lo = min(r.Hi, v.Start)
			continue
		case err != nil:
			return r.Lo, err
		case !ok:
			return r.Hi, nil
		}
		inRef := record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}
		if v.Unavailable(loc.Ref, v.Now) {
			q.budgetLeft--
			r.Lo = inRef.Hi
			continue
		}
		if _, read := indexes[logview.LocationOf(loc.Ref)]; !read && q.needsIndex(v, loc.Ref) {
			if indexes, err = q.readIndexes(ctx, v, r); err != nil {
				return r.Lo, err
			}
			if indexes == nil {
				q.readsLeft--
				continue
			}
		}
		inRef.Hi = min(inRef.Hi, inRef.Lo+queue.Offset(q.budgetLeft))
		r.Lo = q.searchRef(v, loc, indexes[logview.LocationOf(loc.Ref)], inRef)
		q.examined += uint64(r.Lo - inRef.Lo)
		q.budgetLeft -= int(r.Lo - inRef.Lo)
		if q.needsIndex(v, loc.Ref) {
			q.readsLeft -= 1 + int(loc.Ref.Prefix/indexBytesPerRead)
		}
	}
	return r.Lo, q.acceptErr
}

// needsIndex reports whether the ref alone does not tell which of its messages match, and how large they are.
func (q *searcher) needsIndex(v *logview.View, ref *record.Ref) bool {
	if ref.Kind != record.RefBatch || v.Unavailable(ref, v.Now) || !q.matchesLabels(ref) {
		return false
	}
	return q.comparesEntries() || ref.Count > 1 || ref.PartlyExpired(v.Now)
}

// comparesEntries reports whether the search has a condition on keys or on the producers' headers.
func (q *searcher) comparesEntries() bool {
	return len(q.Key)+len(q.Header)+len(q.filter) > 0 || q.accept != nil
}

func (q *searcher) matchesLabels(ref *record.Ref) bool {
	return q.labels == nil || q.labels(ref.Headers)
}

// readIndexes reads in parallel the indexes that the first refs of r need. The view must have loaded the ref at r.Lo.
// The result has nil for an index that is permanently unreadable. It is nil itself if a compactor has moved a batch, so
// that the refs have to be located again.
func (q *searcher) readIndexes(ctx context.Context, v *logview.View, r record.OffsetRange) (map[logview.BatchLocation]*batch.Index, error) {
	indexes := make(map[logview.BatchLocation]*batch.Index)
	var wave []segment.Located
	var small []*record.Ref
	for _, loc := range v.LoadedRefsFrom(r.Lo) {
		if loc.Offset >= min(r.Hi, r.Lo+queue.Offset(q.budgetLeft)) || len(wave) == cursors.MaxKeyReadAhead {
			break
		}
		if _, listed := indexes[logview.LocationOf(loc.Ref)]; listed || !q.needsIndex(v, loc.Ref) {
			continue
		}
		indexes[logview.LocationOf(loc.Ref)], wave = nil, append(wave, loc)
		if !q.s.Log.NeedsRangeReads(loc.Ref) {
			small = append(small, loc.Ref)
		}
	}
	q.s.Log.Prefetch(ctx, small)
	found, errs := make([]*batch.Index, len(wave)), make([]error, len(wave))
	parallel.For(len(wave), func(i int) { found[i], _, errs[i] = q.s.Log.IndexAlone(ctx, wave[i].Ref) })
	for i, loc := range wave {
		if queue.Is(errs[i], queue.KindNotFound) {
			if _, moved, err := q.s.Log.Relocate(ctx, loc); moved || err != nil {
				v.Reset()
				return nil, cmp.Or(err, v.LoadHead(ctx))
			}
		}
		if logview.IsUnreadable(errs[i]) {
			q.logUnreadable(ctx, v.ID, loc, errs[i])
		} else if errs[i] != nil {
			return nil, errs[i]
		}
		indexes[logview.LocationOf(loc.Ref)] = found[i]
	}
	return indexes, nil
}

func (q *searcher) logUnreadable(ctx context.Context, seg queue.SegmentID, loc segment.Located, err error) {
	q.s.Logger.LogAttrs(ctx, slog.LevelError, "payload cannot be read", slog.String("segment", string(seg)),
		slog.Uint64("offset", uint64(loc.Offset)), slog.String("object", loc.Ref.Object), slog.Any("error", err))
}

// searchRef visits the matches in r, which lies within the ref at loc, and returns where it stopped. index is nil if
// the search does not need it or if it is unreadable.
func (q *searcher) searchRef(v *logview.View, loc segment.Located, index *batch.Index, r record.OffsetRange) queue.Offset {
	ref := loc.Ref
	if !q.matchesLabels(ref) || ref.Kind == record.RefBatch && index == nil && q.comparesEntries() {
		return r.Hi
	}
	// A batch is sorted by slot, so the messages of a key are within one run.
	first, candidates := int(ref.First)+int(r.Lo-loc.Offset), r
	if index != nil && len(q.Key) > 0 {
		slot := uint32(queue.SlotOf(q.Key))
		lo, count := index.Run(queue.SlotRange{Lo: slot, Hi: slot + 1})
		candidates.Lo, candidates.Hi = r.Lo+queue.Offset(max(0, lo-first)), min(r.Hi, r.Lo+queue.Offset(max(0, lo+count-first)))
	}
	for off := candidates.Lo; off < candidates.Hi; off++ {
		entry := batch.Entry{Record: batch.Record{Key: ref.Key}, BodyLen: ref.Bytes / int64(ref.Count)}
		if index != nil {
			entry, _ = index.Entry(first + int(off-r.Lo)) // reading the body reports a ref that points outside its batch
			if expires := segment.ExpiryOf(ref, &entry.Record); expires != 0 && expires <= v.Now {
				continue
			}
		}
		if !q.matches(ref, &entry) {
			continue
		}
		match := v.RunAt(loc, off)
		match.Bytes = entry.BodyLen
		accepted := q.accept == nil || q.accept(match, entry.Key)
		if accepted && !q.visit(match) {
			q.stopped = true
			return off
		}
		if q.stopped {
			return off + 1
		}
	}
	return r.Hi
}

// matches compares a message's key and headers. The ref's headers override the message's own.
func (q *searcher) matches(ref *record.Ref, entry *batch.Entry) bool {
	header := func(name string) (string, bool) {
		if value, ok := batch.Headers(ref.Headers).Get(name); ok {
			return value, true
		}
		return entry.Headers.Get(name)
	}
	return (len(q.Key) == 0 || bytes.Equal(q.Key, entry.Key)) && q.matchesHeader(header) && q.filter.Match(header)
}
