package trigger_test

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/iotest"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// alteredStreams passes the streams of a store through alter.
type alteredStreams struct {
	blob.Store
	alter func(io.Reader) io.Reader
}

func (s alteredStreams) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	r, info, err := s.Store.Open(ctx, key, span)
	if err != nil {
		return r, info, err
	}
	return struct {
		io.Reader
		io.Closer
	}{s.alter(r), r}, info, nil
}

func TestBodyIsWholeOrFails(t *testing.T) {
	breakAfter := func(n int64) func(io.Reader) io.Reader {
		return func(r io.Reader) io.Reader {
			return io.MultiReader(io.LimitReader(r, n), iotest.ErrReader(&queue.Error{Kind: queue.KindUnavailable, Err: io.EOF}))
		}
	}
	upload := func(f *fixture) { f.upload(nil, largeBody) }
	inBatch := func(codec batch.Codec) func(*fixture) { return func(f *fixture) { f.uploadBatch(codec, largeBody) } }
	changeByte := func(r io.Reader) io.Reader {
		_, _ = io.CopyN(io.Discard, r, 1)
		return io.MultiReader(bytes.NewReader([]byte("!")), r)
	}
	for name, c := range map[string]struct {
		send             func(*fixture)
		alter            func(io.Reader) io.Reader
		fails, uncounted bool
	}{
		"an upload":          {send: upload},
		"a batch":            {send: inBatch(batch.CodecNone)},
		"a compressed batch": {send: inBatch(batch.CodecZstd)},
		"broken connections": {send: upload, alter: breakAfter(300)},
		"an outage":          {send: upload, alter: breakAfter(0), fails: true, uncounted: true},
		"an early end":       {send: upload, alter: func(r io.Reader) io.Reader { return io.LimitReader(r, 0) }, fails: true},
		"a changed byte":     {send: upload, alter: changeByte, fails: true},
		"a changed batch":    {send: inBatch(batch.CodecNone), alter: changeByte, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, smallResponses, func(f *fixture) {
				if c.alter != nil {
					f.locked(func() { f.objects = alteredStreams{f.objects, c.alter} })
				}
				f.setHandler(func(b trigger.Batch) trigger.Result {
					body := b.OpenBody(f.ctx)
					defer body.Close()
					got, err := io.ReadAll(body)
					failure := body.Failure()
					f.want("by reference", b.Messages[0].Reference != nil, true)
					f.want("whole", len(got) == len(largeBody), !c.fails)
					f.want("intact", err == nil && bytes.Equal(got, largeBody), !c.fails)
					f.want("failed and uncounted", []bool{failure.Err != nil, failure.Throttled}, []bool{c.fails, c.uncounted})
					return trigger.Result{}
				})
				c.send(f)
				f.want("calls", f.after(5*sec).handled, 1)
			})
		})
	}
}
