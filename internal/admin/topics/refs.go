package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pagesPerQuery is how many pages one query of walkRefs reads.
const pagesPerQuery = 200

// walkRefs calls visit with each ref that has messages in r, and with the ref's first offset, until visit returns
// false. It returns errTornRead if the messages were dropped after the head was read.
func (s *Service) walkRefs(ctx context.Context, h *record.Head, r record.OffsetRange, visit func(queue.Offset, *record.Ref) bool) error {
	each := func(off queue.Offset, refs []record.Ref) {
		for i := 0; i < len(refs) && r.Lo < r.Hi; i++ {
			end := off + queue.Offset(refs[i].Count)
			if end > r.Lo {
				r.Lo = end
				if !visit(off, &refs[i]) {
					r.Lo = r.Hi
				}
			}
			off = end
		}
	}
	for paged := min(r.Hi, h.TailFirst); r.Lo < paged; {
		page, err := s.readPage(ctx, h, r.Lo)
		if err != nil {
			return err
		}
		each(page.First, page.Refs)
		if r.Lo >= paged {
			break
		}
		rest := record.PagesFrom(h.Segment, r.Lo, pagesPerQuery)
		rest.To = record.PageKey(h.Segment, paged).SK
		for page, err := range meta.Records[*record.RefPage](ctx, s.meta, rest) {
			if err != nil {
				return err
			}
			if page.First > r.Lo {
				break // the compactor has merged pages concurrently
			}
			each(page.First, page.Refs)
			if r.Lo >= paged {
				break
			}
		}
	}
	each(h.TailFirst, h.Tail)
	return nil
}

// readVisibleAt returns when a message became visible. Errors are as for walkRefs.
func (s *Service) readVisibleAt(ctx context.Context, h *record.Head, off queue.Offset) (t queue.Millis, _ error) {
	err := s.walkRefs(ctx, h, record.OffsetRange{Lo: off, Hi: off + 1}, func(_ queue.Offset, r *record.Ref) bool {
		t = r.VisibleAt()
		return false
	})
	return t, err
}

// readPage reads the page that holds an offset. It returns errTornRead if the page was dropped after the head was read.
func (s *Service) readPage(ctx context.Context, h *record.Head, off queue.Offset) (*record.RefPage, error) {
	page, _, err := record.FetchPage(ctx, s.meta, h.Segment, off)
	if queue.Is(err, queue.KindCorrupt) {
		if latest, _, rerr := meta.Fetch[*record.Head](ctx, s.meta, record.HeadKey(h.Segment)); rerr != nil {
			return nil, rerr
		} else if latest.Start > off {
			return nil, errTornRead
		}
	}
	return page, err
}

// bytesBelow returns the total size of the bodies below an offset, assuming that the messages of a ref have equal
// sizes. It reads the refs between the offset and the nearer end of the segment. After maxRefs refs (0 means no limit),
// it estimates the rest from the average message size.
func (s *Service) bytesBelow(ctx context.Context, m *catalog.Map, h *record.Head, off queue.Offset, maxRefs int) (uint64, error) {
	if off >= h.Next {
		return h.Bytes, nil
	}
	if off <= h.Start {
		return h.Dropped, nil
	}
	// The byte count at the end of an inherited segment may itself be such an estimate, and the count at the start of
	// any segment may be missing.
	r := record.OffsetRange{Lo: h.Start, Hi: off}
	backwards := h.Start > 0 && h.Dropped == 0 || !m.Inherits(h.Epoch) && h.Next-off < off-h.Start
	if backwards {
		r = record.OffsetRange{Lo: off, Hi: h.Next}
	}
	sum, next := uint64(0), r.Lo
	err := s.walkRefs(ctx, h, r, func(first queue.Offset, ref *record.Ref) bool {
		end := first + queue.Offset(ref.Count)
		sum += ref.BytesOfLast(end-next) - ref.BytesOfLast(end-min(end, r.Hi))
		next, maxRefs = min(end, r.Hi), maxRefs-1
		return maxRefs != 0
	})
	sum = min(sum+h.RetainedBytes()/uint64(h.Next-h.Start)*uint64(r.Hi-next), h.RetainedBytes())
	if backwards {
		return h.Bytes - sum, err
	}
	return h.Dropped + sum, err
}

// firstVisible returns the offset of the first message that became visible at or after t, or h.Next if there is none.
//
// Visible times do not always increase with offsets, because messages may be promoted late. But a page's Rolled, the
// time of the last append before its roll, increases from page to page, and no message of a page became visible after
// it. So a binary search finds the first candidate page, and all refs from there on are scanned.
func (s *Service) firstVisible(ctx context.Context, h *record.Head, t queue.Millis) (queue.Offset, error) {
	lo, hi := h.Start, h.TailFirst
	for lo < hi {
		page, err := s.readPage(ctx, h, lo+(hi-lo)/2)
		if err != nil {
			return 0, err
		}
		if page.Rolled < t {
			lo = page.Next()
		} else {
			hi = max(page.First, h.Start)
		}
	}
	for from := hi; from < h.TailFirst; {
		page, err := s.readPage(ctx, h, from)
		if err != nil {
			return 0, err
		}
		if off, ok := firstOf(page.First, page.Refs, t); ok {
			return max(off, h.Start), nil
		}
		from = page.Next()
	}
	if off, ok := firstOf(h.TailFirst, h.Tail, t); ok {
		return max(off, h.Start), nil
	}
	return h.Next, nil
}

func firstOf(off queue.Offset, refs []record.Ref, t queue.Millis) (queue.Offset, bool) {
	for i := range refs {
		if refs[i].VisibleAt() >= t {
			return off, true
		}
		off += queue.Offset(refs[i].Count)
	}
	return 0, false
}
