package segment

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxSealed bounds the sealed heads kept; losing one costs a read.
const maxSealed = 256

// CachedHead is as Head, but a sealed head is read only once.
func (l *Log) CachedHead(ctx context.Context, id queue.SegmentID) (*record.Head, error) {
	if h, ok := l.sealed.Get(id); ok {
		return h, nil
	}
	h, err := l.Head(ctx, id)
	if err == nil && h.Sealed {
		l.sealed.Add(id, h)
	}
	return h, err
}

// pagesAtOnce is how many pages one query reads in a search.
const pagesAtOnce = 100

// Since gives the refs of a segment that a commit of time at may have appended, in order, up to the state of head. It costs
// one read if no page can have them, else a binary search and then one query for each pagesAtOnce pages. After an error the
// iteration ends.
//
// It does not depend on synchronized clocks: an append sets the head's LastAppend to at least its own time, and the page that
// it is rolled into has that or a later time as Rolled. So neither a page whose Rolled is before at, nor any before it, can
// have the refs.
func (l *Log) Since(ctx context.Context, head *record.Head, at queue.Millis) iter.Seq2[Located, error] {
	return l.since(ctx, head, 0, at)
}

// since is Since for a caller who knows that the refs are not below lowest. Pages below the head's start may be gone.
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
					break // the tail was rolled since, or a compactor has been there: read on from here
				}
				if !each(pageOf(page, pages[i].Version), page.Refs, from, yield) {
					return
				}
				from = page.Next()
			}
		}
		if err != nil {
			yield(Located{}, err)
			return
		}
		each(tailOf(head), head.Tail, head.TailFirst, yield)
	}
}

// pagesFrom reads the page that holds from, and others after it. from was the start of a page, which a compactor may have
// joined to the one before.
func (l *Log) pagesFrom(ctx context.Context, id queue.SegmentID, from queue.Offset) ([]meta.Item, error) {
	found, err := l.meta.Query(ctx, record.PagesFrom(id, from, pagesAtOnce))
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

// firstSince is the start of the first page that may have the refs of a commit of time at; the tail's first offset if none
// has. It goes back from the newest page in doubling strides until a page is too old, and then does a binary search.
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
		if stride = 2 * (head.TailFirst - hi); older && lo < hi {
			stride = (hi - lo + 1) / 2
		}
	}
	return hi, nil
}
