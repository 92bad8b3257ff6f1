package segment_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// A batch.Reader decompresses each block into the buffer of the previous one. Code that keeps a body without copying it
// therefore gets another message's body, but only if it reads across the end of a block.

const (
	bodiesPerBlock = 5
	blockBodyBytes = batch.DefaultBlockBytes/bodiesPerBlock - 100
)

// blockBodies returns n different bodies. Each compresses to little more than its random bytes.
func (f *fixture) blockBodies(n, randomBytes int) [][]byte {
	bodies := make([][]byte, n)
	for i := range bodies {
		bodies[i] = append(seed.Bytes(f.t, randomBytes), bytes.Repeat([]byte{byte(i)}, blockBodyBytes-randomBytes)...)
	}
	return bodies
}

// encodeBodies returns a batch, and a ref to all of it that lacks the object.
func (f *fixture) encodeBodies(codec batch.Codec, bodies [][]byte) ([]byte, record.Ref) {
	f.t.Helper()
	enc := batch.NewEncoder(batch.Options{Codec: codec})
	for _, body := range bodies {
		f.Must(enc.Add(&batch.Record{Body: body}))
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	f.Must(err)
	h, err := batch.ParseHeader(data)
	f.Must(err)
	n := uint32(len(bodies))
	return data, record.Ref{Kind: record.RefBatch, Len: h.Len(), Prefix: uint32(h.PrefixLen()), CRC: h.CRC, HasCRC: true, Count: n, Total: n}
}

// putCompressed stores bodies in a payload record that the server has compressed.
func (f *fixture) putCompressed(bodies [][]byte) record.Ref {
	f.t.Helper()
	data, ref := f.encodeBodies(batch.CodecNone, bodies)
	paid := segment.New(segment.Deps{Meta: f.Records, Blob: f.Objects, IDs: f.IDs, Clock: f.Now, TuneForDynamoDB: true})
	data = paid.Compress(data, []*record.Ref{&ref}, segment.Placement{Writes: 1})
	f.wantBatch("the payload", data, 0, batch.CodecZstd, bodies)
	ref.Inline, ref.Object = true, f.IDs.ID()
	f.PutRecord(&record.Payload{ID: ref.Object, Data: data})
	return ref
}

// wantBatch checks the codec of a batch, and its bodies from the record base on.
func (f *fixture) wantBatch(what string, data []byte, base uint32, codec batch.Codec, want [][]byte) {
	f.t.Helper()
	r, err := batch.Open(data)
	f.Must(err)
	if got := r.Index().Header().Codec; got != codec {
		f.t.Errorf("%s has the codec %v, want %v", what, got, codec)
	}
	f.Must(r.Seek(int(base), len(want)))
	var rec batch.Record
	for i := 0; r.Next(&rec); i++ {
		if !bytes.Equal(rec.Body, want[i]) {
			f.t.Errorf("%s: record %d has another body", what, i)
		}
	}
	f.Must(r.Err())
}

func TestRunsOfAPayloadOfSeveralBlocksKeepTheirBodies(t *testing.T) {
	for name, run := range map[string]struct{ first, count uint32 }{
		"both blocks":      {0, 2 * bodiesPerBlock},
		"across the edge":  {1, bodiesPerBlock + 2},
		"the second block": {bodiesPerBlock, bodiesPerBlock},
		"one message":      {bodiesPerBlock + 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			bodies := f.blockBodies(2*bodiesPerBlock, 0)
			ref, want := f.putCompressed(bodies), bodies[run.first:][:run.count]
			ref.First, ref.Count = run.first, run.count
			earlier := []byte("an earlier batch")

			data, base, err := f.log.Data(t.Context(), &ref, ref.First, ref.Count)
			f.Must(err)
			moved := ref
			object, err := f.log.Extract(slices.Clone(earlier), data, base, &moved)
			f.Must(err)
			f.wantBatch("the object", object[moved.Pos:][:moved.Len], moved.First, batch.CodecNone, want)

			copied := ref
			payload, err := f.log.Copy(t.Context(), slices.Clone(earlier), &copied)
			f.Must(err)
			payload = payload[copied.Pos:][:copied.Len]
			f.wantBatch("the copy", payload, copied.First, batch.CodecZstd, want)

			object, err = f.log.Extract(nil, payload, copied.First, &copied)
			f.Must(err)
			f.wantBatch("the object of the copy", object, copied.First, batch.CodecNone, want)

			const prefixBytes = 16
			prefixes, err := f.log.BodyPrefixes(t.Context(), &ref, int(run.first), int(run.count), prefixBytes)
			f.Must(err)
			isPrefix := func(p segment.BodyPrefix, body []byte) bool { return bytes.Equal(p.Data, body[:prefixBytes]) }
			if !slices.EqualFunc(prefixes, want, isPrefix) {
				t.Errorf("got the prefixes %v, want those of the bodies from %d on", prefixes, run.first)
			}
		})
	}
}

// A run of a large batch is read by range and encoded again.
func TestRangeOfSeveralBlocksKeepsItsBodies(t *testing.T) {
	f := newFixture(t)
	bodies := f.blockBodies(25*bodiesPerBlock, blockBodyBytes*3/4)
	data, ref := f.encodeBodies(batch.CodecZstd, bodies)
	if segment.ReadWhole(&ref) || len(data) > len(bodies)*blockBodyBytes*9/10 {
		t.Fatalf("the batch has %d bytes, want it to be compressed but too large to be read whole", len(data))
	}
	var err error
	ref.Object, err = f.Objects.Create(t.Context(), blob.PrefixBatches, data)
	f.Must(err)
	const count = 3 * bodiesPerBlock
	for _, first := range []uint32{0, 3, ref.Count - count} {
		run, base, err := f.log.Data(t.Context(), &ref, first, count)
		f.Must(err)
		f.wantBatch(fmt.Sprint("the run from ", first), run, base, batch.CodecNone, bodies[first:][:count])
	}
}
