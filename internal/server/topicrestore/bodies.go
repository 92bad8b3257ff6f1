package topicrestore

import (
	"bytes"
	"cmp"
	"context"
	"io"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A step copies the bodies of some refs, and commits the records that own them. Small batches go into one pack, which is an object
// as the compactor's merges write them. Uploaded bodies and large batches are streamed into objects of their own, which are
// committed like submitted uploads.

const (
	// packBytes is the size at which a pack is full, and above which a run of messages is streamed.
	packBytes = 8 << 20
	// A step streams up to stepStreams objects, each with two ops. It ends at stepStreamBytes, which a failure can cost.
	stepStreams     = 24
	stepStreamBytes = 256 << 20
	// parallelStreams bounds the memory, because a stream to S3 buffers one part.
	parallelStreams = 4
)

// stepSize estimates the work of a step.
type stepSize struct {
	recordBytes, streams  int
	packed, streamedBytes int64
}

// add counts a ref, in a record that has extraBytes besides.
func (s *stepSize) add(ref *record.Ref, extraBytes int) {
	s.recordBytes += len(record.AppendRef(nil, ref)) + extraBytes
	if ref.Kind == record.RefPayload || !segment.ReadWhole(ref) { // only its index shows whether a run of a large batch is streamed
		s.streams++
	}
	switch {
	case ref.Dropped():
	case ref.Kind == record.RefPayload || ref.Bytes > packBytes && !segment.ReadWhole(ref):
		s.streamedBytes += ref.Len
	default:
		s.packed += ref.Bytes + int64(ref.Prefix)
	}
}

func (s *stepSize) full() bool {
	return s.recordBytes >= commitBytes || s.packed >= packBytes || s.streams >= stepStreams || s.streamedBytes >= stepStreamBytes
}

// body is a ref whose bytes are being copied. It points to the copy afterwards, unless it is lost.
type body struct {
	*record.Ref
	// owned is the number of its messages that the record owns.
	owned uint32
	// batch has the run as a batch of its own. It is nil if the body is streamed.
	batch []byte
	// partial means that the run is a part of a streamed batch.
	partial bool
	// lost means that the bytes are missing or damaged.
	lost bool
}

// batchLocation identifies a batch in the copy.
type batchLocation struct {
	object string
	pos    int64
}

// isLost reports whether an error of reading a body would occur again.
func isLost(err error) bool {
	return queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt)
}

func (r *restore) unreadable(what string) error {
	return &queue.Error{Op: op, Subject: r.Topic, Kind: queue.KindCorrupt, Message: what + "; --allow-missing restores the rest"}
}

// copyBodies copies bodies into new objects. It returns the ops that must be in the transaction that stores their refs.
func (r *restore) copyBodies(ctx context.Context, bodies []*body) (ops []meta.Op, _ error) {
	refs := make([]*record.Ref, len(bodies))
	for i, b := range bodies {
		refs[i] = b.Ref
	}
	r.from.log.Prefetch(ctx, refs)
	r.from.log.PrefetchPayloads(ctx, refs)
	if err := parallel.Try(len(bodies), func(i int) error { return r.from.read(ctx, bodies[i]) }); err != nil {
		return nil, err
	}
	var packed, streamed []*body
	for _, b := range bodies {
		if b.batch != nil {
			packed = append(packed, b)
		} else if !b.lost {
			streamed = append(streamed, b)
		}
	}
	if err := parallel.TryAtMost(parallelStreams, len(streamed), func(i int) error { return r.stream(ctx, streamed[i]) }); err != nil {
		return nil, err
	}
	for _, b := range bodies {
		if b.lost && !r.AllowMissing {
			return nil, r.unreadable("the message bodies in " + b.Object + " are missing or damaged")
		}
	}
	for _, b := range streamed {
		if !b.lost {
			ops = append(ops, r.reference(b)...)
		}
	}
	if len(packed) == 0 {
		return ops, nil
	}
	keep, err := r.pack(ctx, packed) // last, because it must be committed soon
	return append(ops, keep), err
}

// read reads the batch of a body that is small enough for a pack.
func (s *source) read(ctx context.Context, b *body) (err error) {
	defer func() {
		if isLost(err) {
			b.lost, err = true, nil
		}
	}()
	if b.Kind == record.RefPayload {
		return nil
	}
	if !segment.ReadWhole(b.Ref) {
		index, _, err := s.log.Index(ctx, b.Ref)
		if err != nil {
			return err
		}
		var raw int64
		for _, e := range index.EntriesOf(int(b.First), int(b.Count)) {
			raw += e.BodyLen
		}
		if raw > packBytes {
			b.partial = int(b.Count) < index.Count()
			return nil
		}
	}
	data, base, err := s.log.Data(ctx, b.Ref, b.First, b.Count)
	if err == nil {
		b.batch, err = s.log.Extract(nil, data, base, b.Ref)
	}
	return err
}

// pack stores the batches of bodies in one object. A pending garbage record has the compactor delete that object, unless the
// returned op is committed in time.
func (r *restore) pack(ctx context.Context, bodies []*body) (keep meta.Op, _ error) {
	key := blob.PrefixSegments + r.ids.ID()
	var data []byte
	var total uint32
	for _, b := range bodies {
		b.Object, b.Inline, b.Pos, b.Reference = key, false, int64(len(data)), record.RefID{}
		b.ID = r.ids.Nonce() // the refs of one request differed in First, which is now 0 in each
		data = append(data, b.batch...)
		total += b.owned
	}
	for _, b := range bodies {
		b.Total = total
	}
	garbage := &record.Garbage{
		Due: r.clock.Millis().Add(queue.GracePeriod), ID: r.ids.ID(), Pending: true, Runs: []record.Run{{Object: key, Count: total, Total: total}},
	}
	intent := r.putNew(garbage)
	if err := meta.Commit(ctx, r.meta, intent); err != nil {
		return nil, err
	}
	want := blob.Expected{Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: true}
	_, err := r.blob.Put(ctx, key, bytes.NewReader(data), want)
	if now := r.clock.Millis(); now >= garbage.Due { // the object may have arrived after the compactor has deleted its key
		return nil, cmp.Or(meta.Commit(ctx, r.meta, record.PutGarbage(now, r.ids, garbage.Runs...)), r.stalled())
	}
	if err != nil {
		return nil, err
	}
	return meta.Delete{Key: garbage.Key(), If: meta.At(intent.Version), Kind: meta.KindGarbage}, nil
}

// stream copies the whole span of a ref into an upload, in constant memory. The upload sweep deletes one that gets no reference.
func (r *restore) stream(ctx context.Context, b *body) error {
	from := batchLocation{b.Object, b.Pos}
	key, copied := r.copiedBatches.Get(from)
	if !copied {
		in, err := r.from.open(ctx, b.Ref)
		if isLost(err) {
			b.lost = true
			return nil
		}
		if err != nil {
			return err
		}
		defer in.Close() //nolint:errcheck // only read
		key = blob.PrefixUploads + string(r.state.Topic) + "/" + r.ids.ID()
		// The checksum in the ref of a batch is that of its header.
		_, err = r.blob.Put(ctx, key, in, blob.Expected{Size: b.Len, CRC32C: b.CRC, HasCRC32C: b.HasCRC && b.Kind == record.RefPayload})
		if queue.Is(err, queue.KindCorrupt) && queue.CodeOf(err) == queue.CodeObjectInvalid {
			b.lost = true
			return nil
		}
		if err != nil {
			return err
		}
		if b.Kind == record.RefBatch {
			r.copiedBatches.Add(from, key)
		}
	}
	b.Object, b.Inline, b.Pos = key, false, 0
	return nil
}

// open streams the span of a ref.
func (s *source) open(ctx context.Context, ref *record.Ref) (io.ReadCloser, error) {
	if ref.Len == 0 {
		return io.NopCloser(bytes.NewReader(nil)), nil
	}
	if ref.Inline {
		data, _, err := s.log.Data(ctx, ref, 0, 1)
		return io.NopCloser(bytes.NewReader(data)), err
	}
	in, _, err := s.objects.Open(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: ref.Len})
	return in, err
}

// reference gives a streamed body an object reference, and returns the ops that store it.
func (r *restore) reference(b *body) []meta.Op {
	b.Reference, b.Total = r.ids.Nonce(), b.owned
	if !b.partial { // otherwise the ref borrows its object, so that a URL does not show the batch's other messages
		b.ID = b.Reference
	}
	return []meta.Op{
		r.putNew(&record.ObjectReference{Object: b.Object, ID: b.Reference.String(), Total: b.owned, Created: r.clock.Millis()}),
		meta.Check{Key: record.TombstoneKey(b.Object, false), If: meta.Absent(), Kind: meta.KindTombstone},
	}
}
