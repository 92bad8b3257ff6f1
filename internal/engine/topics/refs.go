package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pagesAtOnce is how many pages one query of walk reads.
const pagesAtOnce = 200

// walk gives the refs that have messages of r, each with its first offset, until visit returns false. It returns errTorn if the messages were
// dropped since the head was read.
func (s *Service) walk(ctx context.Context, h *record.Head, r record.OffsetRange, visit func(queue.Offset, *record.Ref) bool) error {
	each := func(off queue.Offset, refs []record.Ref) {
		for i := 0; i < len(refs) && r.Lo < r.Hi; i++ {
			end := off + queue.Offset(refs[i].Count)
			if end > r.Lo {
				if r.Lo = end; !visit(off, &refs[i]) {
					r.Lo = r.Hi
				}
			}
			off = end
		}
	}
	for paged := min(r.Hi, h.TailFirst); r.Lo < paged; {
		page, err := s.page(ctx, h, r.Lo)
		if err != nil {
			return err
		}
		if each(page.First, page.Refs); r.Lo >= paged {
			break
		}
		rest := record.PagesFrom(h.Segment, r.Lo, pagesAtOnce)
		rest.To = record.PageKey(h.Segment, paged).SK
		for page, err := range meta.Records[*record.RefPage](ctx, s.meta, rest) {
			if err != nil {
				return err
			}
			if page.First > r.Lo {
				break // a compactor has joined pages meanwhile
			}
			if each(page.First, page.Refs); r.Lo >= paged {
				break
			}
		}
	}
	each(h.TailFirst, h.Tail)
	return nil
}

// page reads the page that holds an offset; errTorn if that was dropped since the head was read.
func (s *Service) page(ctx context.Context, h *record.Head, off queue.Offset) (*record.RefPage, error) {
	page, _, err := record.FetchPage(ctx, s.meta, h.Segment, off)
	if queue.Is(err, queue.KindCorrupt) {
		if now, _, rerr := meta.Fetch[*record.Head](ctx, s.meta, record.HeadKey(h.Segment)); rerr != nil {
			return nil, rerr
		} else if now.Start > off {
			return nil, errTorn
		}
	}
	return page, err
}

// bytesBelow is the length of the bodies below an offset; messages of one ref count alike. It reads the refs between the offset and the
// nearer end of the segment. After most of them, unless that is 0, it takes the rest for messages of the average size.
func (s *Service) bytesBelow(ctx context.Context, m *Map, h *record.Head, off queue.Offset, most int) (uint64, error) {
	if off >= h.Next {
		return h.Bytes, nil
	}
	if off <= h.Start {
		return h.Dropped, nil
	}
	// The bytes at the end of an inherited segment may be such an estimate, and those at the start of any may not be counted.
	r := record.OffsetRange{Lo: h.Start, Hi: off}
	backwards := h.Start > 0 && h.Dropped == 0 || !m.Inherits(h.Epoch) && h.Next-off < off-h.Start
	if backwards {
		r = record.OffsetRange{Lo: off, Hi: h.Next}
	}
	sum, next := uint64(0), r.Lo
	err := s.walk(ctx, h, r, func(first queue.Offset, ref *record.Ref) bool {
		end := first + queue.Offset(ref.Count)
		sum += ref.BytesOfLast(end-next) - ref.BytesOfLast(end-min(end, r.Hi))
		next, most = min(end, r.Hi), most-1
		return most != 0
	})
	sum = min(sum+h.RetainedBytes()/uint64(h.Next-h.Start)*uint64(r.Hi-next), h.RetainedBytes())
	if backwards {
		return h.Bytes - sum, err
	}
	return h.Dropped + sum, err
}

// firstVisible finds the offset of the first message that became visible at t or later; the next
// offset if there is none.
//
// Visible times do not always increase with offsets, because messages may be promoted late. But a page's Rolled, the time
// of the last append before its roll, increases from page to page, and no message of a page became visible after it. So
// the page is found by binary search, and all refs from there on are checked.
func (s *Service) firstVisible(ctx context.Context, h *record.Head, t queue.Millis) (queue.Offset, error) {
	lo, hi := h.Start, h.TailFirst
	for lo < hi {
		page, err := s.page(ctx, h, lo+(hi-lo)/2)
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
		page, err := s.page(ctx, h, from)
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
