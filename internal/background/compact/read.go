package compact

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pageItem is a page with the version and size that it had when it was read.
type pageItem struct {
	page    *record.RefPage
	version meta.Version
	size    int
}

// locatedRef is a ref and the offset after its last message.
type locatedRef struct {
	*record.Ref
	end queue.Offset
}

// bytesFrom estimates the size of the ref's bodies from an offset to its end.
func (r locatedRef) bytesFrom(off queue.Offset) uint64 { return r.BytesOfLast(r.end - off) }

// after returns the offset that lies about the given number of bytes after off, or the end of the ref if that comes
// first.
func (r locatedRef) after(off queue.Offset, bytes uint64) queue.Offset {
	if bytes >= r.bytesFrom(off) {
		return r.end
	}
	n := (bytes*uint64(r.Count) + uint64(r.Bytes) - 1) / uint64(r.Bytes)
	return min(off+queue.Offset(n), r.end)
}

// readTopic reads a topic's record. It returns an empty record if id is empty or the topic is gone.
func (s *Service) readTopic(ctx context.Context, id queue.TopicID) (*record.Topic, error) {
	if id == "" {
		return &record.Topic{}, nil
	}
	topic, _, err := meta.Fetch[*record.Topic](ctx, s.Meta, record.TopicKey(id))
	if queue.Is(err, queue.KindNotFound) {
		return &record.Topic{}, nil
	}
	return topic, err
}

// segmentsOf returns all segments of a topic, predecessors first, and the set of those that are archived.
func (s *Service) segmentsOf(
	ctx context.Context, topic queue.TopicID,
) (all []*record.Segment, archived map[queue.SegmentID]bool, err error) {
	query := record.SegmentsOf(topic)
	for seg, err := range meta.Records[*record.Segment](ctx, s.Meta, query) {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, seg)
	}
	archived = make(map[queue.SegmentID]bool)
	// Read the archive last: a segment is added to it before it leaves the topic's partition.
	for seg, err := range meta.Records[*record.ArchivedSegment](ctx, s.Meta, meta.Range{PK: record.ArchivePK(topic)}) {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, &seg.Segment)
		archived[seg.ID] = true
	}
	slices.SortFunc(all, func(a, b *record.Segment) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
	return slices.CompactFunc(all, func(a, b *record.Segment) bool { return a.ID == b.ID }), archived, nil
}

// pagesContaining returns the query for a segment's pages, starting with the page that contains the offset from.
func (s *Service) pagesContaining(ctx context.Context, id queue.SegmentID, from queue.Offset, limit int) (meta.Range, error) {
	query := record.PagesFrom(id, from, limit)
	first, err := s.Meta.Query(ctx, record.PageAt(id, from))
	if len(first.Items) > 0 {
		query.From = first.Items[0].Record.Key().SK
	}
	return query, err
}

// pages yields the pages of a segment that have messages in [from, to).
func (s *Service) pages(ctx context.Context, id queue.SegmentID, from, to queue.Offset) iter.Seq2[pageItem, error] {
	return func(yield func(pageItem, error) bool) {
		query, err := s.pagesContaining(ctx, id, from, maxPages)
		if err != nil {
			yield(pageItem{}, err)
			return
		}
		if to < queue.MaxOffset {
			query.To = record.PageKey(id, to).SK
		}
		for item, err := range meta.Items(ctx, s.Meta, query) {
			if err != nil {
				yield(pageItem{}, err)
				return
			}
			if p, ok := item.Record.(*record.RefPage); ok && p.Next() > from && !yield(pageItem{p, item.Version, item.Size}, nil) {
				return
			}
		}
	}
}

// maxScanBytes is the size of a response from which scanPages stops growing its queries.
const maxScanBytes = 256 << 10

// scanPages yields the pages of a query. It doubles the query's limit with each response: most scans need only a few
// pages, but a segment that is not merged has very many small ones.
func (s *Service) scanPages(ctx context.Context, q meta.Range) iter.Seq2[*record.RefPage, error] {
	return func(yield func(*record.RefPage, error) bool) {
		for {
			found, err := s.Meta.Query(ctx, q)
			if err != nil {
				yield(nil, err)
				return
			}
			size := 0
			for _, item := range found.Items {
				if p, ok := item.Record.(*record.RefPage); ok && !yield(p, nil) {
					return
				}
				size += item.Size
			}
			if !found.More || len(found.Items) == 0 {
				return
			}
			if last := found.Items[len(found.Items)-1].Record.Key().SK; q.Reverse {
				q.To = last
			} else {
				q.From = meta.After(last)
			}
			if size < maxScanBytes {
				q.Limit = min(2*q.Limit, meta.MaxQueryLimit)
			}
		}
	}
}

// readBatches returns an encoded batch for each ref that contains only that ref's messages, or nil if they cannot be
// read.
func (s *Service) readBatches(ctx context.Context, refs []*record.Ref) ([][]byte, error) {
	out := make([][]byte, len(refs))
	indexes := make(map[object][]int)
	var order []object
	for i, r := range refs {
		o := object{r.Object, r.Inline}
		if indexes[o] == nil {
			order = append(order, o)
		}
		indexes[o] = append(indexes[o], i)
	}
	g, ctx := errgroup.WithContext(ctx)
	limit := s.readConcurrency(len(order))
	if slices.ContainsFunc(refs, func(r *record.Ref) bool { return r.Len > maxScanBytes }) {
		limit = min(limit, maxConcurrency) // a read may hold a whole batch in memory
	}
	g.SetLimit(limit)
	for _, o := range order {
		g.Go(func() error {
			if isMerged(o.key) && len(indexes[o]) > 1 {
				s.readAdjacent(ctx, refs, indexes[o], out)
			}
			var last cachedBatch
			for _, i := range indexes[o] {
				if out[i] != nil {
					continue
				}
				var err error
				if out[i], err = s.readBatch(ctx, refs[i], &last); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return out, g.Wait()
}

// readAdjacent reads several refs into one merged object with a single range request, if they are adjacent there. The
// caller reads whatever is still nil in out.
func (s *Service) readAdjacent(ctx context.Context, refs []*record.Ref, indexes []int, out [][]byte) {
	first, end := refs[indexes[0]], refs[indexes[0]].Pos
	for _, i := range indexes {
		if refs[i].Pos != end {
			return
		}
		end += refs[i].Len
	}
	data, err := s.Blob.Get(ctx, first.Object, blob.Span{Pos: first.Pos, Len: end - first.Pos}, nil)
	if err != nil {
		return
	}
	for _, i := range indexes {
		r := refs[i]
		own := data[r.Pos-first.Pos:][:r.Len:r.Len]
		if h, err := batch.ParseHeader(own); err == nil && h.Len() == r.Len && h.CRC == r.CRC && h.Records == int(r.Count) {
			out[i] = own
		}
	}
}

// cachedBatch is the last whole batch that was read, and its position. The next ref may point to other messages of the
// same batch.
type cachedBatch struct {
	pos  int64
	data []byte
}

func (s *Service) readBatch(ctx context.Context, r *record.Ref, last *cachedBatch) (data []byte, err error) {
	base := r.First
	data = last.data
	if data == nil || last.pos != r.Pos {
		if data, base, err = s.Log.Data(ctx, r, r.First, r.Count); err == nil && base == r.First && int64(len(data)) == r.Len {
			*last = cachedBatch{r.Pos, data}
		}
	}
	if own := *r; err == nil {
		data, err = s.Log.Extract(nil, data, base, &own)
	}
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		if err != nil {
			if !s.Payloads.Unreadable(r, s.Clock.Millis()) { // otherwise the store may have expired it
				s.Logger.LogAttrs(ctx, slog.LevelError, "batch cannot be read and is not merged",
					slog.String("object", r.Object), slog.Any("error", err))
			}
			return nil, nil
		}
	}
	return data, err
}
