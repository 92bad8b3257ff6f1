package compact

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxThinned bounds the bodies of a ref that are written again without the dropped ones, maxRead those that are read for one
	// object.
	maxThinned = 32 << 20
	maxRead    = 512 << 20
	// leastGap is how many dropped messages in a row are worth a ref of their own: an empty entry in the batch takes 11 bytes, and
	// another ref and batch header some 200. Of maxPieces a page has to bring each ref one at least.
	leastGap  = 16
	maxPieces = 512
)

// messageKey stands for a message's slot and key, by 128 bits of a cryptographic hash: no two have the same. The slot belongs to it
// because only messages of one slot are in order.
type messageKey [16]byte

// position orders the messages of a key.
type position struct {
	epoch  queue.Epoch
	offset queue.Offset
}

func (p position) before(o position) bool {
	return p.epoch < o.epoch || p.epoch == o.epoch && p.offset < o.offset
}

// message is what counts of one. Without key and body it is a dropped one if it has expired.
type message struct {
	key                   messageKey
	keyed, empty, expired bool
}

func (m *message) gone() bool { return m.expired && m.empty && !m.keyed }

func (c *cleaner) message(slot queue.Slot, key []byte, bytes int64, expires queue.Millis) message {
	m := message{keyed: len(key) > 0, empty: bytes == 0, expired: expires != 0 && expires <= c.now}
	if m.keyed {
		var buf [64]byte
		sum := sha256.Sum256(append(binary.BigEndian.AppendUint16(buf[:0], uint16(slot)), key...))
		copy(m.key[:], sum[:])
	}
	return m
}

// seen is a ref, and what was read of it.
type seen struct {
	ref    *record.Ref
	offset queue.Offset
	// messages are nil if they cannot be read. data is a batch of them, or nil.
	messages []message
	data     []byte
}

// look reads refs that follow each other, from an offset on: one, or as many as have most bytes together.
func (c *cleaner) look(ctx context.Context, refs []record.Ref, offset queue.Offset, most int64) ([]seen, error) {
	var out []seen
	var batches []*record.Ref
	for i, bytes := 0, int64(0); i < len(refs) && (i == 0 || bytes+bytesOf(&refs[i]) <= most); i++ {
		r := &refs[i]
		bytes += bytesOf(r)
		out = append(out, seen{ref: r, offset: offset})
		offset += queue.Offset(r.Count)
		if r.Kind == record.RefBatch && !r.Dropped() && r.Bytes <= maxThinned {
			batches = append(batches, r)
		}
	}
	data, err := c.read(ctx, batches)
	if err != nil {
		return nil, err
	}
	for i := range out {
		s := &out[i]
		r := s.ref
		switch {
		case r.Dropped():
		case r.Kind == record.RefPayload:
			s.messages = []message{c.message(r.Slot, r.Key, r.Bytes, r.MinExpires)}
		case r.Bytes > maxThinned:
			index, _, err := c.Log.Index(ctx, r)
			if err != nil {
				return nil, err
			}
			s.messages = c.messages(r, index.EntriesOf(int(r.First), int(r.Count)))
		default:
			if s.data, data = data[0], data[1:]; s.data == nil {
				continue
			}
			index, err := batch.OpenIndex(s.data)
			if err != nil {
				return nil, err
			}
			s.messages = c.messages(r, index.Entries())
		}
	}
	return out, nil
}

func (c *cleaner) messages(r *record.Ref, entries iter.Seq2[int, batch.Entry]) []message {
	out := make([]message, 0, r.Count)
	for _, e := range entries {
		out = append(out, c.message(e.Slot, e.Key, e.BodyLen, segment.ExpiryOf(r, &e.Record)))
	}
	return out
}

// pagesHolding is the range of a segment's pages from the one that holds an offset on.
func (s *Service) pagesHolding(ctx context.Context, id queue.SegmentID, from queue.Offset, limit int) (meta.Range, error) {
	in := record.PagesFrom(id, from, limit)
	first, err := s.Meta.Query(ctx, record.PageAt(id, from))
	if len(first.Items) > 0 {
		in.From = first.Items[0].Record.Key().SK
	}
	return in, err
}

// pages gives the pages of a segment that have messages of [from, to).
func (s *Service) pages(ctx context.Context, id queue.SegmentID, from, to queue.Offset) iter.Seq2[pageItem, error] {
	return func(yield func(pageItem, error) bool) {
		in, err := s.pagesHolding(ctx, id, from, maxPages)
		if err != nil {
			yield(pageItem{}, err)
			return
		}
		if to < queue.MaxOffset {
			in.To = record.PageKey(id, to).SK
		}
		for item, err := range meta.Items(ctx, s.Meta, in) {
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

// thinned are pages without the messages that can be dropped.
type thinned struct {
	pages []pageItem
	refs  [][]record.Ref
	// data are the batches of refs that go into a new object; nil for others.
	data [][][]byte
	// object is where the last of them was; bytes are their bodies, and read those of all refs that were looked at.
	object      string
	bytes, read int64
	// freed is the length of the bodies that were dropped.
	freed  int64
	looked int
	// last is the offset of the last message dropped.
	last                      queue.Offset
	dropped, kept, tombstones uint64
	pinned                    bool
	// next is where the rest begins.
	next queue.Offset
}

// full reports whether r should go to another object. The refs of an old object stay together, so that nothing keeps it.
func (t *thinned) full(r *record.Ref, by *Tuning) bool {
	return t.bytes >= by.TargetBytes && (r.Object != t.object || t.bytes >= 2*by.TargetBytes) || t.read >= maxRead || t.looked >= by.MaxRefs
}

// thin goes through messages of a segment from an offset on, until what is left of them fills an object.
func (c *cleaner) thin(ctx context.Context, seg *record.Segment, from queue.Offset, mark record.CleanerMark) (*thinned, error) {
	t, span := &thinned{next: mark.Upto}, spanOf(c.config.Retention)
	for item, err := range c.pages(ctx, seg.ID, from, mark.Upto) {
		if err != nil {
			return nil, err
		}
		if len(t.pages) > 0 && span > 0 && item.page.Rolled.Sub(t.pages[0].page.Refs[0].VisibleAt()) > span {
			t.next = min(t.next, item.page.First)
		}
		if t.next < mark.Upto {
			break
		}
		t.pages, t.refs, t.data = append(t.pages, item), append(t.refs, nil), append(t.data, nil)
		offset := item.page.First
		for refs := item.page.Refs; len(refs) > 0; {
			end := offset + queue.Offset(refs[0].Count)
			inside := end > from && offset < t.next
			if inside && t.full(&refs[0], &c.Tuning) {
				t.next, inside = offset, false
			}
			if !inside {
				t.add(refs[0], nil)
				refs, offset = refs[1:], end
				continue
			}
			some, err := c.look(ctx, refs, offset, c.TargetBytes)
			if err != nil {
				return nil, err
			}
			for i := range some {
				c.sift(ctx, t, seg.Epoch, &some[i], mark)
			}
			last := some[len(some)-1]
			refs, offset = refs[len(some):], last.offset+queue.Offset(last.ref.Count)
		}
	}
	return t, nil
}

// add adds a ref to the last page.
func (t *thinned) add(r record.Ref, data []byte) {
	i := len(t.refs) - 1
	if n := len(t.refs[i]); n > 0 && r.Dropped() {
		if p := &t.refs[i][n-1]; p.Dropped() && p.Count+r.Count <= queue.MaxBatchRecords {
			*p = record.DroppedRef(p.Count+r.Count, max(p.Created, r.Created))
			return
		}
	}
	t.refs[i], t.data[i] = append(t.refs[i], r), append(t.data[i], data)
	if data != nil {
		t.bytes += bytesOf(&r)
	}
}

// sift adds a ref of the last page without what can be dropped.
func (c *cleaner) sift(ctx context.Context, t *thinned, epoch queue.Epoch, s *seen, mark record.CleanerMark) {
	t.object, t.read, t.looked = s.ref.Object, t.read+s.ref.Bytes, t.looked+1
	keep := make([]bool, len(s.messages))
	dropped, kept, tombstones := uint64(0), uint64(0), uint64(0)
	last := t.last
	for i := range s.messages {
		m, at := &s.messages[i], position{epoch, s.offset + queue.Offset(i)}
		switch {
		case m.gone():
		case at.offset < mark.Upto && c.drops(m, at, mark):
			dropped++
			last = at.offset
		default:
			keep[i] = true
			kept++
			if m.keyed && m.empty {
				tombstones++
			}
		}
	}
	if dropped == 0 {
		data := s.data
		if !merged(s.ref.Object) && !c.moves(s.ref) {
			data = nil
		}
		t.add(*s.ref, data)
	} else {
		refs, data, err := c.cut(s, keep, max(1, maxPieces/len(t.pages[len(t.pages)-1].page.Refs)))
		if err != nil {
			c.Logger.LogAttrs(ctx, slog.LevelError, "replaced messages cannot be dropped, and keep the topic's tombstones",
				slog.String("object", s.ref.Object), slog.Any("error", err))
			t.pinned = true
			t.kept += dropped + kept
			t.add(*s.ref, nil)
			return
		}
		t.freed += s.ref.Bytes
		for i := range refs {
			t.freed -= refs[i].Bytes
			t.add(refs[i], data[i])
		}
	}
	t.last, t.dropped, t.kept, t.tombstones = last, t.dropped+dropped, t.kept+kept, t.tombstones+tombstones
}

// drops reports whether a message can be dropped: it has expired, a newer one replaces it, or it is a tombstone that has been the only
// message of its key for long enough.
func (c *cleaner) drops(m *message, at position, mark record.CleanerMark) bool {
	if m.expired && m.keyed && keepsReplaced(c.point) {
		return false // a later pass needs its key
	}
	if m.expired || !m.keyed {
		return m.expired
	}
	if at.offset < c.shared {
		return false // a fork may lack what replaces it
	}
	return at.before(c.newest[m.key]) || m.empty && c.point.Pass.Expire && at.offset < mark.Settled
}

// cut gives refs to what is kept of a ref, in some pieces at most, with their batches, and refs without bytes for the rest.
func (c *cleaner) cut(s *seen, keep []bool, most int) (refs []record.Ref, data [][]byte, err error) {
	list := pieces(keep, leastGap)
	for gap := 4 * leastGap; len(list) > most; gap *= 4 {
		list = pieces(keep, gap)
	}
	next := 0
	drop := func(to int) {
		if next < to {
			refs, data = append(refs, record.DroppedRef(uint32(to-next), s.ref.VisibleAt())), append(data, nil)
		}
	}
	for _, p := range list {
		r, batch, err := encode(s, keep, p, c.IDs.Nonce())
		if err != nil {
			return nil, nil, err
		}
		drop(p.from)
		refs, data = append(refs, r), append(data, batch)
		next = p.to
	}
	drop(len(keep))
	return refs, data, nil
}

type piece struct{ from, to int }

// pieces are the records that are kept, with gaps of fewer than gap others.
func pieces(keep []bool, gap int) (out []piece) {
	for i, kept := range keep {
		switch n := len(out); {
		case !kept:
		case n > 0 && i-out[n-1].to < gap:
			out[n-1].to = i + 1
		default:
			out = append(out, piece{i, i + 1})
		}
	}
	return out
}

// encode makes a batch of a piece of a ref. Dropped messages become entries that have expired; each of the others gets its time to
// live from its own expiry, as the ref no longer has one for all.
func encode(s *seen, keep []bool, p piece, nonce [batch.NonceSize]byte) (r record.Ref, data []byte, err error) {
	if s.data == nil {
		return r, nil, queue.TooLarge("batch", maxThinned, s.ref.Bytes)
	}
	rd, err := batch.Open(s.data)
	if err == nil {
		err = rd.Seek(p.from, p.to-p.from)
	}
	if err != nil {
		return r, nil, err
	}
	r = *s.ref
	r.Count, r.Bytes, r.DefaultTTL, r.MinExpires, r.MaxExpires = uint32(p.to-p.from), 0, 0, 0, 0
	enc := batch.NewEncoder(batch.Options{Codec: rd.Index().Header().Codec})
	immortal := false
	var rec batch.Record
	for i := p.from; rd.Next(&rec); i++ {
		expires := segment.ExpiryOf(s.ref, &rec)
		if !keep[i] {
			rec = batch.Record{Slot: rec.Slot, TTL: time.Millisecond}
			expires = s.ref.Created + 1
		} else if rec.TTL = 0; expires != 0 {
			rec.TTL = expires.Sub(s.ref.Created.Add(rec.CreatedDelta))
		}
		if immortal = immortal || expires == 0; expires != 0 {
			r.MinExpires = min(expires, cmp.Or(r.MinExpires, expires))
			r.MaxExpires = max(expires, r.MaxExpires)
		}
		r.Bytes += int64(len(rec.Body))
		rec.Body = slices.Clone(rec.Body) // the reader's buffer is good until the next record
		if err := enc.Add(&rec); err != nil {
			return r, nil, err
		}
	}
	if immortal {
		r.MaxExpires = 0
	}
	if err := rd.Err(); err != nil {
		return r, nil, err
	}
	data, err = enc.Finish(nil, nonce)
	return r, data, err
}

// change makes one of pages that were thinned.
func (t *thinned) change(s *Service, id queue.SegmentID) (*change, error) {
	c := s.newChange(id, t.pages, t.bytes >= s.TargetBytes)
	c.refs = t.refs
	for i := range t.data {
		for j, data := range t.data[i] {
			if data != nil {
				if err := s.place(c, &c.refs[i][j], data); err != nil {
					return nil, err
				}
			}
		}
	}
	return c, nil
}
