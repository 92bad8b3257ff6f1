package stall

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	// Bytes that were written may still be in the socket's send buffer or in a proxy, where their progress is invisible. So an upload
	// gets the time to drain them at minDrainRate bytes a second, up to maxDrainTime. That covers 8 MiB of buffers at 0.6 Mbit/s,
	// while a small request on a dead connection is still retried soon.
	minDrainRate = 8 << 10
	maxDrainTime = 2 * time.Minute
	// downloadGrace applies once a response body has begun. TCP can starve one of many connections on a congested link for a while,
	// and a retry would download the same bytes again.
	downloadGrace = time.Minute
)

type downloadedKey struct{}

// CountDownloads returns a context under which Do adds the bytes of response bodies to counter as they arrive.
func CountDownloads(ctx context.Context, counter *atomic.Int64) context.Context {
	return context.WithValue(ctx, downloadedKey{}, counter)
}

// Do sends a request with send, and reports the progress of both bodies to the request's context.
func Do(req *http.Request, send func(*http.Request) (*http.Response, error)) (*http.Response, error) {
	ctx := req.Context()
	if req.Body != nil && req.Body != http.NoBody {
		req = req.WithContext(ctx) // a shallow copy
		req.Body = &reportingBody{ReadCloser: req.Body, ctx: ctx, grace: drainTime}
	}
	resp, err := send(req)
	if err != nil {
		return resp, err
	}
	reportProgress(ctx, 0)
	counter, _ := ctx.Value(downloadedKey{}).(*atomic.Int64)
	resp.Body = &reportingBody{ReadCloser: resp.Body, ctx: ctx, counter: counter, grace: func(int64) time.Duration { return downloadGrace }}
	return resp, nil
}

func drainTime(written int64) time.Duration {
	return min(time.Duration(written/minDrainRate)*time.Second, maxDrainTime)
}

type reportingBody struct {
	io.ReadCloser
	ctx   context.Context
	grace func(total int64) time.Duration
	total int64
	// counter may be nil.
	counter *atomic.Int64
}

func (b *reportingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.total += int64(n)
		if b.counter != nil {
			b.counter.Add(int64(n))
		}
		reportProgress(b.ctx, b.grace(b.total))
	}
	return n, err
}
