package segment_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// The index of a cached batch is validated only when its first message is read.
func TestIndexIsParsedOnce(t *testing.T) {
	f := newFixture(t)
	enc := batch.NewEncoder(batch.Options{})
	if err := enc.Add(&batch.Record{Body: []byte("x")}); err != nil {
		t.Fatal(err)
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	if err != nil {
		t.Fatal(err)
	}
	object, err := f.Objects.Create(t.Context(), blob.PrefixBatches, data)
	if err != nil {
		t.Fatal(err)
	}
	log := f.newLog(f.Records, f.Objects)
	ref := &record.Ref{Kind: record.RefBatch, Object: object, Len: int64(len(data)), Count: 1}
	var first *batch.Index
	for range 2 {
		got, _, err := log.Data(t.Context(), ref, 0, 1)
		if err != nil {
			t.Fatal(err)
		}
		index, err := log.ParsedIndex(ref, got)
		if err != nil || first != nil && index != first {
			t.Errorf("got index %p, %v; want the cached %p", index, err, first)
		}
		first = index
	}
	if got, _, _ := log.Data(t.Context(), ref, 0, 1); log.IsVerified(ref, got) {
		t.Error("bytes from the store count as verified")
	}
	writer := f.newLog(f.Records, f.Objects)
	writer.Remember(ref, data)
	if !writer.IsVerified(ref, data) || writer.IsVerified(ref, bytes.Clone(data)) {
		t.Error("only the bytes that were passed to Remember must count as verified")
	}
	if other, err := log.ParsedIndex(ref, data); err != nil || other == first {
		t.Errorf("other bytes: got the cached index or error %v, want a new index", err)
	}
	if _, err := log.ParsedIndex(ref, data[:10]); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("damaged bytes: got %v, want Corrupt", err)
	}
}

// After a redrive, each message of a large batch is read or sliced out by itself. That must not validate the index each
// time.
func TestLargeIndexIsParsedOnce(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f := newFixture(t)
	enc := batch.NewEncoder(batch.Options{})
	must(enc.Add(&batch.Record{Body: []byte("small")}))
	for range 20 {
		must(enc.Add(&batch.Record{Body: make([]byte, 64<<10)}))
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	must(err)
	h, err := batch.ParseHeader(data)
	must(err)
	object, err := f.Objects.Create(t.Context(), blob.PrefixBatches, data)
	must(err)
	log := f.newLog(f.Records, f.Objects)
	ref := &record.Ref{Kind: record.RefBatch, Object: object, Len: h.Len(), Prefix: uint32(h.PrefixLen()), Count: 1}
	index, prefix, err := log.Index(t.Context(), ref)
	must(err)
	// From here on, validating the whole index would fail at its last entry.
	prefix[len(prefix)-1]++
	data[len(prefix)-1]++
	read, _, err := log.Data(t.Context(), ref, 0, 1)
	must(err)
	cut, err := index.Slice(nil, data, 0, 1, f.IDs.Nonce())
	must(err)
	for _, got := range [][]byte{read, cut} {
		must(batch.Verify(got))
		if !bytes.HasSuffix(got, []byte("small")) {
			t.Errorf("got %q, want a batch with the small message", got)
		}
	}
}

// Nearby batches are read with one request, and distant ones are not. A damaged batch does not affect the others.
func TestPrefetchReadsNearbyBatchesTogether(t *testing.T) {
	f := newFixture(t)
	var object []byte
	var refs []*record.Ref
	add := func(body int) {
		enc := batch.NewEncoder(batch.Options{})
		if err := enc.Add(&batch.Record{Body: bytes.Repeat([]byte{byte(len(refs))}, body)}); err != nil {
			t.Fatal(err)
		}
		data, err := enc.Finish(nil, f.IDs.Nonce())
		if err != nil {
			t.Fatal(err)
		}
		h, err := batch.ParseHeader(data)
		if err != nil {
			t.Fatal(err)
		}
		refs = append(refs, &record.Ref{
			Kind: record.RefBatch, Pos: int64(len(object)), Len: h.Len(), Count: 1, Prefix: uint32(h.PrefixLen()), CRC: h.CRC, HasCRC: true,
		})
		object = append(object, data...)
	}
	for range 20 {
		add(100)
	}
	object = append(object, make([]byte, 200<<10)...) // a gap that no ref points into
	for range 5 {
		add(300 << 10) // at most three in one read
	}
	key, err := f.Objects.Create(t.Context(), blob.PrefixBatches, object)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range refs {
		r.Object = key
	}
	refs[7].CRC++
	m := meter.New()
	log := f.newLog(f.Records, m.Blob(f.Objects))
	log.Prefetch(t.Context(), refs)
	if got := m.Snapshot(); got.Ops("get object") != 3 && got.Ops("get object") != 4 {
		t.Errorf("the prefetch made\n%s\nwant 3 or 4 reads", got)
	}
	prefetched := m.Snapshot().Ops("get object")
	for i, r := range refs {
		data, _, err := log.Data(t.Context(), r, 0, 1)
		if i == 7 {
			if !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("the damaged batch: got %v, want Corrupt", err)
			}
			continue
		}
		rd, err := batch.Open(data)
		var rec batch.Record
		if err != nil || !rd.Next(&rec) || rec.Body[0] != byte(i) {
			t.Errorf("batch %d: got body %v, %v; want bytes of value %[1]d", i, fmt.Sprintf("%.20v", rec.Body), err)
		}
	}
	// The damaged batch is read again, and so is a large one that had no neighbor to be read with.
	if n := m.Snapshot().Ops("get object") - prefetched; n > 2 {
		t.Errorf("reading the batches after the prefetch took %d requests, want at most 2", n)
	}
	again := m.Snapshot().Ops("get object")
	log.Prefetch(t.Context(), refs[:5])
	if m.Snapshot().Ops("get object") != again {
		t.Error("cached batches were read again")
	}
	// A missing object is ignored.
	f.newLog(f.Records, f.Objects).Prefetch(t.Context(), []*record.Ref{
		{Kind: record.RefBatch, Object: "batches/none", Len: 9},
		{Kind: record.RefBatch, Object: "batches/none", Pos: 9, Len: 9},
	})
}

func TestDataReturnsRequestedRecords(t *testing.T) {
	f := newFixture(t)
	for name, codec := range map[string]batch.Codec{"none": batch.CodecNone, "zstd": batch.CodecZstd} {
		for size, body := range map[string]int{"small": 100, "large": 200 << 10} {
			t.Run(name+" "+size, func(t *testing.T) {
				enc := batch.NewEncoder(batch.Options{Codec: codec})
				src := seed.Source(t)
				for i := range 10 {
					b := make([]byte, body)
					_, _ = src.Read(b)
					if err := enc.Add(&batch.Record{Slot: queue.Slot(i), Body: append(b, byte(i))}); err != nil {
						t.Fatal(err)
					}
				}
				data, err := enc.Finish([]byte("before"), f.IDs.Nonce())
				if err != nil {
					t.Fatal(err)
				}
				h, err := batch.ParseHeader(data[6:])
				if err != nil {
					t.Fatal(err)
				}
				key, err := f.Objects.Create(t.Context(), blob.PrefixBatches, data)
				if err != nil {
					t.Fatal(err)
				}
				ref := &record.Ref{
					Kind: record.RefBatch, Object: key, Pos: 6, Len: h.Len(), Count: 10, Prefix: uint32(h.PrefixLen()), CRC: h.CRC, HasCRC: true,
				}
				got, base, err := f.log.Data(t.Context(), ref, 4, 3)
				if err != nil {
					t.Fatal(err)
				}
				r, err := batch.Open(got)
				if err != nil {
					t.Fatal(err)
				}
				if err := r.Seek(int(base), 3); err != nil {
					t.Fatal(err)
				}
				var rec batch.Record
				for i := 4; r.Next(&rec); i++ {
					if rec.Body[len(rec.Body)-1] != byte(i) {
						t.Errorf("record %d has the body of another record", i)
					}
				}
				if r.Err() != nil {
					t.Error(r.Err())
				}
				ref.CRC++
				if _, _, err := f.newLog(f.Records, f.Objects).Data(t.Context(), ref, 0, 1); !queue.Is(err, queue.KindCorrupt) {
					t.Errorf("a ref with another checksum: got %v, want Corrupt", err)
				}
			})
		}
	}
}
