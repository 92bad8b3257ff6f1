package batch

import (
	"encoding/binary"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options are the optional arguments of NewEncoder.
type Options struct {
	// Codec is the compression of bodies. Default: CodecNone.
	Codec Codec
	// BlockBytes is the target size of a block before compression, in bytes. Default: DefaultBlockBytes. Values above
	// MaxBlockBytes are reduced to it. A block holds at least one record, and only whole records. CodecNone has no
	// blocks.
	BlockBytes int
}

// Encoder encodes batches, one at a time. It stops allocating once its buffers have grown to fit the traffic. It is not
// safe for concurrent use.
type Encoder struct {
	options Options

	records    []Record
	indexBytes int
	bodyBytes  int64

	keys  []uint64 // sort keys, each a slot and an index into records; used by Finish
	order []int
	raw   []byte // buffer for the bodies of one block
	zstd  compressor
}

// NewEncoder returns an encoder. An unknown codec is reported by Add.
func NewEncoder(o Options) *Encoder {
	if o.BlockBytes <= 0 {
		o.BlockBytes = DefaultBlockBytes
	}
	o.BlockBytes = min(o.BlockBytes, MaxBlockBytes)
	return &Encoder{options: o}
}

// Reset removes all records and drops the references to the callers' bytes. It keeps the buffers for reuse.
func (e *Encoder) Reset() {
	clear(e.records)
	e.records = e.records[:0]
	e.indexBytes, e.bodyBytes = 0, 0
	e.order = e.order[:0]
}

// Grow reserves capacity for n more records.
func (e *Encoder) Grow(n int) { e.records = slices.Grow(e.records, n) }

// Len returns the number of records added.
func (e *Encoder) Len() int { return len(e.records) }

// BodyBytes returns the total size of the added bodies before compression.
func (e *Encoder) BodyBytes() int64 { return e.bodyBytes }

// SizeBound returns an upper bound on the size of the encoded batch, in bytes. With CodecNone it is exact.
func (e *Encoder) SizeBound() int64 {
	return int64(e.prefixBound(e.indexBytes, len(e.records))) + e.bodyBytes
}

// prefixBound returns an upper bound on the size of the prefix. It assumes the worst case of one block per record.
func (e *Encoder) prefixBound(indexBytes, records int) int {
	n := HeaderSize + indexBytes
	if e.options.Codec != CodecNone {
		n += records * blockEntrySize
	}
	return n
}

// Add adds one record. It copies the Record but not the bytes that it points to, which must not change until Finish.
// Durations are rounded up to milliseconds.
//
// A record that exceeds a limit is not added. The error is of KindTooLarge if the batch or the body is too large, and
// otherwise of KindInvalid. Its Field is "key", "headers", "body", "delay", "ttl", "created_delta", "dedup_id",
// "codec", or "messages" for the batch as a whole.
func (e *Encoder) Add(r *Record) error {
	if e.options.Codec > CodecZstd {
		return encodeError(queue.Invalid("codec", nil, "unknown %v", e.options.Codec))
	}
	if err := r.check(); err != nil {
		return encodeError(err)
	}
	if len(e.records) >= queue.MaxBatchRecords {
		return encodeError(queue.TooLarge("messages", queue.MaxBatchRecords, queue.MaxBatchRecords+1))
	}
	indexBytes := e.indexBytes + r.entrySize()
	prefix := e.prefixBound(indexBytes, len(e.records)+1)
	if prefix > queue.MaxBatchIndexBytes {
		return encodeError(queue.TooLarge("messages", queue.MaxBatchIndexBytes, int64(prefix)))
	}
	bodyBytes := e.bodyBytes + int64(len(r.Body))
	if total := int64(prefix) + bodyBytes; total > MaxBatchBytes {
		return encodeError(queue.TooLarge("messages", MaxBatchBytes, total))
	}
	e.records = append(e.records, *r)
	e.indexBytes, e.bodyBytes = indexBytes, bodyBytes
	return nil
}

// Order maps each position in the encoded batch to the index of its record in the order of Add, counting from 0. The
// result is valid from Finish until Reset.
func (e *Encoder) Order() []int { return e.order }

// Finish appends the encoded batch to dst. The nonce should be random and new for each batch. The records and Order are
// kept until Reset, so a batch can be encoded again with another nonce. Without records, the error is of KindInvalid
// with Field "messages". On error, dst is returned unchanged.
func (e *Encoder) Finish(dst []byte, nonce [NonceSize]byte) ([]byte, error) {
	if len(e.records) == 0 {
		return dst, encodeError(queue.Invalid("messages", nil, "a batch holds at least one record"))
	}
	e.sort()
	h := Header{
		Codec: e.options.Codec, Records: len(e.records), IndexLen: e.indexBytes,
		StoredBodies: e.bodyBytes, RawBodies: e.bodyBytes, Nonce: nonce,
	}
	if h.Codec == CodecZstd {
		return e.finishBlocks(dst, h)
	}
	start := len(dst)
	total := int(h.Len())
	dst = slices.Grow(dst, total)[:start+total]
	out := dst[start:]
	prefix := h.PrefixLen()
	index, bodies := out[HeaderSize:HeaderSize:prefix], out[prefix:prefix]
	for _, i := range e.order {
		r := &e.records[i]
		index = r.appendEntry(index, checksum(r.Body))
		bodies = append(bodies, r.Body...) // copy while the checksum has left the body in the CPU cache
	}
	h.IndexCRC = checksum(index)
	h.put(out)
	return dst, nil
}

// sort fills e.order. Each key includes the record's position, which makes the sort stable.
func (e *Encoder) sort() {
	e.keys = slices.Grow(e.keys[:0], len(e.records))
	for i := range e.records {
		e.keys = append(e.keys, uint64(e.records[i].Slot)<<32|uint64(i))
	}
	slices.Sort(e.keys)
	e.order = slices.Grow(e.order[:0], len(e.keys))
	for _, k := range e.keys {
		e.order = append(e.order, int(k&(1<<32-1)))
	}
}

// finishBlocks implements Finish for CodecZstd. It fills in Blocks, StoredBodies and IndexCRC of h.
func (e *Encoder) finishBlocks(dst []byte, h Header) ([]byte, error) {
	for next := 0; next < len(e.order); {
		end, rawLen := e.nextBlock(next)
		if rawLen > 0 {
			h.Blocks++
		}
		next = end
	}
	start := len(dst)
	prefix := h.PrefixLen()
	dst = slices.Grow(dst, prefix+int(h.RawBodies))[:start+prefix]
	index := dst[start+HeaderSize : start+HeaderSize : start+HeaderSize+h.IndexLen]
	for _, i := range e.order {
		r := &e.records[i]
		index = r.appendEntry(index, checksum(r.Body))
	}
	table := start + HeaderSize + h.IndexLen
	for next := 0; next < len(e.order); {
		end, rawLen := e.nextBlock(next)
		if rawLen > 0 {
			at := len(dst)
			raw := e.gather(next, end, rawLen)
			var err error
			if dst, err = e.zstd.appendBlock(dst, raw); err != nil {
				return dst[:start], &queue.Error{Op: "encode batch", Kind: queue.KindInternal, Err: err}
			}
			putBlockEntry(dst[table:], dst[at:], rawLen)
			table += blockEntrySize
		}
		next = end
	}
	h.StoredBodies = int64(len(dst) - start - prefix)
	h.IndexCRC = checksum(dst[start+HeaderSize : start+prefix])
	h.put(dst[start:])
	return dst, nil
}

// nextBlock returns the end of the block that starts at record first, in encoded order, and its raw length. A block has
// whole records up to the target size, or a single larger record. A block of length 0 is not stored.
func (e *Encoder) nextBlock(first int) (end, rawLen int) {
	for end = first; end < len(e.order); end++ {
		n := len(e.records[e.order[end]].Body)
		if rawLen > 0 && n > 0 && rawLen+n > e.options.BlockBytes {
			break
		}
		rawLen += n
	}
	return end, rawLen
}

// gather concatenates the bodies of a block. It avoids the copy if one body is the whole block.
func (e *Encoder) gather(first, end, rawLen int) []byte {
	e.raw = e.raw[:0]
	for _, i := range e.order[first:end] {
		body := e.records[i].Body
		if len(body) == rawLen {
			return body
		}
		e.raw = append(e.raw, body...)
	}
	return e.raw
}

func putBlockEntry(b, stored []byte, rawLen int) {
	binary.LittleEndian.PutUint32(b, uint32(len(stored)))
	binary.LittleEndian.PutUint32(b[4:], uint32(rawLen))
	binary.LittleEndian.PutUint32(b[8:], checksum(stored))
}
