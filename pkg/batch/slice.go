package batch

import (
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Slice appends to dst a new batch with the run [first, first+count) of the batch in data. The new batch has the given
// nonce and the same codec. Blocks that lie entirely within the run are copied, and partly covered blocks are
// recompressed. Copied bodies are not verified, but their checksums are copied too, so damage is detected when they are
// read.
//
// The error is of KindCorrupt if data is damaged, and of KindInvalid with Field "run" if the run is empty or out of
// range. On error, dst is returned unchanged.
func Slice(dst, data []byte, first, count int, nonce [NonceSize]byte) ([]byte, error) {
	r, err := Open(data)
	if err != nil {
		return dst, err
	}
	return r.slice(dst, first, count, nonce)
}

// Slice is like the function Slice, but uses x instead of validating the index again. data is as for Index.Open.
func (x *Index) Slice(dst, data []byte, first, count int, nonce [NonceSize]byte) ([]byte, error) {
	r, err := x.Open(data)
	if err != nil {
		return dst, err
	}
	return r.slice(dst, first, count, nonce)
}

// AppendPrefixOf appends to dst the header and index of an uncompressed batch that holds only record i. The record's body
// completes that batch, so the body can be streamed. If there is no such record, dst is returned unchanged.
func (x *Index) AppendPrefixOf(dst []byte, i int, nonce [NonceSize]byte) []byte {
	if !x.has(i, 1) {
		return dst
	}
	lo, hi := x.at(i), x.at(i+1)
	entry := x.entries[lo.off:hi.off]
	h := Header{
		Codec: CodecNone, Records: 1, IndexLen: len(entry), IndexCRC: checksum(entry),
		StoredBodies: hi.pos - lo.pos, RawBodies: hi.pos - lo.pos, Nonce: nonce,
	}
	start := len(dst)
	dst = append(dst, make([]byte, HeaderSize)...)
	dst = append(dst, entry...)
	h.put(dst[start:])
	return dst
}

func (r *Reader) slice(dst []byte, first, count int, nonce [NonceSize]byte) (_ []byte, err error) {
	if count < 1 || !r.index.has(first, count) {
		return dst, encodeError(queue.Invalid("run", r.index.Count(),
			"[%d,+%d) is empty or not in a batch of %d records", first, count, r.index.Count()))
	}
	lo, hi := r.index.at(first), r.index.at(first+count)
	h := Header{
		Codec: r.index.header.Codec, Records: count, IndexLen: hi.off - lo.off,
		StoredBodies: hi.pos - lo.pos, RawBodies: hi.pos - lo.pos, Nonce: nonce,
	}
	// Entries hold lengths rather than positions, so they can be copied unchanged.
	entries := r.index.entries[lo.off:hi.off]
	firstBlock, endBlock := 0, 0
	if h.Codec == CodecZstd && hi.pos > lo.pos {
		firstBlock, endBlock = r.index.blockAt(lo.pos), r.index.blockAt(hi.pos-1)+1
		h.Blocks = endBlock - firstBlock
	}
	start, prefix := len(dst), h.PrefixLen()
	out := slices.Grow(dst, prefix+int(h.RawBodies))[:start+prefix]
	copy(out[start+HeaderSize:], entries)
	if h.Codec == CodecNone {
		bodies, err := r.stored(lo.pos, hi.pos-lo.pos)
		if err != nil {
			return dst, err
		}
		out = append(out, bodies...)
	}
	table := start + HeaderSize + h.IndexLen
	var zstd compressor
	for i := firstBlock; i < endBlock; i++ {
		at := len(out)
		var rawLen int
		if out, rawLen, err = r.appendPart(out, &zstd, i, lo.pos, hi.pos); err != nil {
			return dst, err
		}
		putBlockEntry(out[table:], out[at:], rawLen)
		table += blockEntrySize
	}
	h.StoredBodies = int64(len(out) - start - prefix)
	h.IndexCRC = checksum(out[start+HeaderSize : start+prefix])
	h.put(out[start:])
	return out, nil
}

// appendPart appends the part of block i that lies in the raw range [lo, hi), as a stored block.
func (r *Reader) appendPart(dst []byte, zstd *compressor, i int, lo, hi int64) ([]byte, int, error) {
	start, end := r.index.blocks[i], r.index.blocks[i+1]
	lo, hi = max(lo, start.raw), min(hi, end.raw)
	if lo == start.raw && hi == end.raw {
		stored, err := r.stored(start.stored, end.stored-start.stored)
		if err != nil {
			return dst, 0, err
		}
		if _, _, crc := r.index.blockEntry(i); checksum(stored) != crc {
			// putBlockEntry will compute a new checksum, which must not hide existing damage.
			return dst, 0, corrupt("block %d: checksum mismatch", i)
		}
		return append(dst, stored...), int(hi - lo), nil
	}
	if err := r.load(i); err != nil {
		return dst, 0, err
	}
	dst, err := zstd.appendBlock(dst, r.raw[lo-start.raw:hi-start.raw])
	if err != nil {
		return dst, 0, &queue.Error{Op: "encode batch", Kind: queue.KindInternal, Err: err}
	}
	return dst, int(hi - lo), nil
}
