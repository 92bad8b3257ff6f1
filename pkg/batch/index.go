package batch

import (
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Index is the validated prefix of a batch. It is enough to verify, count and route the records without their bodies.
// It points into the bytes that it was opened on, which must not change. An Index may be read concurrently.
type Index struct {
	header  Header
	entries []byte
	table   []byte
	marks   []mark
	blocks  []blockStart // one per block, and a final entry for the end
}

// mark locates every markStride-th record, so that a lookup need not scan from the first record.
type mark struct {
	off  int // in entries
	slot queue.Slot
	pos  int64 // BodyPos
}

const markStride = 32

// blockStart is where a block starts, as stored and before compression.
type blockStart struct{ stored, raw int64 }

// OpenIndex validates the header, every index entry and the block table. The Index retains prefix. Bytes past
// Header.PrefixLen are ignored. The error is of KindCorrupt.
func OpenIndex(prefix []byte) (*Index, error) {
	x := new(Index)
	if err := x.Reset(prefix); err != nil {
		return nil, err
	}
	return x, nil
}

// Reset is like OpenIndex, but reuses the memory of x. After an error, x is empty.
func (x *Index) Reset(prefix []byte) error {
	*x = Index{marks: x.marks[:0], blocks: x.blocks[:0]}
	h, err := ParseHeader(prefix)
	if err != nil {
		return err
	}
	n := h.PrefixLen()
	if len(prefix) < n {
		return corrupt("prefix is truncated at %d of %d bytes", len(prefix), n)
	}
	if got := checksum(prefix[HeaderSize:n]); got != h.IndexCRC {
		return corrupt("index checksum is %08x, not %08x as written", got, h.IndexCRC)
	}
	fresh := Index{
		header:  h,
		entries: prefix[HeaderSize : HeaderSize+h.IndexLen : HeaderSize+h.IndexLen],
		table:   prefix[HeaderSize+h.IndexLen : n : n],
		marks:   x.marks,
		blocks:  x.blocks,
	}
	if err := fresh.checkBlocks(); err != nil {
		return err
	}
	if err := fresh.checkEntries(); err != nil {
		return err
	}
	*x = fresh
	return nil
}

func (x *Index) checkBlocks() error {
	if x.header.Codec == CodecNone {
		return nil
	}
	x.blocks = slices.Grow(x.blocks, x.header.Blocks+1)
	var at blockStart
	for i := range x.header.Blocks {
		stored, raw, _ := x.blockEntry(i)
		switch {
		case stored == 0 || stored > raw:
			return corrupt("block %d: %d bytes stored for %d", i, stored, raw)
		case stored < raw && raw > MaxBlockBytes:
			return corrupt("block %d: compressed, but over the limit of %d bytes", i, MaxBlockBytes)
		}
		x.blocks = append(x.blocks, at)
		at.stored += int64(stored)
		at.raw += int64(raw)
	}
	x.blocks = append(x.blocks, at)
	if at.stored != x.header.StoredBodies || at.raw != x.header.RawBodies {
		return corrupt("blocks hold %d bytes of %d, the header says %d of %d",
			at.stored, at.raw, x.header.StoredBodies, x.header.RawBodies)
	}
	return nil
}

func (x *Index) checkEntries() error {
	x.marks = slices.Grow(x.marks, (x.header.Records+markStride-1)/markStride)
	var e Entry
	var pos int64
	var previous queue.Slot
	off, block := 0, 0
	for i := range x.header.Records {
		n, bad := parseEntry(x.entries[off:], &e)
		if bad == "" {
			bad = e.Headers.check()
		}
		if bad == "" && len(e.DedupID) > 0 {
			if what := checkToken(e.DedupID, queue.MaxDedupIDBytes); what != "" {
				bad = "dedup id " + what
			}
		}
		switch {
		case bad != "":
			return corrupt("record %d: %s", i, bad)
		case e.Slot < previous:
			return corrupt("record %d: slot %d comes after slot %d", i, e.Slot, previous)
		}
		bad = x.checkBlockOf(&block, pos, e.BodyLen)
		if bad != "" {
			return corrupt("record %d: %s", i, bad)
		}
		if i%markStride == 0 {
			x.marks = append(x.marks, mark{off, e.Slot, pos})
		}
		previous = e.Slot
		off += n
		pos += e.BodyLen
	}
	if off != len(x.entries) {
		return corrupt("%d bytes of index after the last record", len(x.entries)-off)
	}
	if pos != x.header.RawBodies {
		return corrupt("records hold %d bytes of bodies, the header says %d", pos, x.header.RawBodies)
	}
	return nil
}

// checkBlockOf describes why the position of a body is invalid, or returns "". block holds the block of the previous
// body, and is advanced. A block larger than MaxBlockBytes must hold a single body; otherwise a writer could force
// every reader of a small message to fetch a huge one as well.
func (x *Index) checkBlockOf(block *int, pos, length int64) string {
	if x.header.Codec == CodecNone || length == 0 {
		return ""
	}
	for *block < x.header.Blocks && pos >= x.blocks[*block+1].raw {
		*block++
	}
	if *block == x.header.Blocks || pos+length > x.blocks[*block+1].raw {
		return "body spans several blocks"
	}
	if size := x.blocks[*block+1].raw - x.blocks[*block].raw; size > MaxBlockBytes && length != size {
		return "body shares a block over the limit"
	}
	return ""
}

func (x *Index) blockEntry(i int) (stored, raw, crc uint32) {
	b := x.table[i*blockEntrySize:]
	le := binary.LittleEndian
	return le.Uint32(b), le.Uint32(b[4:]), le.Uint32(b[8:])
}

// blockAt returns the block that holds the raw position pos, which must be less than RawBodies.
func (x *Index) blockAt(pos int64) int {
	return sort.Search(x.header.Blocks, func(i int) bool { return x.blocks[i+1].raw > pos })
}

// Header returns the batch's header.
func (x *Index) Header() Header { return x.header }

// Count returns the number of records.
func (x *Index) Count() int { return x.header.Records }

// Entries iterates over all records, with their number in the batch. It does not allocate; the
// slices of an Entry point into the prefix.
func (x *Index) Entries() iter.Seq2[int, Entry] {
	return func(yield func(int, Entry) bool) { x.each(0, x.header.Records, yield) }
}

// EntriesOf is like Entries for the run [first, first+count). It yields nothing if the run is out of range.
func (x *Index) EntriesOf(first, count int) iter.Seq2[int, Entry] {
	return func(yield func(int, Entry) bool) { x.each(first, count, yield) }
}

func (x *Index) each(first, count int, yield func(int, Entry) bool) {
	if !x.has(first, count) {
		return
	}
	var e Entry
	c := x.at(first)
	for i := first; i < first+count; i++ {
		x.next(&c, &e)
		if !yield(i, e) {
			return
		}
	}
}

// Entry returns the entry of record i in constant time. ok is false if there is no such record.
func (x *Index) Entry(i int) (e Entry, ok bool) {
	if !x.has(i, 1) {
		return Entry{}, false
	}
	c := x.at(i)
	x.next(&c, &e)
	return e, true
}

// has reports whether the run lies in the batch.
func (x *Index) has(first, count int) bool {
	return first >= 0 && count >= 0 && first <= x.header.Records-count
}

// position is where a record's entry and body start.
type position struct {
	off int // in entries
	pos int64
}

// at returns the position of record i. For i equal to Records, it returns the end.
func (x *Index) at(i int) position {
	if i == x.header.Records {
		return position{len(x.entries), x.header.RawBodies}
	}
	m := x.marks[i/markStride]
	c := position{m.off, m.pos}
	var e Entry
	for range i % markStride {
		x.next(&c, &e)
	}
	return c
}

// next reads the entry at c and advances c. The entries were validated when the index was opened.
func (x *Index) next(c *position, e *Entry) {
	n, _ := parseEntry(x.entries[c.off:], e)
	e.BodyPos = c.pos
	c.off += n
	c.pos += e.BodyLen
}

// Run returns the run [first, first+count) of the records whose slots lie in r. If there are none, count is 0 and first
// is the position where they would be.
func (x *Index) Run(r queue.SlotRange) (first, count int) {
	first = x.lowerBound(r.Lo)
	return first, max(0, x.lowerBound(r.Hi)-first)
}

// lowerBound returns the number of records whose slot is less than slot.
func (x *Index) lowerBound(slot uint32) int {
	// Find the last mark below slot, and scan from there.
	below := sort.Search(len(x.marks), func(i int) bool { return uint32(x.marks[i].slot) >= slot })
	if below == 0 {
		return 0
	}
	i := (below - 1) * markStride
	c := position{x.marks[below-1].off, x.marks[below-1].pos}
	var e Entry
	for ; i < x.header.Records; i++ {
		x.next(&c, &e)
		if uint32(e.Slot) >= slot {
			break
		}
	}
	return i
}

// Span returns the byte range of the batch that holds the bodies of a run. With CodecNone it covers exactly those
// bodies, and with CodecZstd the blocks that contain them. The length is 0 if the run has only empty bodies or is out
// of range.
func (x *Index) Span(first, count int) (pos, length int64) {
	prefix := int64(x.header.PrefixLen())
	if !x.has(first, count) {
		return prefix, 0
	}
	lo, hi := x.at(first).pos, x.at(first+count).pos
	if lo == hi {
		return prefix, 0
	}
	if x.header.Codec == CodecNone {
		return prefix + lo, hi - lo
	}
	start := x.blocks[x.blockAt(lo)].stored
	end := x.blocks[x.blockAt(hi-1)+1].stored
	return prefix + start, end - start
}
