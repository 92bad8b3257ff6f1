package segment

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Located is a ref with its place in the segment.
type Located struct {
	// Offset is the first message's.
	Offset queue.Offset
	Ref    *record.Ref

	place
}

// place is where refs were read: in a page, of which it has the version, or in the tail that begins at first.
type place struct {
	segment queue.SegmentID
	first   queue.Offset
	page    meta.Version
	paged   bool
}

func tailOf(head *record.Head) place { return place{segment: head.Segment, first: head.TailFirst} }

func pageOf(p *record.RefPage, version meta.Version) place {
	return place{p.Segment, p.First, version, true}
}

// Check is an op that holds only while the ref is still where it was read. In a transaction that makes another ref to the
// same bytes it ensures that they still have an owner: a ref leaves its page before its bytes are released. All refs of one
// page or tail have the same Check.
func (l Located) Check() meta.Op {
	if l.paged {
		return meta.Check{Key: record.PageKey(l.segment, l.first), If: meta.At(l.page), Kind: meta.KindPage}
	}
	return record.Trim{Segment: l.segment, First: l.first}
}

// TailOf gives the refs of a head's tail.
func TailOf(head *record.Head) []Located {
	out := make([]Located, 0, len(head.Tail))
	each(tailOf(head), head.Tail, head.TailFirst, func(loc Located, _ error) bool {
		out = append(out, loc)
		return true
	})
	return out
}

// Relocate finds out where the bytes of a ref are now, if its object is gone: a compactor may have moved them since the
// page was read. moved is false if they are where they were.
func (l *Log) Relocate(ctx context.Context, loc Located) (now Located, moved bool, err error) {
	l.Forget(loc.segment, loc.Offset)
	refs, err := l.PageRefs(ctx, loc.segment, loc.Offset)
	if err != nil {
		if queue.Is(err, queue.KindCorrupt) {
			return loc, false, nil // no page holds it yet: tails are not compacted
		}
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

// End is the offset after the last message.
func (l Located) End() queue.Offset { return l.Offset + queue.Offset(l.Ref.Count) }

// Refs gives the refs of a segment in order, from the one that holds offset from up to the head's
// next offset as head tells it. Pages are read as they are needed, one store call each unless they
// are cached. After an error the iteration ends.
func (l *Log) Refs(ctx context.Context, head *record.Head, from queue.Offset) iter.Seq2[Located, error] {
	return func(yield func(Located, error) bool) {
		for from < head.TailFirst {
			page, version, err := l.page(ctx, head.Segment, from)
			if err != nil {
				yield(Located{}, err)
				return
			}
			if !each(pageOf(page, version), page.Refs, from, yield) {
				return
			}
			from = page.Next()
		}
		each(tailOf(head), head.Tail, from, yield)
	}
}

// each yields the refs at or after from; it reports false if the consumer has stopped.
func each(at place, refs []record.Ref, from queue.Offset, yield func(Located, error) bool) bool {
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

// PageRefs gives the refs of the page that holds offset, from the one that holds it on. It reads no
// head: for offsets below TailFirst.
func (l *Log) PageRefs(ctx context.Context, id queue.SegmentID, offset queue.Offset) ([]Located, error) {
	page, version, err := l.page(ctx, id, offset)
	if err != nil {
		return nil, err
	}
	out := make([]Located, 0, len(page.Refs))
	each(pageOf(page, version), page.Refs, offset, func(loc Located, _ error) bool {
		out = append(out, loc)
		return true
	})
	return out, nil
}

// page finds the page that holds offset, and its version.
func (l *Log) page(ctx context.Context, id queue.SegmentID, offset queue.Offset) (*record.RefPage, meta.Version, error) {
	now := l.clock()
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
