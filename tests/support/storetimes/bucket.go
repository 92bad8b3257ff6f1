package storetimes

import (
	"context"
	"io"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// Bucket is a blob.Store with the latencies of an S3 storage class.
type Bucket struct {
	blob.Store
	figures  BucketFigures
	get, put Curve
	fallback *Source
}

var _ blob.Store = (*Bucket)(nil)

// NewBucket wraps s with the latencies f. Calls whose context has no Source draw from fallback.
func NewBucket(s blob.Store, f BucketFigures, fallback *Source) *Bucket {
	return &Bucket{Store: s, figures: f, get: f.Get.Curve(), put: f.Put.Curve(), fallback: fallback}
}

func (b *Bucket) wait(ctx context.Context, f *Figure, c *Curve, n int) {
	time.Sleep(sourceOf(ctx, b.fallback).draw(c) + f.transfer(n))
}

// Create implements blob.Store.
func (b *Bucket) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	b.wait(ctx, &b.figures.Put, &b.put, len(data))
	return b.Store.Create(ctx, prefix, data)
}

// Put implements blob.Store.
func (b *Bucket) Put(ctx context.Context, key string, body io.Reader, terms blob.Expected) (blob.Info, error) {
	b.wait(ctx, &b.figures.Put, &b.put, int(terms.Size))
	return b.Store.Put(ctx, key, body, terms)
}

// Get implements blob.Store.
func (b *Bucket) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	out, err := b.Store.Get(ctx, key, span, dst)
	b.wait(ctx, &b.figures.Get, &b.get, len(out)-len(dst))
	return out, err
}

// Open implements blob.Store. It waits for the transfer time of the whole span before it returns.
func (b *Bucket) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	body, info, err := b.Store.Open(ctx, key, span)
	n := span.Len
	if span.Whole() {
		n = info.Size
	}
	b.wait(ctx, &b.figures.Get, &b.get, int(n))
	return body, info, err
}

// Head implements blob.Store.
func (b *Bucket) Head(ctx context.Context, key string) (blob.Info, error) {
	b.wait(ctx, &b.figures.Get, &b.get, 0)
	return b.Store.Head(ctx, key)
}

// List implements blob.Store.
func (b *Bucket) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	b.wait(ctx, &b.figures.Get, &b.get, 0)
	return b.Store.List(ctx, prefix, after, limit)
}

// Delete implements blob.Store.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	b.wait(ctx, &b.figures.Put, &b.put, 0)
	return b.Store.Delete(ctx, keys...)
}

// StartMultipart implements blob.MultipartStore.
func (b *Bucket) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	b.wait(ctx, &b.figures.Put, &b.put, 0)
	return b.Store.StartMultipart(ctx, key, size, contentType)
}

// PutPart implements blob.MultipartStore.
func (b *Bucket) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	b.wait(ctx, &b.figures.Put, &b.put, int(want.Size))
	return b.Store.PutPart(ctx, up, number, r, want)
}

// CompleteMultipart implements blob.MultipartStore.
func (b *Bucket) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	b.wait(ctx, &b.figures.Put, &b.put, 0)
	return b.Store.CompleteMultipart(ctx, up, crc32c)
}

// AbortMultipart implements blob.MultipartStore.
func (b *Bucket) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	b.wait(ctx, &b.figures.Put, &b.put, 0)
	return b.Store.AbortMultipart(ctx, up)
}
