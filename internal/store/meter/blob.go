package meter

import (
	"context"
	"io"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// blobStore implements blob.Store.
type blobStore struct {
	m     *Meter
	inner blob.Store
}

// presigningStore is a blobStore whose inner store can presign URLs. Presigning makes no store call and is not counted,
// and the meter does not see requests that use the URL.
type presigningStore struct {
	*blobStore
	blob.Presigner
}

// Blob wraps store so that m counts its calls. Results and errors pass through unchanged. If store implements
// blob.Presigner, so does the wrapper.
func (m *Meter) Blob(store blob.Store) blob.Store {
	s := &blobStore{m, store}
	if p, ok := store.(blob.Presigner); ok {
		return &presigningStore{s, p}
	}
	return s
}

func (s *blobStore) put(name string, bytes int, err error) {
	if row := s.m.countCall(name, bytes, err); charged(err) {
		row.puts.Add(1)
	}
}

func (s *blobStore) get(name string, bytes int, err error) {
	if row := s.m.countCall(name, bytes, err); charged(err) {
		row.gets.Add(1)
	}
}

// Create implements blob.Store.
func (s *blobStore) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	key, err := s.inner.Create(ctx, prefix, data)
	n := len(data)
	if err != nil {
		n = 0
	}
	s.put("create object", n, err)
	return key, err
}

// Put implements blob.Store.
func (s *blobStore) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	info, err := s.inner.Put(ctx, key, r, want)
	n := info.Size
	if err != nil {
		n = 0
	}
	s.put("put object", int(n), err)
	return info, err
}

// Get implements blob.Store.
func (s *blobStore) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	out, err := s.inner.Get(ctx, key, span, dst)
	s.get("get object", max(0, len(out)-len(dst)), err)
	return out, err
}

// Open implements blob.Store. Bytes are counted as they are read.
func (s *blobStore) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	r, info, err := s.inner.Open(ctx, key, span)
	s.get("open object", 0, err)
	if err != nil {
		return r, info, err
	}
	return &countingReader{r, s.m.row("open object")}, info, nil
}

// countingReader adds the bytes read to a row's byte count.
type countingReader struct {
	io.ReadCloser
	row *counters
}

// Read implements io.Reader.
func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.row.bytes.Add(int64(n))
	return n, err
}

// Head implements blob.Store.
func (s *blobStore) Head(ctx context.Context, key string) (blob.Info, error) {
	info, err := s.inner.Head(ctx, key)
	s.get("head object", 0, err)
	return info, err
}

// List implements blob.Store.
func (s *blobStore) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	page, err := s.inner.List(ctx, prefix, after, limit)
	s.put("list objects", 0, err)
	return page, err
}

// Delete implements blob.Store. A call counts as one op regardless of the number of keys.
func (s *blobStore) Delete(ctx context.Context, keys ...string) error {
	err := s.inner.Delete(ctx, keys...)
	s.m.countCall("delete objects", 0, err)
	return err
}

// StartMultipart implements blob.MultipartStore.
func (s *blobStore) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	up, err := s.inner.StartMultipart(ctx, key, size, contentType)
	s.put("start upload", 0, err)
	return up, err
}

// PutPart implements blob.MultipartStore.
func (s *blobStore) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	err := s.inner.PutPart(ctx, up, number, r, want)
	n := want.Size
	if err != nil {
		n = 0
	}
	s.put("put part", int(n), err)
	return err
}

// CompleteMultipart implements blob.MultipartStore. Its bytes were counted with the parts.
func (s *blobStore) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	info, err := s.inner.CompleteMultipart(ctx, up, crc32c)
	s.put("complete upload", 0, err)
	return info, err
}

// AbortMultipart implements blob.MultipartStore.
func (s *blobStore) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	err := s.inner.AbortMultipart(ctx, up)
	s.m.countCall("abort upload", 0, err)
	return err
}
