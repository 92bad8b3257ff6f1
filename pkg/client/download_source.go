package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxRunBytes limits the bodies of one delivery that are fetched in a single request. They stay in memory as long as
// any of their messages does.
const maxRunBytes = 8 << 20

// bodySource is a presigned URL of an object, or of a part of one, that holds the bodies of messages delivered by reference.
type bodySource struct {
	client  *Client
	url     string
	headers map[string]string
	expires time.Time // by the client's clock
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
	ref := f.Reference
	s := &bodySource{
		client: c, url: ref.URL, headers: ref.Headers.Map(), expires: c.urlExpiry(wire.Time(ref.Expires)), pos: ref.Pos, size: ref.Len,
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
		client: c, url: ref.URL, headers: ref.Headers, expires: c.urlExpiry(ref.ExpiresAt), pos: ref.Offset, size: ref.Length,
		isBatch: ref.Format == wire.FormatBatch, lock: make(chan struct{}, 1),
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

func (s *bodySource) expired() bool { return !s.client.clock().Before(s.expires) }

// locateRecord returns the location of a body in the source's batch. A large uncompressed body stays in the object. Any
// other is fetched and verified, because it shares a block of at most batch.MaxBlockBytes with other bodies.
func (s *bodySource) locateRecord(ctx context.Context, t *transfer, record int) (*location, error) {
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
	case <-ctx.Done():
		return nil, canceled(ctx, opFetch)
	}
	if err := s.loadIndex(ctx, t); err != nil {
		return nil, err
	}
	entry, ok := s.index.Entry(record)
	if !ok {
		return nil, &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the batch does not have this record"}
	}
	if pos, length := s.index.Span(record, 1); length == entry.BodyLen && length > batch.MaxBlockBytes {
		// The span is longer than any compressed block and equals the body's length, so the body is uncompressed.
		return &location{source: s, pos: pos, size: length, crc: entry.BodyCRC, hasCRC: true}, s.checkRange(pos, length)
	}
	bodies, pos, err := s.bodies(ctx, t, record)
	if err != nil {
		return nil, err
	}
	r, err := s.index.OpenRun(bodies, pos, record, 1)
	var rec batch.Record
	if err == nil && !r.Next(&rec) {
		err = r.Err()
	}
	if err != nil {
		s.run = nil // the next attempt fetches the bodies again
		return nil, err
	}
	return &location{data: rec.Body, size: int64(len(rec.Body)), crc: entry.BodyCRC, hasCRC: true}, nil
}

// loadIndex sets s.index, and fetches it if the response did not include it. The caller holds s.lock.
func (s *bodySource) loadIndex(ctx context.Context, t *transfer) (err error) {
	if s.index != nil {
		return nil
	}
	prefix := s.prefix
	if prefix == nil {
		head, err := s.read(ctx, t, 0, batch.HeaderSize)
		if err != nil {
			return err
		}
		h, err := batch.ParseHeader(head)
		if err != nil {
			return err
		}
		if prefix, err = s.read(ctx, t, 0, int64(h.PrefixLen())); err != nil {
			return err
		}
	}
	s.index, err = batch.OpenIndex(prefix)
	return err
}

// bodies returns bytes that include the record's body, and their position in the batch. If the bodies of the whole
// delivery fit in maxRunBytes, it fetches them all once and caches them. The caller holds s.lock.
func (s *bodySource) bodies(ctx context.Context, t *transfer, record int) ([]byte, int64, error) {
	if s.run != nil {
		return s.run, s.runPos, nil
	}
	if s.first+s.count <= s.index.Count() {
		if pos, length := s.index.Span(s.first, s.count); length <= maxRunBytes {
			b, err := s.read(ctx, t, pos, length)
			if err == nil {
				s.run, s.runPos = b, pos
			}
			return b, pos, err
		}
	}
	pos, length := s.index.Span(record, 1)
	b, err := s.read(ctx, t, pos, length)
	return b, pos, err
}

func (s *bodySource) checkRange(pos, length int64) error {
	if pos < 0 || length < 0 || pos+length > s.size {
		return &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the batch is larger than its object"}
	}
	return nil
}

// read returns length bytes at pos of the source.
func (s *bodySource) read(ctx context.Context, t *transfer, pos, length int64) ([]byte, error) {
	if err := s.checkRange(pos, length); err != nil {
		return nil, err
	}
	r := s.openRange(ctx, t.newRetrier(), pos, length)
	defer r.close()
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	return b, nil
}

// objectRange reads the bytes [pos, end) of an object through one URL. After a transient error it resumes at the byte where
// it broke. Other errors, such as that of an expired URL, are the caller's to handle.
type objectRange struct {
	source   *bodySource
	ctx      context.Context
	retrier  *retrier
	pos, end int64
	// request and body belong to the response that is being read. They are nil between two attempts.
	request *presignedRequest
	body    io.ReadCloser
	// broken is an error that came together with bytes, for the next Read.
	broken error
}

// openRange returns a reader of length bytes at pos of the source. It does not send a request yet.
func (s *bodySource) openRange(ctx context.Context, retrier *retrier, pos, length int64) *objectRange {
	return &objectRange{source: s, ctx: ctx, retrier: retrier, pos: s.pos + pos, end: s.pos + pos + length}
}

// Read implements io.Reader. It returns either bytes or an error.
func (r *objectRange) Read(b []byte) (n int, err error) {
	if r.pos == r.end {
		return 0, io.EOF
	}
	b = b[:min(int64(len(b)), r.end-r.pos)]
	for {
		if err := r.connect(); err != nil {
			return 0, err
		}
		// The stall timer runs only during a read, so the application may pause for any time.
		r.request.expectProgress()
		for n == 0 && r.broken == nil {
			n, r.broken = r.body.Read(b)
		}
		r.request.pause()
		if n > 0 {
			r.pos += int64(n)
			r.retrier.advances.Add(1)
			return n, nil
		}
		err := r.request.bodyError(r.broken)
		r.close()
		if !retryable(err, true) {
			return 0, err
		}
		if err := r.retrier.backOff(r.ctx, opFetch, err); err != nil {
			return 0, err
		}
	}
}

// connect requests the rest of the range, unless a response is being read.
func (r *objectRange) connect() error {
	if r.body != nil {
		return nil
	}
	return r.retrier.run(r.ctx, opFetch, func() error {
		request := r.source.client.newPresignedRequest(r.ctx, opFetch)
		header := http.Header{
			"Range": {fmt.Sprintf("bytes=%d-%d", r.pos, r.end-1)},
			// With this header, net/http also leaves an object that was stored with a Content-Encoding as it is.
			"Accept-Encoding": {"identity"},
		}
		resp, err := request.send(http.MethodGet, r.source.url, header, r.source.headers, http.NoBody, 0) //nolint:bodyclose // close closes it
		request.pause()
		if err != nil {
			request.close()
			if api, ok := errors.AsType[*APIError](err); ok && api.Status == http.StatusRequestedRangeNotSatisfiable {
				return objectTooShort()
			}
			return err
		}
		r.request, r.body = request, resp.Body
		if err := r.validate(resp); err != nil {
			r.close()
			return err
		}
		return nil
	})
}

// validate checks that a response holds exactly the requested bytes.
func (r *objectRange) validate(resp *http.Response) error {
	if resp.StatusCode != http.StatusPartialContent {
		if resp.StatusCode == http.StatusOK && r.pos == 0 && resp.ContentLength == r.end { // the range is the whole object
			return nil
		}
		return malformed(opFetch, errors.New("the object store does not support ranges"))
	}
	span, total, _ := strings.Cut(resp.Header.Get("Content-Range"), "/")
	var first, last int64
	if _, err := fmt.Sscanf(span, "bytes %d-%d", &first, &last); err == nil && first == r.pos {
		switch {
		case last+1 == r.end:
			return nil
		case last+1 < r.end && total == fmt.Sprint(last+1):
			return objectTooShort()
		}
	}
	return malformed(opFetch, errors.New("the object store responded with another range than the requested one"))
}

func (r *objectRange) close() {
	if r.body != nil {
		_ = r.body.Close()
		r.request.close()
		r.request, r.body, r.broken = nil, nil, nil
	}
}

func objectTooShort() error {
	return &queue.Error{Op: opFetch, Kind: queue.KindCorrupt, Message: "the stored object is shorter than the body"}
}
