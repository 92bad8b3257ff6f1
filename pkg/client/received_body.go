package client

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const opFetch = "fetch body"

// bodySource is an object, or a part of one, that holds the bodies of messages delivered by reference.
type bodySource struct {
	client  *Client
	url     string
	headers map[string]string
	// pos and size are the byte range of the body or the batch within the object.
	pos, size int64
	isBatch   bool
	// first and count are the range of the delivered records within the batch.
	first, count int

	// lock guards the fields below. It is a channel rather than a mutex because it is held during a fetch, and a waiter
	// must be able to stop when its context ends.
	lock chan struct{}
	// prefix is the batch's header, index and block table, or nil until they are known.
	prefix []byte
	index  *batch.Index
	// run caches the bodies of all delivered records once they are fetched. runPos is their position in the batch.
	run    []byte
	runPos int64
}

func (c *Client) sourceOf(f *wire.Frame) *bodySource {
	s := &bodySource{
		client: c, url: f.Reference.URL, headers: f.Reference.Headers.Map(), pos: f.Reference.Pos, size: f.Reference.Len,
		isBatch: f.Kind == wire.FrameBatch, first: int(f.First), count: f.Count, lock: make(chan struct{}, 1),
	}
	if s.isBatch {
		s.prefix = f.Payload
	}
	return s
}

// setReference points the message at the body that a JSON response refers to.
func (m *Received) setReference(c *Client, ref *wire.Reference) error {
	m.source = &bodySource{
		client: c, url: ref.URL, headers: ref.Headers, pos: ref.Offset, size: ref.Length, isBatch: ref.Format == wire.FormatBatch,
		lock: make(chan struct{}, 1),
	}
	if ref.Checksum != "" {
		if _, err := fmt.Sscanf(ref.Checksum, "crc32c:%08x", &m.crc); err != nil {
			return fmt.Errorf("checksum %q: %w", ref.Checksum, err)
		}
		m.hasCRC = true
	}
	m.Size = ref.Length
	if !m.source.isBatch {
		return nil
	}
	m.Size = -1
	if ref.Record == nil || *ref.Record < 0 || *ref.Record >= queue.MaxBatchRecords {
		return fmt.Errorf("a reference to a batch without a record number")
	}
	m.record = *ref.Record
	m.source.first, m.source.count = m.record, 1
	return nil
}

// Open returns the body as a stream, from memory or from the object store. The stream ends with io.EOF only if the
// checksum matches, and otherwise with an error of KindCorrupt. The caller must close the stream, and ctx must last as
// long as the stream is read. A presigned URL expires queue.PresignTTL after the claim.
func (m *Received) Open(ctx context.Context) (io.ReadCloser, error) {
	switch {
	case !m.ByReference():
		return io.NopCloser(bytes.NewReader(m.Body)), nil
	case m.source.isBatch:
		return m.openRecord(ctx)
	}
	body, err := m.source.get(ctx, 0, m.source.size)
	if err != nil {
		return nil, err
	}
	return m.verified(body), nil
}

// Bytes returns the whole body, and fetches it if needed. It does not set Body.
func (m *Received) Bytes(ctx context.Context) ([]byte, error) {
	if !m.ByReference() {
		return m.Body, nil
	}
	if m.source.isBatch {
		return m.recordBytes(ctx)
	}
	r, err := m.Open(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	return readBounded(r, m.Size, m.Size)
}

// openRecord opens a body that is part of a batch. It streams a large uncompressed body. Any other body is read whole,
// because it shares a block of at most batch.MaxBlockBytes with other bodies.
func (m *Received) openRecord(ctx context.Context) (io.ReadCloser, error) {
	index, err := m.source.open(ctx)
	if err != nil {
		return nil, err
	}
	pos, length := index.Span(m.record, 1)
	e, ok := index.Entry(m.record)
	if ok && length == e.BodyLen && length > batch.MaxBlockBytes {
		// The span is longer than any compressed block and equals the body's length, so the body is uncompressed.
		m.crc, m.hasCRC, m.Size = e.BodyCRC, true, e.BodyLen
		body, err := m.source.get(ctx, pos, length)
		if err != nil {
			return nil, err
		}
		return m.verified(body), nil
	}
	b, err := m.recordBytes(ctx)
	if err != nil {
		return nil, err
	}
	return io.NopCloser(bytes.NewReader(b)), nil
}

// maxRunBytes limits the bodies of one delivery that are fetched in a single request. They stay in memory as long as
// any of their messages does.
const maxRunBytes = 8 << 20

func (m *Received) recordBytes(ctx context.Context) ([]byte, error) {
	s := m.source
	index, err := s.open(ctx)
	if err != nil {
		return nil, err
	}
	if m.record >= index.Count() {
		return nil, &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the batch does not have this record"}
	}
	bodies, pos, err := s.bodies(ctx, index, m.record)
	if err != nil {
		return nil, err
	}
	r, err := batch.OpenRun(s.prefix, bodies, pos, m.record, 1)
	if err != nil {
		return nil, err
	}
	var rec batch.Record
	if !r.Next(&rec) {
		return nil, r.Err()
	}
	m.Size = int64(len(rec.Body))
	return rec.Body, nil
}

func (s *bodySource) acquire(ctx context.Context) error {
	select {
	case s.lock <- struct{}{}:
		return nil
	case <-ctx.Done():
		return canceled(ctx, opFetch)
	}
}

func (s *bodySource) release() { <-s.lock }

// open returns the batch's index, and fetches it if the response did not include it.
func (s *bodySource) open(ctx context.Context) (*batch.Index, error) {
	if err := s.acquire(ctx); err != nil {
		return nil, err
	}
	defer s.release()
	if s.index != nil {
		return s.index, nil
	}
	if s.prefix == nil {
		head, err := s.read(ctx, 0, batch.HeaderSize)
		if err != nil {
			return nil, err
		}
		h, err := batch.ParseHeader(head)
		if err != nil {
			return nil, err
		}
		if s.prefix, err = s.read(ctx, 0, int64(h.PrefixLen())); err != nil {
			s.prefix = nil
			return nil, err
		}
	}
	index, err := batch.OpenIndex(s.prefix)
	if err != nil {
		return nil, err
	}
	s.index = index
	return index, nil
}

// bodies returns bytes that include the record's body, and their position in the batch. If the bodies of the whole
// delivery fit in maxRunBytes, it fetches them all once and caches them.
func (s *bodySource) bodies(ctx context.Context, index *batch.Index, record int) ([]byte, int64, error) {
	if err := s.acquire(ctx); err != nil {
		return nil, 0, err
	}
	defer s.release()
	if s.run != nil {
		return s.run, s.runPos, nil
	}
	if s.first+s.count <= index.Count() {
		if pos, length := index.Span(s.first, s.count); length <= maxRunBytes {
			b, err := s.read(ctx, pos, length)
			if err == nil {
				s.run, s.runPos = b, pos
			}
			return b, pos, err
		}
	}
	pos, length := index.Span(record, 1)
	b, err := s.read(ctx, pos, length)
	return b, pos, err
}

// read reads length bytes at pos of the source, and retries transient errors.
func (s *bodySource) read(ctx context.Context, pos, length int64) (b []byte, err error) {
	if pos < 0 || length < 0 || pos+length > s.size {
		return nil, &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the batch is larger than its object"}
	}
	if length == 0 {
		return []byte{}, nil
	}
	_, err = s.client.withRetries(ctx, s.client.retry.Attempts, true, func() error {
		attemptCtx, cancel := context.WithTimeout(ctx, s.client.retry.AttemptTimeout+transferTime(length))
		defer cancel()
		body, err := s.getOnce(attemptCtx, ctx, pos, length)
		if err != nil {
			return err
		}
		defer drainAndClose(body)
		b = make([]byte, length)
		if _, err := io.ReadFull(body, b); err != nil {
			return transportError(ctx, opFetch, err)
		}
		return nil
	})
	return b, err
}

// get opens a range of the source as a stream. Errors while reading the stream are not retried: a consumer releases the
// message, and the next claim gets a fresh URL.
func (s *bodySource) get(ctx context.Context, pos, length int64) (body io.ReadCloser, err error) {
	_, err = s.client.withRetries(ctx, s.client.retry.Attempts, true, func() error {
		body, err = s.getOnce(ctx, ctx, pos, length)
		return err
	})
	return body, err
}

// getOnce sends one range request. ctx is derived from parent, the caller's context.
func (s *bodySource) getOnce(ctx, parent context.Context, pos, length int64) (io.ReadCloser, error) {
	if length == 0 {
		return http.NoBody, nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url, http.NoBody)
	if err != nil {
		return nil, malformed(opFetch, err)
	}
	pos += s.pos
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", pos, pos+length-1))
	resp, err := s.client.doPresigned(parent, opFetch, req, s.headers)
	if err != nil {
		return nil, err
	}
	// A store may respond with 200 if the range covers the whole object.
	if resp.StatusCode == http.StatusPartialContent || pos == 0 && resp.ContentLength == length {
		return resp.Body, nil
	}
	drainAndClose(resp.Body)
	return nil, malformed(opFetch, fmt.Errorf("the object store does not support ranges"))
}

// verified wraps a stream so that it is checked against the message's length and checksum.
func (m *Received) verified(body io.ReadCloser) io.ReadCloser {
	v := &verifier{body: body, left: m.Size, sum: m.crc}
	if m.hasCRC {
		v.hash = crc32.New(castagnoli())
	}
	return v
}

// verifier is a reader that fails unless its stream has the expected length and checksum.
type verifier struct {
	body io.ReadCloser
	left int64
	hash interface {
		io.Writer
		Sum32() uint32
	} // nil if no checksum is known
	sum uint32
	err error
}

func (v *verifier) Read(b []byte) (int, error) {
	if v.err != nil {
		return 0, v.err
	}
	n, err := v.body.Read(b)
	v.left -= int64(n)
	if v.hash != nil {
		_, _ = v.hash.Write(b[:n]) // a hash never returns an error
	}
	switch {
	case v.left < 0:
		n, err = 0, &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the body is larger than expected"}
	case err == io.EOF && v.left > 0:
		err = &queue.Error{
			Op: opFetch, Kind: queue.KindUnavailable, Err: io.ErrUnexpectedEOF,
			Message: "the connection broke before the end of the body",
		}
	case v.left == 0 && v.hash != nil && v.hash.Sum32() != v.sum:
		n, err = 0, &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "checksum mismatch of the body"}
	}
	v.err = err
	return n, err
}

func (v *verifier) Close() error { return v.body.Close() }
