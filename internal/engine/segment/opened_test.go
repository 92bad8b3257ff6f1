package segment_test

import (
	"bytes"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestIndexIsOpenedOnce: that of a cached batch is checked for the first message that is read of it.
func TestIndexIsOpenedOnce(t *testing.T) {
	w := newWorld(t)
	enc := batch.NewEncoder(batch.Options{})
	if err := enc.Add(&batch.Record{Body: []byte("x")}); err != nil {
		t.Fatal(err)
	}
	data, err := enc.Finish(nil, w.ids.Nonce())
	if err != nil {
		t.Fatal(err)
	}
	object, err := w.blob.Create(t.Context(), blob.PrefixBatches, data)
	if err != nil {
		t.Fatal(err)
	}
	log := w.log(w.meta, w.blob)
	ref := &record.Ref{Kind: record.RefBatch, Object: object, Len: int64(len(data)), Count: 1}
	var first *batch.Index
	for range 2 {
		got, _, err := log.Data(t.Context(), ref, 0, 1)
		if err != nil {
			t.Fatal(err)
		}
		index, err := log.ParsedIndex(ref, got)
		if err != nil || first != nil && index != first {
			t.Errorf("%p after %p, %v", index, first, err)
		}
		first = index
	}
	if other, err := log.ParsedIndex(ref, data); err != nil || other == first {
		t.Errorf("other bytes have the index of the cached ones, %v", err)
	}
	if _, err := log.ParsedIndex(ref, data[:10]); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("damaged bytes: %v", err)
	}
}

// TestLargeIndexIsOpenedOnce: after a redrive each message of a large batch is read, or cut out, by itself.
func TestLargeIndexIsOpenedOnce(t *testing.T) {
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	w := newWorld(t)
	enc := batch.NewEncoder(batch.Options{})
	must(enc.Add(&batch.Record{Body: []byte("small")}))
	for range 20 {
		must(enc.Add(&batch.Record{Body: make([]byte, 64<<10)}))
	}
	data, err := enc.Finish(nil, w.ids.Nonce())
	must(err)
	h, err := batch.ParseHeader(data)
	must(err)
	object, err := w.blob.Create(t.Context(), blob.PrefixBatches, data)
	must(err)
	log := w.log(w.meta, w.blob)
	ref := &record.Ref{Kind: record.RefBatch, Object: object, Len: h.Len(), Prefix: uint32(h.PrefixLen()), Count: 1}
	index, prefix, err := log.Index(t.Context(), ref)
	must(err)
	// From here on a check of the whole index fails, at its last entry.
	prefix[len(prefix)-1]++
	data[len(prefix)-1]++
	read, _, err := log.Data(t.Context(), ref, 0, 1)
	must(err)
	cut, err := index.Slice(nil, data, 0, 1, w.ids.Nonce())
	must(err)
	for _, got := range [][]byte{read, cut} {
		if must(batch.Verify(got)); !bytes.HasSuffix(got, []byte("small")) {
			t.Errorf("got %q", got)
		}
	}
}
