package segment

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wholeBatchBytes is the size up to which a batch is read whole even if only a part is needed, because a second request
// costs more than the extra bytes.
const wholeBatchBytes = 1 << 20

// ReadWhole reports whether reading any part of a batch reads and caches all of it.
func ReadWhole(ref *record.Ref) bool { return ref.Inline || ref.Len <= wholeBatchBytes }

// Data returns an encoded batch that holds the records [first, first+count) of a batch ref, and the index that record
// first has in it. For a payload ref it returns the body and 0. Of a large batch, only the requested records are
// fetched. The bytes are shared and must not be modified.
//
// Errors: NotFound if the object is gone; Corrupt if its bytes do not match the ref.
func (l *Log) Data(ctx context.Context, ref *record.Ref, first, count uint32) (data []byte, base uint32, err error) {
	if ref.Len <= wholeBatchBytes || ref.Kind == record.RefPayload || ref.Inline {
		data, err = l.readCached(ctx, ref)
		return data, first, err
	}
	idx, prefix, err := l.Index(ctx, ref)
	if err != nil {
		return nil, 0, err
	}
	if first == 0 && int(count) == idx.Count() { // the whole batch need not be encoded again
		bodies := blob.Span{Pos: ref.Pos + int64(len(prefix)), Len: ref.Len - int64(len(prefix))}
		data, err = l.blob.Get(ctx, ref.Object, bodies, append(make([]byte, 0, ref.Len), prefix...))
		return data, 0, err
	}
	data, err = l.fetchRun(ctx, ref, idx, first, count)
	return data, 0, err
}

// Index returns the index of a batch ref, and the bytes that it was parsed from (header, index and block table).
func (l *Log) Index(ctx context.Context, ref *record.Ref) (*batch.Index, []byte, error) {
	if ReadWhole(ref) {
		data, err := l.readCached(ctx, ref)
		if err != nil {
			return nil, nil, err
		}
		if int64(ref.Prefix) > int64(len(data)) {
			return nil, nil, corrupt(ref, "the prefix is longer than the batch")
		}
		idx, err := l.ParsedIndex(ref, data)
		return idx, data[:ref.Prefix], err
	}
	return l.indexByRange(ctx, ref)
}

// indexByRange reads and caches only the header, index and block table of a batch in the object store.
func (l *Log) indexByRange(ctx context.Context, ref *record.Ref) (*batch.Index, []byte, error) {
	key := cacheKey(ref, 'i')
	if prefix, ok := l.cache.bytes(key); ok {
		idx, err := l.parseIndex(key, prefix)
		return idx, prefix, err
	}
	prefix, err := l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: int64(ref.Prefix)}, nil)
	if err != nil {
		return nil, nil, err
	}
	idx, err := batch.OpenIndex(prefix)
	if err != nil {
		return nil, nil, err
	}
	if ref.HasCRC && idx.Header().CRC != ref.CRC {
		return nil, nil, corrupt(ref, "the ref points to a different batch")
	}
	l.cache.putBytes(key, prefix)
	l.cache.putIndex(key, prefix, idx)
	return idx, prefix, nil
}

// ParsedIndex returns the index of an encoded batch that Data has returned for ref. The index of a cached batch is
// validated only once, however often its messages are read.
func (l *Log) ParsedIndex(ref *record.Ref, data []byte) (*batch.Index, error) {
	return l.parseIndex(cacheKey(ref, 'd'), data)
}

func (l *Log) parseIndex(key string, data []byte) (*batch.Index, error) {
	if index := l.cache.index(key, data); index != nil {
		return index, nil
	}
	index, err := batch.OpenIndex(data)
	if err == nil {
		l.cache.putIndex(key, data, index)
	}
	return index, err
}

// Remember caches a batch that this process is storing, so that its consumers need not read it back. The caller must have
// encoded or verified data, and must not modify it afterwards.
func (l *Log) Remember(ref *record.Ref, data []byte) {
	if ReadWhole(ref) {
		l.cache.putVerified(cacheKey(ref, 'd'), data)
	}
}

// IsVerified reports whether data, which Data has returned for ref, came from Remember. Such bytes were never read from
// a store, so their bodies need not be verified again.
func (l *Log) IsVerified(ref *record.Ref, data []byte) bool {
	return l.cache.isVerified(cacheKey(ref, 'd'), data)
}

// IsCached reports whether Data would currently return a ref's bytes without a store call.
func (l *Log) IsCached(ref *record.Ref) bool {
	_, ok := l.cache.bytes(cacheKey(ref, 'd'))
	return ok
}

// HasIndex reports whether Index would find a batch's index in the cache.
func (l *Log) HasIndex(ref *record.Ref) bool {
	if ReadWhole(ref) {
		return l.IsCached(ref)
	}
	_, ok := l.cache.bytes(cacheKey(ref, 'i'))
	return ok
}

// Cached returns a ref's whole batch or payload if it is in the cache. The bytes must not be modified.
func (l *Log) Cached(ref *record.Ref) ([]byte, bool) { return l.cache.bytes(cacheKey(ref, 'd')) }

// AddToCache caches a copy of what Cached returned in another process, unless it does not match the ref.
func (l *Log) AddToCache(ref *record.Ref, data []byte) {
	if !l.IsCached(ref) && verify(ref, data) == nil {
		l.cache.putBytes(cacheKey(ref, 'd'), bytes.Clone(data))
	}
}

func (l *Log) readCached(ctx context.Context, ref *record.Ref) ([]byte, error) {
	key := cacheKey(ref, 'd')
	if data, ok := l.cache.bytes(key); ok {
		return data, nil
	}
	data, err := l.fetch(ctx, ref)
	if err != nil {
		return nil, err
	}
	if err := verify(ref, data); err != nil {
		return nil, err
	}
	l.cache.putBytes(key, data)
	return data, nil
}

func (l *Log) fetch(ctx context.Context, ref *record.Ref) ([]byte, error) {
	if !ref.Inline {
		return l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: ref.Len}, nil)
	}
	payload, err := l.readPayload(ctx, ref)
	switch {
	case err != nil:
		return nil, err
	case ref.Pos < 0 || ref.Len < 0 || ref.Pos+ref.Len > int64(len(payload)):
		return nil, corrupt(ref, "the payload record is shorter than the ref says")
	case ref.Len < int64(len(payload)):
		return bytes.Clone(payload[ref.Pos : ref.Pos+ref.Len]), nil // a cached batch must not pin the others
	}
	return slices.Clip(payload), nil
}

// readPayload returns the whole payload record of a ref. The payload of a group commit can be large and hold many
// batches, so it is read once for all of them.
func (l *Log) readPayload(ctx context.Context, ref *record.Ref) ([]byte, error) {
	key := "w" + ref.Object
	if ref.Count < ref.Total {
		unlock, err := l.payloadReads.Lock(ctx, ref.Object)
		if err != nil {
			return nil, meta.Canceled(ctx, "read payload")
		}
		defer unlock()
		if data, ok := l.cache.bytes(key); ok {
			return data, nil
		}
	}
	p, _, err := meta.Fetch[*record.Payload](ctx, l.meta, record.PayloadKey(ref.Object))
	if err != nil {
		return nil, err
	}
	if n := int64(len(p.Data)); n > queue.InlinePayloadBytes && n > ref.Len {
		l.cache.putBytes(key, p.Data)
	}
	return p.Data, nil
}

// verify checks fetched bytes against the ref. The bodies in a batch are checked later, as they are read.
func verify(ref *record.Ref, data []byte) error {
	if ref.Kind == record.RefPayload {
		if ref.HasCRC && blob.CRC32C(data) != ref.CRC {
			return corrupt(ref, "the body's checksum does not match")
		}
		return nil
	}
	h, err := batch.ParseHeader(data)
	if err != nil {
		return err
	}
	if h.Len() != int64(len(data)) || ref.HasCRC && h.CRC != ref.CRC {
		return corrupt(ref, "the ref points to a different batch")
	}
	return nil
}

// fetchRun fetches the bodies of a run and encodes it as a batch of its own.
func (l *Log) fetchRun(ctx context.Context, ref *record.Ref, index *batch.Index, first, count uint32) ([]byte, error) {
	pos, length := index.Span(int(first), int(count))
	var bodies []byte
	var err error
	if length > 0 {
		bodies, err = l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos + pos, Len: length}, make([]byte, 0, length))
		if err != nil {
			return nil, err
		}
	}
	r, err := index.OpenRun(bodies, pos, int(first), int(count))
	if err != nil {
		return nil, err
	}
	return reencode(nil, r, batch.NewEncoder(batch.Options{}), l.ids.Nonce())
}

// Copy appends the run of a batch ref to the data of a payload record, as a batch of its own, and updates the position in
// r. The caller must set r.Object. Errors are those of Data, and leave payload and r unchanged.
func (l *Log) Copy(ctx context.Context, payload []byte, r *record.Ref) ([]byte, error) {
	data, base, err := l.Data(ctx, r, r.First, r.Count)
	if err != nil {
		return payload, err
	}
	return l.appendRun(payload, data, base, r)
}

// Extract is like Copy, but appends to an object, and takes the result of Data for the run of r. It undoes Compress. If object
// is nil, the result may be data itself, so it must not be modified.
func (l *Log) Extract(object, data []byte, base uint32, r *record.Ref) ([]byte, error) {
	if h, err := batch.ParseHeader(data); err == nil && compressedByServer(&h) {
		if data, err = l.decompressRun(data, base, r.Count); err != nil {
			return object, err
		}
		base = 0
	} else if err == nil && object == nil && base == 0 && h.Records == int(r.Count) {
		r.First = 0
		setBatch(r, 0, &h)
		return slices.Clip(data), nil
	}
	return l.appendRun(object, data, base, r)
}

// appendRun appends the run of r, which begins at record base of the batch in data, to dst. It keeps the codec.
func (l *Log) appendRun(dst, data []byte, base uint32, r *record.Ref) ([]byte, error) {
	h, err := batch.ParseHeader(data)
	if err != nil {
		return dst, err
	}
	out := dst
	if base == 0 && h.Records == int(r.Count) {
		out = append(out, data...)
	} else {
		nonce := l.ids.Nonce()
		if compressedByServer(&h) {
			nonce = markCompressed(nonce)
		}
		if out, err = batch.Slice(out, data, int(base), int(r.Count), nonce); err != nil {
			return dst, err
		}
		if h, err = batch.ParseHeader(out[len(dst):]); err != nil {
			return dst, err
		}
	}
	r.First = 0
	setBatch(r, int64(len(dst)), &h)
	return out, nil
}

// setBatch points r to the batch with header h that begins at byte pos of r's object.
func setBatch(r *record.Ref, pos int64, h *batch.Header) {
	r.Pos, r.Len, r.Prefix, r.CRC, r.HasCRC = pos, h.Len(), uint32(h.PrefixLen()), h.CRC, true
}

func corrupt(ref *record.Ref, message string) error {
	return &queue.Error{Op: "read batch", Subject: ref.Object, Kind: queue.KindCorrupt, Message: message}
}

// ExpiryOf returns when a record of ref expires, or 0 for never. If all messages of the ref expire together, the ref
// overrides the record: a dead letter no longer has its original TTL.
func ExpiryOf(ref *record.Ref, rec *batch.Record) queue.Millis {
	created := ref.Created.Add(rec.CreatedDelta)
	switch {
	case ref.MinExpires == ref.MaxExpires:
		return ref.MinExpires
	case rec.TTL > 0:
		return created.Add(rec.TTL)
	case ref.DefaultTTL > 0:
		return created + queue.Millis(ref.DefaultTTL)
	}
	return 0
}

const (
	// maxGap is how many unneeded bytes between two batches are worth reading to save a request.
	maxGap = 64 << 10
	// maxRangeReads bounds the concurrent reads of one Prefetch.
	maxRangeReads = 8
)

// Prefetch fills the cache of Data, reading batches that are close to each other in one object with a single request.
// The compactor packs the small batches of many commits into one object, so reading history would otherwise take one
// request for each commit. Prefetch ignores errors: Data reads the batch again and returns them.
func (l *Log) Prefetch(ctx context.Context, refs []*record.Ref) {
	var wanted []*record.Ref
	for _, r := range refs {
		if r.Kind == record.RefBatch && !r.Inline && r.Len <= wholeBatchBytes && !l.IsCached(r) {
			wanted = append(wanted, r)
		}
	}
	slices.SortFunc(wanted, func(a, b *record.Ref) int {
		return cmp.Or(strings.Compare(a.Object, b.Object), cmp.Compare(a.Pos, b.Pos))
	})
	var groups [][]*record.Ref
	for len(wanted) > 0 {
		n := countNearby(wanted)
		if n > 1 {
			groups = append(groups, wanted[:n])
		}
		wanted = wanted[n:]
	}
	parallel.ForAtMost(maxRangeReads, len(groups), func(i int) { l.readRange(ctx, groups[i]) })
}

// countNearby returns how many of the leading refs are close enough to share one read.
func countNearby(refs []*record.Ref) int {
	first := refs[0]
	end := first.Pos + first.Len
	for n, r := range refs[1:] {
		if r.Object != first.Object || r.Pos > end+maxGap || max(end, r.Pos+r.Len)-first.Pos > wholeBatchBytes {
			return n + 1
		}
		end = max(end, r.Pos+r.Len)
	}
	return len(refs)
}

// readRange reads refs, which are in one object and sorted, with one request. It caches a copy of each, so that one
// cached batch does not pin the memory of all.
func (l *Log) readRange(ctx context.Context, refs []*record.Ref) {
	from, end := refs[0].Pos, refs[0].Pos
	for _, r := range refs {
		end = max(end, r.Pos+r.Len)
	}
	data, err := l.blob.Get(ctx, refs[0].Object, blob.Span{Pos: from, Len: end - from}, nil)
	if err != nil || int64(len(data)) < end-from {
		return
	}
	for _, r := range refs {
		own := bytes.Clone(data[r.Pos-from : r.Pos-from+r.Len])
		if verify(r, own) == nil {
			l.cache.putBytes(cacheKey(r, 'd'), own)
		}
	}
}
