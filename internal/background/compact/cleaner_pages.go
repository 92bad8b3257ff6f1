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

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxRewriteBytes is the largest ref, in body bytes, that the cleaner rewrites. maxReadBytes bounds the body bytes
	// that it reads to produce one object.
	maxRewriteBytes = 32 << 20
	maxReadBytes    = 512 << 20
	// minGap is the number of consecutive dropped messages that are worth a ref of their own: an empty entry in a
	// batch takes 11 bytes, and another ref with its batch header about 200. maxPieces is divided among the refs of a
	// page and bounds the pieces that they are split into. Each ref gets at least one.
	minGap    = 16
	maxPieces = 512
)

// messageKey identifies a message's slot and key by 128 bits of a cryptographic hash, which rules out collisions. The
// slot is included because messages are ordered only within a slot.
type messageKey [16]byte

// position orders the messages of a key across segments.
type position struct {
	epoch  queue.Epoch
	offset queue.Offset
}

func (p position) before(o position) bool {
	return p.epoch < o.epoch || p.epoch == o.epoch && p.offset < o.offset
}

// message holds the properties of a message that the cleaner needs. An expired message with no key and no body is the
// placeholder for one that was dropped earlier.
type message struct {
	key                   messageKey
	keyed, empty, expired bool
}

func (m *message) isPlaceholder() bool { return m.expired && m.empty && !m.keyed }

func (c *cleaner) newMessage(slot queue.Slot, key []byte, bytes int64, expires queue.Millis) message {
	m := message{keyed: len(key) > 0, empty: bytes == 0, expired: expires != 0 && expires <= c.now}
	if m.keyed {
		var buf [64]byte
		sum := sha256.Sum256(append(binary.BigEndian.AppendUint16(buf[:0], uint16(slot)), key...))
		copy(m.key[:], sum[:])
	}
	return m
}

// scannedRef is a ref with the messages that were read from it.
type scannedRef struct {
	ref    *record.Ref
	offset queue.Offset
	// messages is nil if they cannot be read. data is their encoded batch, or nil if it was not read.
	messages []message
	data     []byte
}

// readRefs reads a prefix of refs, whose first message has the given offset. It reads at least one ref, and more while
// their total size stays within the limit.
func (c *cleaner) readRefs(ctx context.Context, refs []record.Ref, offset queue.Offset, limit int64) ([]scannedRef, error) {
	var out []scannedRef
	var batches []*record.Ref
	for i, bytes := 0, int64(0); i < len(refs) && (i == 0 || bytes+bytesOf(&refs[i]) <= limit); i++ {
		r := &refs[i]
		bytes += bytesOf(r)
		out = append(out, scannedRef{ref: r, offset: offset})
		offset += queue.Offset(r.Count)
		if r.Kind == record.RefBatch && !r.Dropped() && r.Bytes <= maxRewriteBytes {
			batches = append(batches, r)
		}
	}
	data, err := c.readBatches(ctx, batches)
	if err != nil {
		return nil, err
	}
	for i := range out {
		s := &out[i]
		r := s.ref
		switch {
		case r.Dropped():
		case r.Kind == record.RefPayload:
			s.messages = []message{c.newMessage(r.Slot, r.Key, r.Bytes, r.MinExpires)}
		case r.Bytes > maxRewriteBytes:
			index, _, err := c.Log.Index(ctx, r)
			if err != nil {
				return nil, err
			}
			s.messages = c.newMessages(r, index.EntriesOf(int(r.First), int(r.Count)))
		default:
			s.data, data = data[0], data[1:]
			if s.data == nil {
				continue
			}
			index, err := batch.OpenIndex(s.data)
			if err != nil {
				return nil, err
			}
			s.messages = c.newMessages(r, index.Entries())
		}
	}
	return out, nil
}

func (c *cleaner) newMessages(r *record.Ref, entries iter.Seq2[int, batch.Entry]) []message {
	out := make([]message, 0, r.Count)
	for _, e := range entries {
		out = append(out, c.newMessage(e.Slot, e.Key, e.BodyLen, segment.ExpiryOf(r, &e.Record)))
	}
	return out
}

// cleanedPages holds consecutive pages, and their new refs without the messages that can be dropped.
type cleanedPages struct {
	pages []pageItem
	refs  [][]record.Ref
	// data has the batch of each ref that moves into the new object, and nil for the other refs.
	data [][][]byte
	// object is the old object of the last scanned ref. bytes is the size of the refs that move, and read the size of
	// all scanned refs.
	object      string
	bytes, read int64
	// freed is the size of the dropped bodies.
	freed   int64
	scanned int
	// lastDropped is the offset of the last dropped message.
	lastDropped               queue.Offset
	dropped, kept, tombstones uint64
	pinned                    bool
	// next is the offset at which the next step starts.
	next queue.Offset
}

// full reports whether r belongs in the next object. The refs of one old object stay together where possible, so that
// the old object can be deleted.
func (cleaned *cleanedPages) full(r *record.Ref, tuning *Tuning) bool {
	return cleaned.bytes >= tuning.TargetBytes && (r.Object != cleaned.object || cleaned.bytes >= 2*tuning.TargetBytes) ||
		cleaned.read >= maxReadBytes || cleaned.scanned >= tuning.MaxRefs
}

// cleanPages scans the messages of a segment from an offset, until the messages that are kept fill an object.
func (c *cleaner) cleanPages(ctx context.Context, seg *record.Segment, from queue.Offset, mark record.CleanerMark) (*cleanedPages, error) {
	cleaned, span := &cleanedPages{next: mark.Upto}, maxSpan(c.config.Retention)
	for item, err := range c.pages(ctx, seg.ID, from, mark.Upto) {
		if err != nil {
			return nil, err
		}
		if len(cleaned.pages) > 0 && span > 0 && item.page.Rolled.Sub(cleaned.pages[0].page.Refs[0].VisibleAt()) > span {
			cleaned.next = min(cleaned.next, item.page.First)
		}
		if cleaned.next < mark.Upto {
			break
		}
		cleaned.pages, cleaned.refs, cleaned.data = append(cleaned.pages, item), append(cleaned.refs, nil), append(cleaned.data, nil)
		offset := item.page.First
		for refs := item.page.Refs; len(refs) > 0; {
			end := offset + queue.Offset(refs[0].Count)
			inside := end > from && offset < cleaned.next
			if inside && cleaned.full(&refs[0], &c.Tuning) {
				cleaned.next, inside = offset, false
			}
			if !inside {
				cleaned.add(refs[0], nil)
				refs, offset = refs[1:], end
				continue
			}
			scanned, err := c.readRefs(ctx, refs, offset, c.TargetBytes)
			if err != nil {
				return nil, err
			}
			for i := range scanned {
				c.cleanRef(ctx, cleaned, seg.Epoch, &scanned[i], mark)
			}
			last := scanned[len(scanned)-1]
			refs, offset = refs[len(scanned):], last.offset+queue.Offset(last.ref.Count)
		}
	}
	return cleaned, nil
}

// add appends a ref to the last page, joining adjacent dropped refs.
func (cleaned *cleanedPages) add(r record.Ref, data []byte) {
	i := len(cleaned.refs) - 1
	if n := len(cleaned.refs[i]); n > 0 && r.Dropped() {
		if p := &cleaned.refs[i][n-1]; p.Dropped() && p.Count+r.Count <= queue.MaxBatchRecords {
			joined := record.DroppedRef(p.Count+r.Count, max(p.Created, r.Created))
			joined.Bytes = p.Bytes + r.Bytes // see expiredPlaceholder
			*p = joined
			return
		}
	}
	cleaned.refs[i], cleaned.data[i] = append(cleaned.refs[i], r), append(cleaned.data[i], data)
	if data != nil {
		cleaned.bytes += bytesOf(&r)
	}
}

// cleanRef appends a ref to the last page, without the messages that can be dropped.
func (c *cleaner) cleanRef(ctx context.Context, cleaned *cleanedPages, epoch queue.Epoch, s *scannedRef, mark record.CleanerMark) {
	cleaned.object, cleaned.read, cleaned.scanned = s.ref.Object, cleaned.read+s.ref.Bytes, cleaned.scanned+1
	keep := make([]bool, len(s.messages))
	dropped, kept, tombstones := uint64(0), uint64(0), uint64(0)
	last := cleaned.lastDropped
	for i := range s.messages {
		m, at := &s.messages[i], position{epoch, s.offset + queue.Offset(i)}
		switch {
		case m.isPlaceholder():
		case at.offset < mark.Upto && c.canDrop(m, at, mark):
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
		if !isMerged(s.ref.Object) && !c.worthMoving(s.ref) {
			data = nil
		}
		cleaned.add(*s.ref, data)
	} else {
		refs, data, err := c.splitRef(s, keep, max(1, maxPieces/len(cleaned.pages[len(cleaned.pages)-1].page.Refs)))
		if err != nil {
			c.Logger.LogAttrs(ctx, slog.LevelError, "replaced messages cannot be dropped, so the topic keeps its tombstones",
				slog.String("object", s.ref.Object), slog.Any("error", err))
			cleaned.pinned = true
			cleaned.kept += dropped + kept
			cleaned.add(*s.ref, nil)
			return
		}
		cleaned.freed += s.ref.Bytes
		for i := range refs {
			cleaned.freed -= refs[i].Bytes
			cleaned.add(refs[i], data[i])
		}
	}
	cleaned.lastDropped, cleaned.dropped, cleaned.kept, cleaned.tombstones = last, cleaned.dropped+dropped,
		cleaned.kept+kept, cleaned.tombstones+tombstones
}

// canDrop reports whether a message can be dropped: it has expired, a newer message replaces it, or it is a tombstone
// that has been the only message of its key for long enough.
func (c *cleaner) canDrop(m *message, at position, mark record.CleanerMark) bool {
	if m.expired && m.keyed && keepsReplaced(c.checkpoint) {
		return false // a later pass needs its key
	}
	if m.expired || !m.keyed {
		return m.expired
	}
	if at.offset < c.sharedEnd {
		return false // a fork may not see the message that replaces it
	}
	return at.before(c.newest[m.key]) || m.empty && c.checkpoint.Pass.Expire && at.offset < mark.Settled
}

// splitRef splits a ref into refs for the kept messages, which it returns with their new batches, and refs without
// bytes for the rest. The number of kept pieces is limited.
func (c *cleaner) splitRef(s *scannedRef, keep []bool, limit int) (refs []record.Ref, data [][]byte, err error) {
	list := keptPieces(keep, minGap)
	for gap := 4 * minGap; len(list) > limit; gap *= 4 {
		list = keptPieces(keep, gap)
	}
	next := 0
	drop := func(to int) {
		if next < to {
			refs, data = append(refs, record.DroppedRef(uint32(to-next), s.ref.VisibleAt())), append(data, nil)
		}
	}
	for _, p := range list {
		r, batch, err := encodePiece(s, keep, p, c.IDs.Nonce())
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

// keptPieces returns the index ranges of the kept messages. Ranges that are fewer than gap messages apart are joined.
func keptPieces(keep []bool, gap int) (out []piece) {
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

// encodePiece builds the batch and the ref for one piece of a ref. Dropped messages become empty entries that have
// expired. Each kept message gets a TTL of its own, because the new ref has no default TTL.
func encodePiece(s *scannedRef, keep []bool, p piece, nonce [batch.NonceSize]byte) (r record.Ref, data []byte, err error) {
	if s.data == nil {
		return r, nil, queue.TooLarge("batch", maxRewriteBytes, s.ref.Bytes)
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
	neverExpires := false
	var keys []record.KeyHash
	var rec batch.Record
	for i := p.from; rd.Next(&rec); i++ {
		expires := segment.ExpiryOf(s.ref, &rec)
		if !keep[i] {
			rec = batch.Record{Slot: rec.Slot, TTL: time.Millisecond}
			expires = s.ref.Created + 1
		} else {
			rec.TTL = 0
			if expires != 0 {
				rec.TTL = expires.Sub(s.ref.Created.Add(rec.CreatedDelta))
			}
		}
		neverExpires = neverExpires || expires == 0
		if expires != 0 {
			r.MinExpires = min(expires, cmp.Or(r.MinExpires, expires))
			r.MaxExpires = max(expires, r.MaxExpires)
		}
		r.Bytes += int64(len(rec.Body))
		keys = append(keys, record.HashKey(rec.Key))
		rec.Body = slices.Clone(rec.Body) // the reader reuses its buffer
		if err := enc.Add(&rec); err != nil {
			return r, nil, err
		}
	}
	r.SetKeyHashes(keys...)
	if neverExpires {
		r.MaxExpires = 0
	}
	if err := rd.Err(); err != nil {
		return r, nil, err
	}
	data, err = enc.Finish(nil, nonce)
	return r, data, err
}

// rewrite returns the rewrite that replaces the pages by their cleaned versions.
func (cleaned *cleanedPages) rewrite(s *Service, id queue.SegmentID) (*pageRewrite, error) {
	rw := s.newRewrite(id, cleaned.pages, cleaned.bytes >= s.TargetBytes)
	rw.refs = cleaned.refs
	for i := range cleaned.data {
		for j, data := range cleaned.data[i] {
			if data != nil {
				if err := s.addBatch(rw, &rw.refs[i][j], data); err != nil {
					return nil, err
				}
			}
		}
	}
	return rw, nil
}
