package fault

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"testing/iotest"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// blobStore implements blob.Store.
type blobStore struct {
	inner blob.Store
	plan  *Plan
}

// presigningStore is a blobStore whose inner store presigns URLs. Presigning makes no request, so it gets no faults.
type presigningStore struct {
	*blobStore
	blob.Presigner
}

// Blob returns a store that injects the faults of plan into the calls of store. The result is a blob.Presigner if store
// is one. A reader from Open fails with Canceled once the process has crashed.
func Blob(store blob.Store, plan *Plan) blob.Store {
	s := &blobStore{store, plan}
	if p, ok := store.(blob.Presigner); ok {
		return &presigningStore{s, p}
	}
	return s
}

// Create implements blob.Store.
func (s *blobStore) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	return run(ctx, s.plan, &Call{Op: "create object", Key: prefix, Write: true}, func(ctx context.Context) (string, error) {
		return s.inner.Create(ctx, prefix, data)
	}, func() { data = bytes.Clone(data) }) // the caller may reuse data after the call
}

// Put implements blob.Store.
func (s *blobStore) Put(ctx context.Context, key string, r io.Reader, terms blob.Expected) (blob.Info, error) {
	source, detach := repeatable(r, terms.Size)
	return run(ctx, s.plan, &Call{Op: "put object", Key: key, Write: true}, func(ctx context.Context) (blob.Info, error) {
		return s.inner.Put(ctx, key, source(), terms)
	}, detach)
}

// repeatable returns a source of r. After detach, which reads r into memory, each call of source starts from the beginning.
func repeatable(r io.Reader, size int64) (source func() io.Reader, detach func()) {
	current := func() io.Reader { return r }
	return func() io.Reader { return current() }, func() {
		data, err := io.ReadAll(io.LimitReader(r, size+1))
		current = func() io.Reader {
			if err != nil { // a failing source fails on every attempt
				return io.MultiReader(bytes.NewReader(data), iotest.ErrReader(err))
			}
			return bytes.NewReader(data)
		}
	}
}

// Get implements blob.Store.
func (s *blobStore) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	out, err := run(ctx, s.plan, &Call{Op: "get object", Key: key}, func(ctx context.Context) ([]byte, error) {
		return s.inner.Get(ctx, key, span, dst)
	}, nil)
	if out == nil {
		return dst, err
	}
	return out, err
}

// opened is the result of Open.
type opened struct {
	r    io.ReadCloser
	info blob.Info
}

// Open implements blob.Store.
func (s *blobStore) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	o, err := run(ctx, s.plan, &Call{Op: "open object", Key: key}, func(ctx context.Context) (opened, error) {
		r, info, err := s.inner.Open(ctx, key, span)
		if err != nil {
			return opened{nil, info}, err
		}
		return opened{&crashingReader{r, s.plan, key}, info}, nil
	}, nil)
	return o.r, o.info, err
}

// crashingReader fails once its process has crashed.
type crashingReader struct {
	io.ReadCloser
	plan *Plan
	key  string
}

// Read implements io.Reader.
func (r *crashingReader) Read(p []byte) (int, error) {
	if r.plan.Crashed() {
		return 0, (&Call{Op: "open object", Key: r.key}).fail(queue.KindCanceled)
	}
	return r.ReadCloser.Read(p)
}

// Head implements blob.Store.
func (s *blobStore) Head(ctx context.Context, key string) (blob.Info, error) {
	return run(ctx, s.plan, &Call{Op: "head object", Key: key}, func(ctx context.Context) (blob.Info, error) {
		return s.inner.Head(ctx, key)
	}, nil)
}

// List implements blob.Store.
func (s *blobStore) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	return run(ctx, s.plan, &Call{Op: "list objects", Key: prefix}, func(ctx context.Context) (blob.Page, error) {
		return s.inner.List(ctx, prefix, after, limit)
	}, nil)
}

// Delete implements blob.Store.
func (s *blobStore) Delete(ctx context.Context, keys ...string) error {
	c := &Call{Op: "delete objects", Key: strings.Join(keys, ", "), Write: true}
	for _, k := range keys {
		c.parts = append(c.parts, part{key: k, op: c.Op})
	}
	_, err := run(ctx, s.plan, c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, s.inner.Delete(ctx, keys...)
	}, func() { keys = slices.Clone(keys) })
	return err
}

// StartMultipart implements blob.MultipartStore.
func (s *blobStore) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	return run(ctx, s.plan, &Call{Op: "start upload", Key: key, Write: true}, func(ctx context.Context) (blob.Multipart, error) {
		return s.inner.StartMultipart(ctx, key, size, contentType)
	}, nil)
}

// PutPart implements blob.MultipartStore.
func (s *blobStore) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	source, detach := repeatable(r, want.Size)
	_, err := run(ctx, s.plan, &Call{Op: "put part", Key: up.Key, Write: true}, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, s.inner.PutPart(ctx, up, number, source(), want)
	}, detach)
	return err
}

// CompleteMultipart implements blob.MultipartStore.
func (s *blobStore) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	return run(ctx, s.plan, &Call{Op: "complete upload", Key: up.Key, Write: true}, func(ctx context.Context) (blob.Info, error) {
		return s.inner.CompleteMultipart(ctx, up, crc32c)
	}, nil)
}

// AbortMultipart implements blob.MultipartStore.
func (s *blobStore) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	_, err := run(ctx, s.plan, &Call{Op: "abort upload", Key: up.Key, Write: true}, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, s.inner.AbortMultipart(ctx, up)
	}, nil)
	return err
}
