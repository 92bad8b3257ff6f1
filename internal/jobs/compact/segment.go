package compact

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LeaseName is the lease under which a segment is compacted. Its value is the offset up to which its batches were merged.
func LeaseName(id queue.SegmentID) string { return "compact/" + string(id) }

// finalSuffix ends the names of objects that are not merged again.
const finalSuffix = "-f"

// merged and final report whether an object was made by a compactor, and whether for good.
func merged(object string) bool { return strings.HasPrefix(object, blob.PrefixSegments) }
func final(object string) bool  { return merged(object) && strings.HasSuffix(object, finalSuffix) }

// segmentsOf lists the segments of a topic, predecessors first, and says which of them are archived.
func (s *Service) segmentsOf(ctx context.Context, topic queue.TopicID) (all []*record.Segment, archived map[queue.SegmentID]bool, err error) {
	in := record.SegmentsOf(topic)
	for seg, err := range meta.Records[*record.Segment](ctx, s.Meta, in) {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, seg)
	}
	archived = make(map[queue.SegmentID]bool)
	// Read after the others: a segment is archived before it is removed from there.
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

// group is pages that follow each other and are changed together.
type group struct {
	segment queue.SegmentID
	pages   []pageItem
	// next is the offset after the last page that was looked at.
	next queue.Offset
	// bytes and refs are what will be moved.
	bytes int64
	refs  int
	// records is the size of the pages' records.
	records int
	// expires: some messages of the pages that were looked at expire.
	expires bool
}

// start is the offset of the first page that has something to move.
func (g *group) start() queue.Offset {
	if len(g.pages) == 0 {
		return g.next
	}
	return g.pages[0].page.First
}

// add takes a page in, with the refs of it that move.
func (g *group) add(item pageItem, moves func(*record.Ref) bool) {
	g.pages = append(g.pages, item)
	g.records += item.size
	for i := range item.page.Refs {
		r := &item.page.Refs[i]
		g.expires = g.expires || r.MaxExpires != 0 && !r.Dropped()
		if moves(r) {
			g.bytes += bytesOf(r)
			g.refs++
		}
	}
}

// bytesOf is what a ref adds to an object: its bodies, or half of its encoded size if that is more, as an object of tiny
// messages would be too large otherwise.
func bytesOf(r *record.Ref) int64 {
	return max(r.Bytes, r.Len*int64(r.Count)/int64(max(r.Total, r.Count))/2)
}

// segment merges the batches of a segment. done is false if the segment has to be processed again without a new work record:
// another process holds the lease, or the time ran out.
func (s *Service) segment(ctx context.Context, work *record.Work) (total Report, done bool, err error) {
	id := work.Segment
	config, err := s.configOf(ctx, work.Topic)
	if err != nil {
		return total, false, err
	}
	held, err := s.lock(ctx, id)
	switch {
	case queue.Is(err, queue.KindConflict):
		return total, false, nil
	case queue.Is(err, queue.KindNotFound):
		return total, true, nil // it was removed, and its work record is left over
	}
	if err != nil {
		return total, false, err
	}
	total, done, err = s.merge(ctx, held, id, &config)
	total.keeps = config.Retention != (record.Retention{})
	if rerr := held.Release(ctx); err == nil && !queue.Is(rerr, queue.KindFenced) {
		err = rerr
	}
	return total, done, err
}

// lock takes the lease of a segment. Conflict if another holds it, NotFound if the segment was removed. If the last holder has not
// released it, the changes that it has begun are settled first, so that nothing that it still writes takes effect.
func (s *Service) lock(ctx context.Context, id queue.SegmentID) (*lease.Held, error) {
	there := meta.Check{Key: record.HeadKey(id), If: meta.Present(), Kind: meta.KindHead}
	held, err := s.Lease.Acquire(ctx, LeaseName(id), leaseTTL, there)
	if err != nil || !held.TookOver() {
		return held, err
	}
	for g, err := range meta.Records[*record.Garbage](ctx, s.Meta, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return nil, err
		}
		if c := g.PageMove(); c != nil && g.Pending && c.Segment == id {
			_, err = s.changed(ctx, g, c)
		}
		if _, refused := meta.AsConditionFailed(err); refused {
			err = &queue.Error{Op: "lock segment", Subject: string(id), Kind: queue.KindConflict, Message: "the last holder still changes it"}
		}
		if err != nil {
			return nil, err // and the lease is not released: the next holder has to do it
		}
	}
	return held, nil
}

// merge makes large objects of small batches, and then of objects that were too small. So bytes are copied at most twice.
func (s *Service) merge(ctx context.Context, held *lease.Held, id queue.SegmentID, config *record.TopicConfig) (total Report, done bool, err error) {
	small, span := false, spanOf(config.Retention)
	for held.Valid() && s.goOn(ctx) {
		g, full, err := s.batches(ctx, id, queue.Offset(held.Value()), span)
		if err != nil {
			return total, false, err
		}
		total.expires = total.expires || g.expires
		if !full {
			held.SetValue(uint64(g.start()))
			if small {
				return s.objects(ctx, held, id, config, total)
			}
			return total, true, nil
		}
		small = small || g.bytes < s.TargetBytes && span == 0
		r, ok, err := s.rewrite(ctx, g, config, g.bytes >= s.TargetBytes, s.moves)
		total.add(r)
		if err != nil || !ok {
			return total, false, err
		}
		if err := held.KeepAlive(ctx, uint64(g.next)); err != nil {
			return total, false, ignoreFenced(err)
		}
	}
	return total, false, nil
}

// ignoreFenced drops the error that another has taken over the lease.
func ignoreFenced(err error) error {
	if queue.Is(err, queue.KindFenced) {
		return nil
	}
	return err
}

// batches takes pages from an offset on, and leaves out those before the first that has something to move. full says that they
// make a full object, or have as many refs as one step takes.
func (s *Service) batches(ctx context.Context, id queue.SegmentID, from queue.Offset, span time.Duration) (g *group, full bool, err error) {
	g = &group{segment: id, next: from}
	old := s.Clock.Millis().Add(-s.Age)
	for item, err := range meta.Items(ctx, s.Meta, record.PagesFrom(id, from, maxPages)) {
		if err != nil {
			return nil, false, err
		}
		p, ok := item.Record.(*record.RefPage)
		if !ok || p.First != g.next && len(g.pages) > 0 {
			return nil, false, &queue.Error{
				Op: "compact", Subject: item.Record.Key().String(), Kind: queue.KindCorrupt,
				Message: fmt.Sprintf("no page begins at offset %d, where the one before ends", g.next),
			}
		}
		if p.Rolled > old {
			break
		}
		if len(g.pages) > 0 && span > 0 && p.Rolled.Sub(g.pages[0].page.Refs[0].VisibleAt()) > span {
			*g = group{segment: id, expires: g.expires} // too little in that time: it stays as it is
		}
		g.next = p.Next()
		if g.add(pageItem{p, item.Version, item.Size}, s.moves); g.refs == 0 {
			g.pages, g.records = g.pages[:0], 0
			continue
		}
		if g.bytes >= s.TargetBytes || g.refs >= s.MaxRefs || g.records >= maxGroupBytes {
			return g, true, nil
		}
	}
	return g, false, nil
}

// moves reports whether a ref's bytes are worth moving: a run of a batch that is small, or whose object others share.
// Payload refs are never copied, nor a batch that is large and alone in its object, nor what was moved before. Without a
// Total the old bytes could not be released. What readers take for expired must not come back, so it is left alone some time
// before.
func (s *Service) moves(r *record.Ref) bool {
	gone := s.Payloads.GoneAt(r)
	switch {
	case gone != 0 && gone <= s.Clock.Millis().Add(queue.GracePeriod), s.expired(r):
		return false
	case r.Kind != record.RefBatch || r.Total == 0 || r.Bytes >= s.TargetBytes || merged(r.Object):
		return false
	case r.Count == r.Total && r.Len >= s.TargetBytes/2 && !r.Inline:
		return false
	}
	return true
}

// objects merges objects that are too small, from the last one that is not up to the held offset, as far as they make full ones.
func (s *Service) objects(ctx context.Context, held *lease.Held, id queue.SegmentID, config *record.TopicConfig, total Report) (Report, bool, error) {
	groups, err := s.small(ctx, id, queue.Offset(held.Value()))
	if err != nil {
		return total, false, err
	}
	for _, g := range groups {
		if !held.Valid() || !s.goOn(ctx) {
			return total, false, nil
		}
		r, ok, err := s.rewrite(ctx, g, config, true, again)
		total.add(r)
		if err != nil || !ok {
			return total, false, err
		}
		if err := held.KeepAlive(ctx, held.Value()); err != nil {
			return total, false, ignoreFenced(err)
		}
	}
	return total, true, nil
}

// again reports whether a ref is to an object that may be merged once more.
func again(r *record.Ref) bool { return merged(r.Object) && !final(r.Object) }

// small finds groups of small objects that are large enough together.
func (s *Service) small(ctx context.Context, id queue.SegmentID, end queue.Offset) (groups []*group, err error) {
	pages := record.PagesFrom(id, 0, lookLimit)
	pages.To, pages.Reverse = record.PageKey(id, end).SK, true
	type object struct {
		name  string
		pages []pageItem
		bytes int64
	}
	var found []*object // the latest first, and the pages of each, too
	for item, err := range meta.Items(ctx, s.Meta, pages) {
		if err != nil {
			return nil, err
		}
		p, ok := item.Record.(*record.RefPage)
		if !ok {
			continue
		}
		name, bytes := "", int64(0)
		for i := range p.Refs {
			if r := &p.Refs[i]; merged(r.Object) {
				name, bytes = r.Object, bytes+bytesOf(r)
			}
		}
		if final(name) {
			break
		}
		if len(found) == 0 || name != "" && found[len(found)-1].name != name {
			found = append(found, &object{name: name})
		}
		o := found[len(found)-1]
		o.pages, o.bytes = append(o.pages, pageItem{p, item.Version, item.Size}), o.bytes+bytes
		if o.bytes >= s.TargetBytes { // one that does not say that it is final
			found = found[:len(found)-1]
			break
		}
	}
	g := &group{segment: id}
	for _, o := range slices.Backward(found) {
		for _, item := range slices.Backward(o.pages) {
			g.add(item, again)
		}
		if g.bytes >= s.TargetBytes {
			groups = append(groups, g)
			g = &group{segment: id}
		}
	}
	return groups, nil
}

// rewrite moves the bytes of a group's refs into one new object. It drops expired refs, except where the cleaner needs their keys.
func (s *Service) rewrite(ctx context.Context, g *group, config *record.TopicConfig, forGood bool, moves func(*record.Ref) bool) (Report, bool, error) {
	c := s.newChange(g.segment, g.pages, forGood)
	var refs []*record.Ref
	for _, page := range c.refs {
		for i := range page {
			if r := &page[i]; s.expired(r) && !r.Dropped() && config.Compaction != record.LatestPerKey {
				*r = record.DroppedRef(r.Count, r.VisibleAt()) // behind messages that have not expired
			} else if moves(r) {
				refs = append(refs, r)
			}
		}
	}
	data, err := s.read(ctx, refs)
	if err != nil {
		return Report{}, false, err
	}
	for i, r := range refs {
		if data[i] == nil {
			continue // it cannot be read, and stays where it is
		}
		if err := s.place(c, r, data[i]); err != nil {
			return Report{}, false, err
		}
		data[i] = nil
	}
	return s.commit(ctx, c)
}

// atOnce bounds the concurrent reads of one step.
const atOnce = 8

// side is how many of n calls are made side by side: few calls one after another.
func side(n int) int { return min(atOnce, 1+n/16) }

// read gives the batch of each ref, as one that has no other records; nil for one that cannot be read.
func (s *Service) read(ctx context.Context, refs []*record.Ref) ([][]byte, error) {
	out := make([][]byte, len(refs))
	of := make(map[object][]int)
	var order []object
	for i, r := range refs {
		o := object{r.Object, r.Inline}
		if of[o] == nil {
			order = append(order, o)
		}
		of[o] = append(of[o], i)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(side(len(order)))
	for _, o := range order {
		g.Go(func() error {
			if merged(o.key) && len(of[o]) > 1 {
				s.readTogether(ctx, refs, of[o], out)
			}
			var last reading
			for _, i := range of[o] {
				if out[i] != nil {
					continue
				}
				var err error
				if out[i], err = s.readOne(ctx, refs[i], &last); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return out, g.Wait()
}

// readTogether takes one request for the refs of an object that a compactor made, if they follow each other there. What it
// does not get is read by itself.
func (s *Service) readTogether(ctx context.Context, refs []*record.Ref, which []int, out [][]byte) {
	first, end := refs[which[0]], refs[which[0]].Pos
	for _, i := range which {
		if refs[i].Pos != end {
			return
		}
		end += refs[i].Len
	}
	data, err := s.Blob.Get(ctx, first.Object, blob.Span{Pos: first.Pos, Len: end - first.Pos}, nil)
	if err != nil {
		return
	}
	for _, i := range which {
		r := refs[i]
		own := data[r.Pos-first.Pos:][:r.Len:r.Len]
		if h, err := batch.ParseHeader(own); err == nil && h.Len() == r.Len && h.CRC == r.CRC && h.Records == int(r.Count) {
			out[i] = own
		}
	}
}

// reading is a whole batch that was read, and where: the next ref may be to other records of it.
type reading struct {
	pos  int64
	data []byte
}

func (s *Service) readOne(ctx context.Context, r *record.Ref, last *reading) (data []byte, err error) {
	base := r.First
	if data = last.data; data == nil || last.pos != r.Pos {
		if data, base, err = s.Log.Data(ctx, r, r.First, r.Count); err == nil && base == r.First && int64(len(data)) == r.Len {
			*last = reading{r.Pos, data}
		}
	}
	if own := *r; err == nil {
		data, err = s.Log.Extract(nil, data, base, &own)
	}
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		if err != nil {
			if !s.Payloads.Unreadable(r, s.Clock.Millis()) { // then it may be gone
				s.Logger.LogAttrs(ctx, slog.LevelError, "batch cannot be read and stays where it is",
					slog.String("object", r.Object), slog.Any("error", err))
			}
			return nil, nil
		}
	}
	return data, err
}
