package segment

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wholeBatchBytes is the size up to which a batch is read whole even if only a part is wanted: one
// request costs more than the bytes.
const wholeBatchBytes = 1 << 20

// ReadWhole reports whether all of a batch is read, and cached, for any part of it.
func ReadWhole(ref *record.Ref) bool { return ref.Inline || ref.Len <= wholeBatchBytes }

// Data gives an encoded batch that holds the records [first, first+count) of a batch ref, and the
// number that record first has in it; or, for a payload ref, the body and 0. The bytes are shared:
// they must not be changed. Of a large batch only the run is fetched.
//
// Errors: NotFound if the object is gone, Corrupt if its bytes do not fit the ref.
func (l *Log) Data(ctx context.Context, ref *record.Ref, first, count uint32) (data []byte, base uint32, err error) {
	if ref.Len <= wholeBatchBytes || ref.Kind == record.RefPayload || ref.Inline {
		data, err = l.whole(ctx, ref)
		return data, first, err
	}
	idx, prefix, err := l.Index(ctx, ref)
	if err != nil {
		return nil, 0, err
	}
	if first == 0 && int(count) == idx.Count() { // all of it: no need to encode it again
		bodies := blob.Span{Pos: ref.Pos + int64(len(prefix)), Len: ref.Len - int64(len(prefix))}
		data, err = l.blob.Get(ctx, ref.Object, bodies, append(make([]byte, 0, ref.Len), prefix...))
		return data, 0, err
	}
	data, err = l.part(ctx, ref, idx, first, count)
	return data, 0, err
}

// Index gives the index of a batch ref without its bodies, and the bytes that it was opened on
// (header, index and block table).
func (l *Log) Index(ctx context.Context, ref *record.Ref) (*batch.Index, []byte, error) {
	if ReadWhole(ref) {
		data, err := l.whole(ctx, ref)
		if err != nil {
			return nil, nil, err
		}
		if int64(ref.Prefix) > int64(len(data)) {
			return nil, nil, corrupt(ref, "the prefix is longer than the batch")
		}
		idx, err := l.ParsedIndex(ref, data)
		return idx, data[:ref.Prefix], err
	}
	key := cacheKey(ref, 'i')
	if prefix, ok := l.cache.bytes(key); ok {
		idx, err := l.opened(key, prefix)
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
		return nil, nil, corrupt(ref, "another batch lies where the ref points")
	}
	l.cache.putBytes(key, prefix)
	l.cache.putIndex(key, prefix, idx)
	return idx, prefix, nil
}

// ParsedIndex gives the index of an encoded batch that Data has returned for ref. That of a cached batch is checked once,
// however often single messages of it are read.
func (l *Log) ParsedIndex(ref *record.Ref, data []byte) (*batch.Index, error) {
	return l.opened(cacheKey(ref, 'd'), data)
}

func (l *Log) opened(key string, data []byte) (*batch.Index, error) {
	if index := l.cache.index(key, data); index != nil {
		return index, nil
	}
	index, err := batch.OpenIndex(data)
	if err == nil {
		l.cache.putIndex(key, data, index)
	}
	return index, err
}

func (l *Log) whole(ctx context.Context, ref *record.Ref) ([]byte, error) {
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
	p, _, err := meta.Fetch[*record.Payload](ctx, l.meta, record.PayloadKey(ref.Object))
	if err != nil {
		return nil, err
	}
	if ref.Pos < 0 || ref.Len < 0 || ref.Pos+ref.Len > int64(len(p.Data)) {
		return nil, corrupt(ref, "the payload record is shorter than the ref says")
	}
	return p.Data[ref.Pos : ref.Pos+ref.Len : ref.Pos+ref.Len], nil
}

// verify holds fetched bytes against the ref; a batch's bodies are checked as they are read.
func verify(ref *record.Ref, data []byte) error {
	if ref.Kind == record.RefPayload {
		if ref.HasCRC && blob.CRC32C(data) != ref.CRC {
			return corrupt(ref, "the body's checksum does not fit")
		}
		return nil
	}
	h, err := batch.ParseHeader(data)
	if err != nil {
		return err
	}
	if h.Len() != int64(len(data)) || ref.HasCRC && h.CRC != ref.CRC {
		return corrupt(ref, "another batch lies where the ref points")
	}
	return nil
}

// part fetches a run's bodies and encodes it as a small batch of its own.
func (l *Log) part(ctx context.Context, ref *record.Ref, index *batch.Index, first, count uint32) ([]byte, error) {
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
	enc := batch.NewEncoder(batch.Options{})
	var rec batch.Record
	for r.Next(&rec) {
		if index.Header().Codec != batch.CodecNone {
			rec.Body = append([]byte(nil), rec.Body...) // the reader's buffer is good until the next Next only
		}
		if err := enc.Add(&rec); err != nil {
			return nil, err
		}
	}
	if err := r.Err(); err != nil {
		return nil, err
	}
	return enc.Finish(nil, l.ids.Nonce())
}

// Copy appends the run of a batch ref to object, as a batch of its own, and points r to that place; which object it is in is
// for the caller to say. Errors are those of Data; object and r are then as they were.
func (l *Log) Copy(ctx context.Context, object []byte, r *record.Ref) ([]byte, error) {
	data, base, err := l.Data(ctx, r, r.First, r.Count)
	if err != nil {
		return object, err
	}
	return l.Extract(object, data, base, r)
}

// Extract is Copy for the answer that Data has given for the run of r.
func (l *Log) Extract(object, data []byte, base uint32, r *record.Ref) ([]byte, error) {
	h, err := batch.ParseHeader(data)
	if err != nil {
		return object, err
	}
	out := object
	if base == 0 && h.Records == int(r.Count) {
		out = append(out, data...)
	} else if out, err = batch.Slice(out, data, int(base), int(r.Count), l.ids.Nonce()); err != nil {
		return object, err
	} else if h, err = batch.ParseHeader(out[len(object):]); err != nil {
		return object, err
	}
	r.Pos, r.Len, r.First = int64(len(object)), h.Len(), 0
	r.Prefix, r.CRC, r.HasCRC = uint32(h.PrefixLen()), h.CRC, true
	return out, nil
}

func corrupt(ref *record.Ref, message string) error {
	return &queue.Error{Op: "read batch", Subject: ref.Object, Kind: queue.KindCorrupt, Message: message}
}

// ExpiryOf is when a record of ref expires; 0 for never. Where all messages of the ref expire together,
// the ref decides, whatever the records say: a dead letter has left its own ttl behind.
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
