package export

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// blockBytes is the size of one range request, and maxCachedBlocks is the size of the cache. Several blocks are
	// cached because a Parquet reader alternates between positions.
	blockBytes      = 4 << 20
	maxCachedBlocks = 8
)

// ObjectReader reads the version of an S3 object that existed when it was opened. It is safe for concurrent use.
type ObjectReader struct {
	// Size is the object's length, and Tag is its ETag.
	Size int64
	Tag  string

	ctx     context.Context // bounds the reader's lifetime
	object  Object
	persist func(context.Context, func() error) error

	mu    sync.Mutex                        // guards cache
	cache lru.Unsynchronized[int64, []byte] // blocks by their offset
}

// Open looks up the object and returns a reader for it. persist works like Export.Persist.
func (o Object) Open(ctx context.Context, persist func(context.Context, func() error) error) (*ObjectReader, error) {
	r := &ObjectReader{ctx: ctx, object: o, persist: persist, cache: lru.NewUnsynchronized[int64, []byte](maxCachedBlocks, nil)}
	err := persist(ctx, func() error {
		out, err := o.S3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.Bucket, Key: &o.Key})
		if err != nil {
			return o.wrapError("open the input", err)
		}
		r.Size, r.Tag = aws.ToInt64(out.ContentLength), aws.ToString(out.ETag)
		return nil
	})
	return r, err
}

// ReadAt implements io.ReaderAt.
func (r *ObjectReader) ReadAt(p []byte, off int64) (n int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n < len(p) {
		if off >= r.Size {
			return n, io.EOF
		}
		data, err := r.block(off - off%blockBytes)
		if err != nil {
			return n, err
		}
		got := copy(p[n:], data[off%blockBytes:])
		n += got
		off += int64(got)
	}
	return n, nil
}

// block returns the block that starts at offset at. The caller must hold mu.
func (r *ObjectReader) block(at int64) ([]byte, error) {
	if data, ok := r.cache.Get(at); ok {
		return data, nil
	}
	data := make([]byte, min(blockBytes, r.Size-at))
	err := r.persist(r.ctx, func() error {
		o := &r.object
		out, err := o.S3.GetObject(r.ctx, &s3.GetObjectInput{
			Bucket: &o.Bucket, Key: &o.Key, IfMatch: &r.Tag, Range: aws.String(fmt.Sprintf("bytes=%d-%d", at, at+int64(len(data))-1)),
		})
		if err != nil {
			return o.wrapError("read", err)
		}
		defer func() { _ = out.Body.Close() }()
		if _, err = io.ReadFull(out.Body, data); err != nil {
			return &queue.Error{Op: "read", Subject: o.String(), Kind: queue.KindUnavailable, Err: errors.Unwrap(err), Message: "the response was truncated"}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	r.cache.Add(at, data)
	return data, nil
}
