package compact_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
)

// compressedKeys is the number of messages in each request of sendCompressed.
const compressedKeys = 6

// sendCompressed writes each key once per round, through a process that compresses its payloads.
func (f *fixture) sendCompressed(topic string, rounds int) {
	f.T.Helper()
	producer := f.NewProcess(func(d *system.Deps) { d.Profile = system.Lambda() })
	for round := range rounds {
		var msgs []produce.Message
		for k := range compressedKeys {
			body := append(fmt.Appendf(nil, "%d/%d ", k, round), bytes.Repeat([]byte{'x'}, 2000)...)
			msgs = append(msgs, produce.Message{Key: fmt.Appendf(nil, "k%d", k), Body: body, Headers: map[string]string{"h": "v"}})
		}
		producer.Send(topic, msgs...)
		f.Advance(time.Second)
	}
	if keys := f.ObjectKeys(); len(keys) > 0 {
		f.T.Fatalf("got the objects %q, want only compressed payloads", keys)
	}
}

// codecsInObjects counts the refs in pages that point into objects, by the codec of their batch.
func (f *fixture) codecsInObjects() map[batch.Codec]int {
	f.T.Helper()
	codecs := make(map[batch.Codec]int)
	for _, item := range f.Records.All() {
		page, ok := item.Record.(*record.RefPage)
		for i := 0; ok && i < len(page.Refs); i++ {
			if r := &page.Refs[i]; !r.Inline && !r.Dropped() {
				data, err := f.Objects.Get(f.T.Context(), r.Object, blob.Span{Pos: r.Pos, Len: r.Len}, nil)
				f.Must(err)
				h, err := batch.ParseHeader(data)
				f.Must(err)
				codecs[h.Codec]++
			}
		}
	}
	return codecs
}

// wantPlainObjects checks that the compactor has moved batches to objects, none of them compressed, and that the stores
// are consistent.
func (f *fixture) wantPlainObjects() {
	f.T.Helper()
	if got := f.codecsInObjects(); got[batch.CodecNone] == 0 || got[batch.CodecZstd] > 0 {
		f.T.Errorf("got these batches in objects: %v; want only uncompressed ones", got)
	}
	f.Must(f.Check(f.T.Context(), f.Records, nil, fsck.Options{Data: true}, noFindings{}))
	f.Audit()
}

// noFindings makes a check fail at its first finding.
type noFindings struct{}

func (noFindings) Found(f *fsck.Finding) error  { return fmt.Errorf("fsck: %s", f.Text) }
func (noFindings) Progress(*fsck.Summary) error { return nil }

// With several segments, each ref is a part of a compressed batch.
func TestMergingDecompressesPayloads(t *testing.T) {
	for _, segments := range []int{1, 3} {
		f := newFixture(t)
		f.newTopic("t", topics.Config{MinSegments: segments})
		f.sendCompressed("t", 40)
		before := f.read("t")
		f.Advance(time.Hour)
		f.scheduleMerge("t")
		f.collectAll()
		f.wantMessages("after merging", f.read("t"), before)
		f.wantPlainObjects()
	}
}

// A client that compresses its batches does so to save storage too.
func TestMergingKeepsCompressionOfClients(t *testing.T) {
	f := newFixture(t)
	f.newTopic("t", topics.Config{})
	producer := f.NewProcess(func(d *system.Deps) { d.Profile = system.Lambda() })
	enc := batch.NewEncoder(batch.Options{Codec: batch.CodecZstd})
	f.Must(enc.Add(&batch.Record{Body: make([]byte, 9000)}))
	for range 40 {
		data, err := enc.Finish(nil, f.IDs.Nonce())
		f.Must(err)
		f.Must(producer.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: data}))
	}
	f.Advance(time.Hour)
	f.scheduleMerge("t")
	f.collectAll()
	if got := f.codecsInObjects(); got[batch.CodecZstd] == 0 || got[batch.CodecNone] > 0 {
		t.Errorf("got these batches in objects: %v; want only compressed ones", got)
	}
}

func TestCleanerReadsCompressedPayloads(t *testing.T) {
	const rounds = 5
	f := newFixture(t)
	f.newTopic("t", table(2))
	f.sendCompressed("t", rounds)
	f.Advance(day)
	f.scheduleCleaner("t")
	f.collectAll()
	f.wantLastRound("t", compressedKeys, rounds)
	if got := f.codecsInObjects(); got[batch.CodecZstd] > 0 {
		t.Errorf("got these batches in objects: %v; want no compressed ones", got)
	}
	f.Audit()
}

func TestFilesHoldCompressedPayloads(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet, MinSegments: 2})
	f.sendCompressed("t", 5)
	want := f.readWithoutSlots("t")
	f.advancePastMidnight()
	f.run()
	f.wantMessages("files", f.readFiles(m), want)
}

// Raising the retention moves expiring payloads to objects.
func TestMovedPayloadsAreDecompressed(t *testing.T) {
	f := newFixture(t)
	f.newTopic("t", topics.Config{Retention: topics.Retention{Age: day}})
	f.sendCompressed("t", 5)
	before := f.read("t")
	f.setAge("t", 30*day)
	f.collectAll()
	f.Advance(2 * day)
	f.Records.Sweep(f.Millis())
	f.wantMessages("after the move", f.read("t"), before)
	f.wantPlainObjects()
}

// A size limit counts the bodies as they were sent, although all of them together take less space than the limit.
func TestSizeLimitCountsUncompressedBytes(t *testing.T) {
	const rounds, limit = 200, 1 << 20
	f := newFixture(t)
	f.newTopic("t", topics.Config{Retention: topics.Retention{Bytes: limit}})
	f.sendCompressed("t", rounds)
	f.collectAll()
	size := 0
	for _, m := range f.read("t") {
		size += len(m.body)
	}
	if size > limit || size < limit*8/10 {
		t.Errorf("%d bytes of bodies are left, want nearly %d", size, limit)
	}
	f.Audit()
}
