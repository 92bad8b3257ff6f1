package fileblob

import (
	"bytes"
	"context"
	"errors"
	"hash"
	"io"
	"io/fs"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// source locates an object's bytes, in a pack entry or in a separate file.
type source struct {
	f       io.ReaderAt
	at      int64 // offset of the first byte in f
	info    blob.Info
	plain   bool   // the file has no footer, so the checksum is unknown
	packed  bool   // the pack is pinned, so the source must be released soon
	release func() // to be called once
}

// find looks up the object of key.
func (s *Store) find(ctx context.Context, op, key string) (source, error) {
	if err := blob.ValidateKey("key", key); err != nil {
		return source{}, err
	}
	done, err := s.begin(ctx, op, key)
	if err != nil {
		return source{}, err
	}
	defer done()
	loc, packed := parseLocation(key)
	if !packed {
		return s.openObject(op, key)
	}
	src, err := s.openPacked(op, key, loc)
	if err != nil {
		// An object that has been in another store keeps its key, but has a file of its own (AsFile).
		if src, fileErr := s.openObject(op, key); !queue.Is(fileErr, queue.KindNotFound) {
			return src, fileErr
		}
		return source{}, err
	}
	return src, nil
}

// openObject opens the file of key and reads its footer.
func (s *Store) openObject(op, key string) (source, error) {
	open := s.openNamed
	if isPlain(key) {
		open = s.openPlain
	}
	_, name := fileOf(key)
	src, err := open(op, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return source{}, blob.NotFound(op, key)
	case err == nil && src.info.Key != key:
		src.release()
		return source{}, corrupt(op, key, "its file belongs to another key", nil)
	}
	return src, err
}

func (s *Store) openNamed(op, name string) (source, error) {
	f, err := s.disk.Open(name, false)
	if err != nil {
		return source{}, ioError(op, name, err)
	}
	info, err := readFooter(f)
	if err != nil {
		_ = f.Close() // only read
		return source{}, readError(op, name, err)
	}
	return source{f: f, info: info, release: func() { _ = f.Close() }}, nil
}

func readFooter(f file) (blob.Info, error) {
	size, _, err := f.Stat()
	if err != nil {
		return blob.Info{}, err
	}
	tail := make([]byte, min(size, blob.MaxKeyBytes+footerBytes))
	if _, err = f.ReadAt(tail, size-int64(len(tail))); err != nil && !errors.Is(err, io.EOF) {
		return blob.Info{}, err
	}
	info, ok := decodeFooter(tail, size)
	if !ok {
		return blob.Info{}, io.ErrUnexpectedEOF // the file is truncated or damaged
	}
	return info, nil
}

// Head implements blob.Store.
func (s *Store) Head(ctx context.Context, key string) (blob.Info, error) {
	src, err := s.find(ctx, "head object", key)
	if err != nil {
		return blob.Info{}, err
	}
	src.release()
	return src.info, nil
}

// Get implements blob.Store. It returns Corrupt if a whole object is read and does not match its checksum.
func (s *Store) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	const op = "get object"
	src, err := s.find(ctx, op, key)
	if err != nil {
		return dst, err
	}
	defer src.release()
	if span, err = span.Resolve(src.info.Size); err != nil {
		return dst, err
	}
	out := slices.Grow(dst, int(span.Len))[:len(dst)+int(span.Len)]
	part := out[len(dst):]
	if _, err = src.f.ReadAt(part, src.at+span.Pos); err != nil {
		return dst, readError(op, key, err)
	}
	if span.Len == src.info.Size && !src.plain && blob.CRC32C(part) != src.info.CRC32C {
		return dst, corrupt(op, key, "its data does not match its checksum", nil)
	}
	return out, nil
}

// Open implements blob.Store. A reader of a whole object ends with Corrupt instead of io.EOF if the bytes differ from
// the checksum.
func (s *Store) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	src, err := s.find(ctx, "open object", key)
	if err != nil {
		return nil, blob.Info{}, err
	}
	if span, err = span.Resolve(src.info.Size); err != nil {
		src.release()
		return nil, blob.Info{}, err
	}
	if src.packed {
		// The caller may read slowly, and the entry may be moved or erased meanwhile. An object file outlives its name.
		buffer, ok := s.entryBuffers.Get().(*[]byte)
		if !ok {
			buffer = new([]byte)
		}
		*buffer = slices.Grow((*buffer)[:0], int(span.Len))
		data := (*buffer)[:span.Len]
		_, err = src.f.ReadAt(data, src.at+span.Pos)
		src.release()
		if err != nil {
			return nil, blob.Info{}, readError("open object", key, err)
		}
		copied := bytes.NewReader(data)
		src = source{f: copied, at: -span.Pos, info: src.info, release: func() {
			copied.Reset(nil) // a read after Close must not return another object's bytes
			s.entryBuffers.Put(buffer)
		}}
	}
	r := &reader{source: src, pos: span.Pos, end: span.Pos + span.Len}
	if span.Len == src.info.Size && !src.plain {
		r.sum = blob.NewCRC32C()
	}
	return r, src.info, nil
}

// reader reads a span of an object.
type reader struct {
	source
	pos, end int64
	sum      hash.Hash32 // nil if the checksum is unknown: for a partial read or a plain file
	closed   bool
}

func (r *reader) Read(p []byte) (int, error) {
	if r.pos >= r.end {
		if r.sum != nil && r.sum.Sum32() != r.info.CRC32C {
			return 0, corrupt("read object", r.info.Key, "its data does not match its checksum", nil)
		}
		return 0, io.EOF
	}
	p = p[:min(int64(len(p)), r.end-r.pos)]
	n, err := r.f.ReadAt(p, r.at+r.pos)
	r.pos += int64(n)
	if r.sum != nil {
		_, _ = r.sum.Write(p[:n]) // a hash never fails
	}
	if err != nil {
		return n, readError("read object", r.info.Key, err)
	}
	return n, nil
}

func (r *reader) Close() error {
	if !r.closed {
		r.closed = true
		r.release()
	}
	return nil
}
