package logview

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads the bodies of selected messages, for claims and for reads without a claim.

// Reserve requests memory for n bytes of bodies.
type Reserve func(ctx context.Context, n int64) error

type reserveKey struct{}

// WithReserve returns a context under which requests call reserve before they read bodies. If reserve fails, so does
// the request. Its claims are then reverted, and the delivery does not count.
func WithReserve(ctx context.Context, reserve Reserve) context.Context {
	return context.WithValue(ctx, reserveKey{}, reserve)
}

// Run is a range of consecutive messages within one ref.
type Run struct {
	Segment queue.SegmentID
	Loc     segment.Located
	record.OffsetRange
	// Bytes is the total size of the bodies, or an upper bound where that was good enough.
	Bytes int64
	// Keys has the key of each message if the subscription tracks keys, and is otherwise nil.
	Keys []KeyHash
	// Unfiltered is set if the index could not be read to apply the filter. The run then counts as unreadable.
	Unfiltered bool
	// BodyBytes, unless nil, is how many bytes to read of each body.
	BodyBytes *int
	// Inherited says that the segment belongs to another topic, of which the reader's is a fork.
	Inherited bool `json:",omitempty"`
}

// firstBatchRecord returns the position of the run's first message in its batch.
func (r *Run) firstBatchRecord() uint32 { return r.Loc.Ref.First + uint32(r.Lo-r.Loc.Offset) }

// Fetch is a run whose bodies are to be read, together with the result of that read.
type Fetch struct {
	Run *Run
	// ByReference asks for a URL for this run, even if the others are read. The run must be an object of its own.
	ByReference bool
	// forceInline makes the run be read even if the claim is by reference. part, unless nil, is the run without Omitted.
	forceInline bool
	part        *Run

	Deliveries []Delivery
	// Unreadable are the messages that are permanently unreadable.
	Unreadable []record.OffsetRange
	// Omitted are the run's last messages, for which a response by reference has no room. It is usually empty.
	Omitted record.OffsetRange
	// Err is why the run could not be read this time.
	Err error
}

// toRead returns the messages of the run that are not omitted, or nil if there are none or the fetch has failed.
func (f *Fetch) toRead() *Run {
	if f.Err != nil || f.Omitted == f.Run.OffsetRange {
		return nil
	}
	return cmp.Or(f.part, f.Run)
}

func (f *Fetch) wantsURL(byReference bool) bool {
	return f.ByReference || byReference && !f.forceInline
}

// FetchAll reads runs in parallel and stores each result in its fetch. Runs of the same batch are read in sequence,
// because the first read caches the batch. It fails only if the context's Reserve does.
func (s *Reader) FetchAll(ctx context.Context, fetches []*Fetch, byReference bool) error {
	urls := s.newPresignCache(s.isolationFor(ctx))
	if byReference {
		s.planIsolated(ctx, fetches, urls.isolation)
	}
	if err := s.reserveMemory(ctx, fetches, byReference); err != nil {
		return err
	}
	read := func(fetches []*Fetch) {
		for _, f := range fetches {
			if r := f.toRead(); r != nil {
				f.Deliveries, f.Unreadable, f.Err = s.fetchRun(ctx, r, f.wantsURL(byReference), urls)
			}
		}
	}
	if !byReference && !slices.ContainsFunc(fetches, func(f *Fetch) bool { return !s.Log.IsCached(f.Run.Loc.Ref) }) {
		read(fetches) // nothing blocks, so goroutines would cost more than they save
		return nil
	}

	var batches [][]*Fetch
	index := make(map[BatchLocation]int)
	for _, f := range fetches {
		at := LocationOf(f.Run.Loc.Ref)
		i, ok := index[at]
		if !ok {
			i = len(batches)
			index[at] = i
			batches = append(batches, nil)
		}
		batches[i] = append(batches[i], f)
	}
	if !byReference && len(batches) > 1 {
		refs := make([]*record.Ref, len(batches))
		for i := range batches {
			refs[i] = batches[i][0].Run.Loc.Ref
		}
		s.Log.Prefetch(ctx, refs)
	}
	parallel.For(len(batches), func(i int) {
		defer s.lockBatch(ctx, batches[i][0].Run.Loc.Ref)()
		read(batches[i])
	})
	return nil
}

// reserveMemory calls the context's Reserve, if it has one, for all bodies that the response will hold.
func (s *Reader) reserveMemory(ctx context.Context, fetches []*Fetch, byReference bool) error {
	reserve, _ := ctx.Value(reserveKey{}).(Reserve)
	if reserve == nil || byReference && !slices.ContainsFunc(fetches, func(f *Fetch) bool { return f.forceInline }) {
		return nil
	}
	var n int64
	for _, f := range fetches {
		if r := f.toRead(); r != nil && r.Bytes <= s.MaxInlineBytes && !f.wantsURL(byReference) {
			n += r.Bytes
		}
	}
	return reserve(ctx, n)
}

// fetchRun returns the deliveries of a run, and its permanently unreadable messages. There is one delivery, unless
// damaged messages split the run.
func (s *Reader) fetchRun(
	ctx context.Context, r *Run, byReference bool, urls *presignCache,
) (deliveries []Delivery, unreadable []record.OffsetRange, err error) {
	if err := meta.Canceled(ctx, "read payload"); err != nil {
		return nil, nil, err
	}
	attempt := func() {
		// A payload in the metadata store has no object that a URL could point to.
		if !r.Loc.Ref.Inline && r.BodyBytes == nil && (byReference || r.Bytes > s.MaxInlineBytes) {
			deliveries, err = s.presignRun(ctx, r, urls)
			return
		}
		deliveries, unreadable, err = s.readRun(ctx, r)
		if err == nil && urls.isolation.appliesTo(r) {
			err = sliceDeliveries(deliveries)
		}
	}
	attempt()
	if queue.Is(err, queue.KindNotFound) { // a compactor has moved the object's messages, or the object is lost
		loc, moved, relocateErr := s.Log.Relocate(ctx, r.Loc)
		if relocateErr != nil {
			return nil, nil, relocateErr
		}
		if moved {
			r.Loc = loc
			attempt()
		}
	}
	for i := range deliveries {
		deliveries[i].Source = r.Loc
	}
	if IsUnreadable(err) {
		s.Logger.LogAttrs(ctx, slog.LevelError, "payload cannot be read",
			slog.String("segment", string(r.Segment)), slog.Uint64("offset", uint64(r.Lo)),
			slog.Int("count", r.Len()), slog.String("object", r.Loc.Ref.Object), slog.Any("error", err))
		return nil, []record.OffsetRange{r.OffsetRange}, nil
	}
	if err == nil && r.Unfiltered {
		return nil, []record.OffsetRange{r.OffsetRange}, nil
	}
	return deliveries, unreadable, err
}

// readRun returns inline deliveries for a run.
func (s *Reader) readRun(ctx context.Context, r *Run) (deliveries []Delivery, damaged []record.OffsetRange, err error) {
	if r.BodyBytes != nil {
		return s.readPrefixes(ctx, r)
	}
	data, first, err := s.Log.Data(ctx, r.Loc.Ref, r.firstBatchRecord(), uint32(r.Len()))
	if err != nil {
		if !queue.Is(err, queue.KindCorrupt) || r.Len() == 1 {
			return nil, nil, err
		}
		if _, _, err := s.Log.Index(ctx, r.Loc.Ref); err != nil {
			return nil, nil, err
		}
		return s.bisectRun(ctx, r)
	}
	d := Delivery{Offset: r.Lo, Count: r.Len(), Ref: r.Loc.Ref, First: first, Data: data}
	if r.Loc.Ref.Kind == record.RefPayload {
		return []Delivery{d}, nil, nil
	}
	return s.verifyBodies(ctx, r, d)
}

// bisectRun reads each half of a run whose bytes were fetched as a whole and are damaged somewhere.
func (s *Reader) bisectRun(ctx context.Context, r *Run) (deliveries []Delivery, damaged []record.OffsetRange, err error) {
	mid := r.Lo + (r.Hi-r.Lo)/2
	for _, half := range []record.OffsetRange{{Lo: r.Lo, Hi: mid}, {Lo: mid, Hi: r.Hi}} {
		good, bad, err := s.readRun(ctx, &Run{Segment: r.Segment, Loc: r.Loc, OffsetRange: half, BodyBytes: r.BodyBytes})
		if IsUnreadable(err) {
			bad, err = []record.OffsetRange{half}, nil
		}
		if err != nil {
			return nil, nil, err
		}
		deliveries, damaged = append(deliveries, good...), append(damaged, bad...)
	}
	return deliveries, damaged, nil
}

// verifyBodies decodes every body of d, and splits d around those that are damaged. A consumer would stop decoding at a
// damaged body and miss the ones after it.
func (s *Reader) verifyBodies(ctx context.Context, r *Run, d Delivery) (deliveries []Delivery, damaged []record.OffsetRange, err error) {
	if d.Opened, err = s.Log.ParsedIndex(d.Ref, d.Data); err != nil {
		return nil, nil, err
	}
	if int(d.First)+d.Count > d.Opened.Count() {
		return nil, nil, runOutsideBatch(r)
	}
	if s.Log.IsVerified(d.Ref, d.Data) {
		return []Delivery{d}, nil, nil
	}
	reader, err := d.Opened.Open(d.Data)
	if err != nil {
		return nil, nil, err
	}
	var rec batch.Record
	from := 0
	for i := range d.Count {
		if i == from { // at the start, and after a damaged record
			if err := reader.Seek(int(d.First)+i, d.Count-i); err != nil {
				return nil, nil, err
			}
		}
		if reader.Next(&rec) {
			continue
		}
		off := d.Offset + queue.Offset(i)
		deliveries = d.AppendPart(deliveries, from, i)
		damaged = rangeset.Append(damaged, record.OffsetRange{Lo: off, Hi: off + 1})
		s.Logger.LogAttrs(ctx, slog.LevelError, "message body is damaged",
			slog.Uint64("offset", uint64(off)), slog.String("object", d.Ref.Object), slog.Any("error", reader.Err()))
		from = i + 1
	}
	return d.AppendPart(deliveries, from, d.Count), damaged, nil
}

// AppendPart appends a delivery of the messages [from, to) of d to dst, unless that range is empty.
func (d *Delivery) AppendPart(dst []Delivery, from, to int) []Delivery {
	if from >= to {
		return dst
	}
	part := *d
	part.Offset += queue.Offset(from)
	part.First += uint32(from)
	part.Count = to - from
	return append(dst, part)
}

func runOutsideBatch(r *Run) error {
	return &queue.Error{Op: "read batch", Subject: r.Loc.Ref.Object, Kind: queue.KindCorrupt, Message: "the ref's run is not in its batch"}
}

// IsUnreadable reports whether an error from reading a payload is permanent, because the bytes are missing or damaged.
func IsUnreadable(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		return true
	default:
		return false
	}
}

// Damaged returns the error for a request that needs a message which is permanently unreadable.
func Damaged(id queue.MessageID) error {
	return &queue.Error{Op: "read message", Subject: id.String(), Kind: queue.KindCorrupt, Message: "the message's data is damaged or missing"}
}

// readPrefixes is readRun for a run with BodyBytes.
func (s *Reader) readPrefixes(ctx context.Context, r *Run) (deliveries []Delivery, damaged []record.OffsetRange, err error) {
	d := Delivery{Offset: r.Lo, Count: r.Len(), Ref: r.Loc.Ref, First: r.firstBatchRecord()}
	if d.Ref.Kind == record.RefBatch {
		if d.Opened, d.Index, err = s.Log.IndexAlone(ctx, d.Ref); err != nil {
			return nil, nil, err
		}
	}
	d.Prefixes, err = s.Log.BodyPrefixes(ctx, d.Ref, int(d.First), d.Count, *r.BodyBytes)
	switch {
	case queue.Is(err, queue.KindCorrupt) && d.Count > 1:
		return s.bisectRun(ctx, r)
	case err != nil:
		return nil, nil, err
	}
	return []Delivery{d}, nil, nil
}

// lockBatch makes a dispatcher's claims read a batch one after another. They arrive at the same moment, so each would
// otherwise miss the cache. It does nothing for other services.
func (s *Reader) lockBatch(ctx context.Context, ref *record.Ref) (unlock func()) {
	if s.batchReads != nil && segment.ReadWhole(ref) {
		if unlock, err := s.batchReads.Lock(ctx, ref.ID); err == nil {
			return unlock
		}
	}
	return func() {}
}

// BatchLocation identifies a batch. Several refs may point to the same one.
type BatchLocation struct {
	object string
	pos    int64
}

// LocationOf returns the location of a ref's batch.
func LocationOf(ref *record.Ref) BatchLocation { return BatchLocation{ref.Object, ref.Pos} }
