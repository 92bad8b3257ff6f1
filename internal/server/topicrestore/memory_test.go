package topicrestore_test

import (
	"context"
	"io"
	"runtime"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// bottomless is an object store that makes up the bytes that are read, and counts those that are put.
type bottomless struct {
	blob.Store
	put int64
}

func (*bottomless) Read(p []byte) (int, error) { return len(p), nil }

func (*bottomless) Head(context.Context, string) (blob.Info, error) { return blob.Info{}, nil }

func (b *bottomless) Open(_ context.Context, _ string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	return io.NopCloser(io.LimitReader(b, span.Len)), blob.Info{}, nil
}

func (b *bottomless) Put(_ context.Context, _ string, r io.Reader, _ blob.Expected) (_ blob.Info, err error) {
	b.put, err = io.Copy(io.Discard, r)
	return blob.Info{}, err
}

func TestLargestBodyIsStreamed(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.upload([]byte("grows"), produce.Reference{})
	stored, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(f.Topic(topic).Open[0].ID))
	f.Must(err)
	head, ref := *stored, stored.Tail[0]
	ref.Len, ref.Bytes = queue.MaxUploadBytes, queue.MaxUploadBytes
	head.Tail = []record.Ref{ref}
	f.PutRecord(&head)
	f.lose()

	objects := &bottomless{}
	var before, after runtime.MemStats
	var copied, total int64
	runtime.ReadMemStats(&before)
	f.Must(topicrestore.Restore(t.Context(), topicrestore.Source{Records: f.records, Objects: objects}, topicrestore.Target{System: f.System.System, Blob: objects},
		topicrestore.Request{Topic: topic, Progress: func(c, t int64) { copied, total = c, t }}))
	runtime.ReadMemStats(&after)
	if objects.put != queue.MaxUploadBytes || copied != objects.put || total != objects.put {
		t.Errorf("put %d bytes, and reported %d of %d", objects.put, copied, total)
	}
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 32<<20 {
		t.Errorf("the restore has allocated %d bytes", allocated)
	}
}
