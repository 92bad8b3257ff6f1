package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// blockBytes is how much of an object one request asks for, blocks how many such parts are kept: a Parquet file is read at
	// several places in turn.
	blockBytes = 4 << 20
	blocks     = 8
)

// ObjectReader reads an object in S3, as it was when it was opened. Safe for concurrent use.
type ObjectReader struct {
	// Size is the object's length, Tag tells its content from others.
	Size int64
	Tag  string

	ctx     context.Context // the reader's life
	object  Object
	persist func(context.Context, func() error) error

	mu   sync.Mutex // guards kept
	kept []block    // the one used last is the last
}

type block struct {
	at   int64
	data []byte
}

// Open finds the object. persist is as for an Export.
func (o Object) Open(ctx context.Context, persist func(context.Context, func() error) error) (*ObjectReader, error) {
	r := &ObjectReader{ctx: ctx, object: o, persist: persist}
	err := persist(ctx, func() error {
		out, err := o.S3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.Bucket, Key: &o.Key})
		if err != nil {
			return o.failed("open the input", err)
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
		b, err := r.block(off - off%blockBytes)
		if err != nil {
			return n, err
		}
		got := copy(p[n:], b.data[off-b.at:])
		n += got
		off += int64(got)
	}
	return n, nil
}

// block gives the part of the object that begins there. Called under mu.
func (r *ObjectReader) block(at int64) (b block, err error) {
	if i := slices.IndexFunc(r.kept, func(b block) bool { return b.at == at }); i >= 0 {
		b = r.kept[i]
		r.kept = append(slices.Delete(r.kept, i, i+1), b)
		return b, nil
	}
	b = block{at: at, data: make([]byte, min(blockBytes, r.Size-at))}
	err = r.persist(r.ctx, func() error {
		o := &r.object
		out, err := o.S3.GetObject(r.ctx, &s3.GetObjectInput{
			Bucket: &o.Bucket, Key: &o.Key, IfMatch: &r.Tag, Range: aws.String(fmt.Sprintf("bytes=%d-%d", at, at+int64(len(b.data))-1)),
		})
		if err != nil {
			return o.failed("read", err)
		}
		defer func() { _ = out.Body.Close() }()
		if _, err = io.ReadFull(out.Body, b.data); err != nil {
			return &queue.Error{Op: "read", Subject: o.String(), Kind: queue.KindUnavailable, Err: errors.Unwrap(err), Message: "the answer broke off"}
		}
		return nil
	})
	if err != nil {
		return b, err
	}
	if len(r.kept) == blocks {
		r.kept = slices.Delete(r.kept, 0, 1)
	}
	r.kept = append(r.kept, b)
	return b, nil
}
