package client

import (
	"context"
	"hash/crc32"
	"io"
	"sync"
	"sync/atomic"
)

// bodyStream reads a body in order, and verifies it. A large body is read ahead in ranges, as far as the Client has free
// buffers. A range without a buffer is read straight from its connection, so a stream never waits for another.
type bodyStream struct {
	download *download
	ctx      context.Context
	cancel   context.CancelFunc

	mu sync.Mutex // guards the fields below, because the end of ctx frees the stream from another goroutine
	// The bytes from pos on come from direct, if that is set, and then from the ranges in ahead. Those end at requested.
	pos, requested int64
	direct         *bodyRange
	ahead          []*bufferedRange
	crc            uint32 // of the bytes before pos
	err            error  // the result of every further Read
}

// bufferedRange is a range that a goroutine reads into a buffer.
type bufferedRange struct {
	buffer   []byte
	consumed int
	filled   atomic.Int64
	arrived  chan struct{} // signals that filled has increased
	done     chan struct{} // closed when the goroutine has set err and ended
	err      error
}

// stream opens the body. It sends the first request at once, so that Open reports a body that cannot be read at all.
func (d *download) stream(ctx context.Context) (io.ReadCloser, error) {
	s := &bodyStream{download: d}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.openDirect()
	if err := s.direct.connect(); err != nil {
		s.cancel()
		return nil, err
	}
	context.AfterFunc(s.ctx, func() { _ = s.Close() }) // returns the buffers even if the caller forgets to close
	return s, nil
}

// Read implements io.Reader.
func (s *bodyStream) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil || len(b) == 0 {
		return 0, s.err
	}
	d := s.download
	n := 0
	if s.pos < d.size {
		var err error
		if n, err = s.readNext(b); err != nil {
			return 0, s.end(err)
		}
	}
	s.pos += int64(n)
	s.crc = crc32.Update(s.crc, castagnoli(), b[:n])
	switch {
	case s.pos < d.size:
		return n, nil
	case d.hasCRC && s.crc != d.crc:
		return 0, s.end(checksumMismatch()) // withholds the last bytes, for a caller that counts bytes and never reads on
	case n > 0:
		_ = s.end(io.EOF)
		return n, nil
	default:
		return 0, s.end(io.EOF)
	}
}

// readNext reads at least one byte at pos.
func (s *bodyStream) readNext(b []byte) (int, error) {
	if s.direct == nil && len(s.ahead) == 0 {
		s.openDirect()
	}
	s.readAhead()
	if s.direct != nil {
		n, err := s.direct.Read(b)
		if s.direct.pos == s.direct.end {
			s.direct.close()
			s.direct = nil
		}
		return n, err
	}
	r := s.ahead[0]
	n, err := r.read(b)
	if r.consumed == len(r.buffer) {
		s.dropFirst()
	}
	return n, err
}

// nextRange returns the range after those that are requested.
func (s *bodyStream) nextRange() *bodyRange {
	d, pos := s.download, s.requested
	s.requested = d.size
	if d.size > parallelAbove {
		s.requested = min(pos+rangeBytes, d.size)
	}
	return d.openRange(s.ctx, pos, s.requested)
}

func (s *bodyStream) openDirect() { s.direct = s.nextRange() }

// readAhead starts as many ranges as the limits allow.
func (s *bodyStream) readAhead() {
	d, limit := s.download, maxParallel
	if s.direct != nil {
		limit--
	}
	for s.requested < d.size && len(s.ahead) < limit && d.client.buffers.tryAcquire(&d.transfer) {
		from := s.nextRange()
		r := &bufferedRange{buffer: d.client.buffers.get(from.end - from.pos), arrived: make(chan struct{}, 1), done: make(chan struct{})}
		s.ahead = append(s.ahead, r)
		go r.fill(from)
	}
}

// dropFirst returns the buffer of the first range, which must be finished or canceled.
func (s *bodyStream) dropFirst() {
	r := s.ahead[0]
	<-r.done
	s.download.client.buffers.put(&s.download.transfer, r.buffer)
	s.ahead[0] = nil
	s.ahead = s.ahead[1:]
}

// end frees the stream's connections and buffers, and makes every further Read return err. The caller holds s.mu.
func (s *bodyStream) end(err error) error {
	s.err = err
	s.cancel()
	if s.direct != nil {
		s.direct.close()
		s.direct = nil
	}
	for len(s.ahead) > 0 {
		s.dropFirst()
	}
	return err
}

// Close implements io.Closer. It interrupts a Read in progress.
func (s *bodyStream) Close() error {
	s.cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		_ = s.end(canceled(s.ctx, opFetch))
	}
	return nil
}

func (r *bufferedRange) fill(from *bodyRange) {
	defer close(r.done)
	defer from.close()
	for filled := 0; filled < len(r.buffer) && r.err == nil; {
		var n int
		n, r.err = from.Read(r.buffer[filled:])
		filled += n
		r.filled.Store(int64(filled))
		select {
		case r.arrived <- struct{}{}:
		default:
		}
	}
}

// read waits for bytes that have not been consumed, and copies them to b.
func (r *bufferedRange) read(b []byte) (int, error) {
	for int(r.filled.Load()) == r.consumed {
		select {
		case <-r.arrived:
		case <-r.done:
			if r.err != nil {
				return 0, r.err
			}
		}
	}
	n := copy(b, r.buffer[r.consumed:r.filled.Load()])
	r.consumed += n
	return n, nil
}
