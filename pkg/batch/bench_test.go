package batch_test

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const benchRecords, benchBody = 100, 1000

// benchMessages returns 100 keyed messages of about 1 KB, half random bytes and half text.
func benchMessages(tb testing.TB) []batch.Record {
	random := seed.Rand(tb)
	records := make([]batch.Record, benchRecords)
	for i := range records {
		body := compressible(benchBody)
		for j := range body[:benchBody/2] {
			body[j] = byte(random.Uint32())
		}
		key := []byte{'k', byte(i), byte(i >> 8)}
		records[i] = batch.Record{Slot: queue.SlotOf(key), Key: key, Body: body}
	}
	return records
}

func codecs() []batch.Codec { return []batch.Codec{batch.CodecNone, batch.CodecZstd} }

// encodeOnce encodes one batch with a reused encoder.
func encodeOnce(tb testing.TB, e *batch.Encoder, dst []byte, records []batch.Record) []byte {
	e.Reset()
	for i := range records {
		if err := e.Add(&records[i]); err != nil {
			tb.Fatal(err)
		}
	}
	dst, err := e.Finish(dst[:0], nonce)
	if err != nil {
		tb.Fatal(err)
	}
	return dst
}

func decodeOnce(tb testing.TB, r *batch.Reader, rec *batch.Record, data []byte) {
	if err := r.Reset(data); err != nil {
		tb.Fatal(err)
	}
	for r.Next(rec) {
		continue
	}
	if r.Err() != nil {
		tb.Fatal(r.Err())
	}
}

func BenchmarkEncode(b *testing.B) {
	records := benchMessages(b)
	for _, codec := range codecs() {
		b.Run(codec.String(), func(b *testing.B) {
			e := batch.NewEncoder(batch.Options{Codec: codec})
			dst := encodeOnce(b, e, nil, records)
			b.SetBytes(benchRecords * benchBody)
			b.ReportAllocs()
			for b.Loop() {
				dst = encodeOnce(b, e, dst, records)
			}
			b.ReportMetric(float64(len(dst))/benchRecords, "stored-B/msg")
		})
	}
}

func BenchmarkDecode(b *testing.B) {
	for _, codec := range codecs() {
		b.Run(codec.String(), func(b *testing.B) {
			data := encodeOnce(b, batch.NewEncoder(batch.Options{Codec: codec}), nil, benchMessages(b))
			var r batch.Reader
			var rec batch.Record
			decodeOnce(b, &r, &rec, data)
			b.SetBytes(benchRecords * benchBody)
			b.ReportAllocs()
			for b.Loop() {
				decodeOnce(b, &r, &rec, data)
			}
		})
	}
}

// BenchmarkOpenIndex measures a server's work on an uploaded batch, which reads no bodies.
func BenchmarkOpenIndex(b *testing.B) {
	data := encodeOnce(b, batch.NewEncoder(batch.Options{}), nil, benchMessages(b))
	var x batch.Index
	b.ReportAllocs()
	for b.Loop() {
		if err := x.Reset(data); err != nil {
			b.Fatal(err)
		}
	}
}
