package client

import (
	"bytes"
	"context"
	"crypto/md5" // #nosec G501 -- some stores verify no other checksum
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"io"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// putReadBytes limits one read of a request's body. Reads are all that shows the progress of a PUT, so they must be frequent
	// on a slow link too.
	putReadBytes = 64 << 10
	// maxDrainStalls limits, in stall timeouts, the extra time for the socket's buffers to drain after a PUT's last byte.
	maxDrainStalls = 4
	// maxDoublings keeps the wait for a response from overflowing.
	maxDoublings = 10
)

// errSourceChanged is the cause of an upload's failure if a piece has other bytes than when its checksum was computed.
var errSourceChanged = errors.New("its bytes changed during the upload")

// sourceError marks an error after which the body cannot be read again, however transient its cause looks.
type sourceError struct{ error }

// Unwrap returns the marked error.
func (e sourceError) Unwrap() error { return e.error }

func readError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("it is shorter than its size: %w", err)
	}
	return sourceError{fmt.Errorf("read the body to upload: %w", err)}
}

// checkNotExhausted refuses an empty body from a reader that has content, all of it before its position. Such a size comes from a
// file that was written or read, and not rewound. With any other size, the read fails.
func checkNotExhausted(r io.Reader, size int64) error {
	seeker, ok := r.(io.Seeker)
	if !ok || size != 0 {
		return nil
	}
	position, err := seeker.Seek(0, io.SeekCurrent)
	if err != nil || position == 0 {
		return nil //nolint:nilerr // a pipe has no position
	}
	end, err := seeker.Seek(0, io.SeekEnd)
	if _, err := seeker.Seek(position, io.SeekStart); err != nil {
		return readError(err)
	}
	if err == nil && end > 0 && position >= end {
		return queue.Invalid("body", nil, "has %d bytes, but is positioned at its end; seek to its start", end)
	}
	return nil
}

// uploadSource is the reader that supplies the body of an upload.
type uploadSource struct {
	reader io.Reader
	size   int64
	// seeker is nil if the reader cannot seek. Otherwise the body begins at start, and at is set if it can be read by position.
	seeker io.Seeker
	start  int64
	at     io.ReaderAt
	// consumed is set once the reader has left the start of the body.
	consumed bool
}

func newUploadSource(r io.Reader, size int64) *uploadSource {
	s := &uploadSource{reader: r, size: size}
	if seeker, ok := r.(io.Seeker); ok {
		if start, err := seeker.Seek(0, io.SeekCurrent); err == nil { // a pipe has the method too
			s.seeker, s.start = seeker, start
			s.at, _ = r.(io.ReaderAt)
		}
	}
	return s
}

// rewind returns to the start of the body, and reports whether it could.
func (s *uploadSource) rewind() bool {
	if s.consumed && s.seeker != nil {
		_, err := s.seeker.Seek(s.start, io.SeekStart)
		s.consumed = err != nil
	}
	return !s.consumed
}

// skipBody leaves a reader that was read by position after the body, where any other reader is.
func (s *uploadSource) skipBody() {
	if s.at != nil {
		_, _ = s.seeker.Seek(s.start+s.size, io.SeekStart) // the object is stored, whatever the result
	}
}

// piece returns size bytes at pos of the body. Unless the source is read by position, pieces must be taken in order, and are read
// into a buffer from allocate.
func (s *uploadSource) piece(ctx context.Context, pos, size int64, allocate func(size int64) []byte) (*piece, error) {
	if s.at != nil {
		return &piece{size: size, open: func() (io.Reader, error) { return io.NewSectionReader(s.at, s.start+pos, size), nil }}, nil
	}
	s.consumed = true
	buffer := allocate(size)
	// Nothing can interrupt a Read that blocks, so it gets a goroutine that the upload can leave behind.
	done := make(chan error, 1)
	go func() {
		_, err := io.ReadFull(contextReader{ctx, s.reader}, buffer)
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		if s.seeker != nil { // it is about to be rewound, and does not wait for a writer as a pipe does
			<-done //nolint:errcheck // the cancellation is the error
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, canceled(ctx, opUpload)
	case err != nil:
		return nil, readError(err)
	}
	return &piece{size: size, buffer: buffer, open: func() (io.Reader, error) { return bytes.NewReader(buffer), nil }}, nil
}

// contextReader stops reading when its context has ended.
type contextReader struct {
	ctx    context.Context
	reader io.Reader
}

func (r contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.reader.Read(b)
}

// piece is what one PUT sends: a whole body or a part.
type piece struct {
	size   int64
	open   func() (io.Reader, error)
	buffer []byte // holds the piece of a stream

	crc    uint32
	hasCRC bool
	md5    string // in base64; empty unless the store needs it

	// furthest is the most bytes that an attempt has sent.
	furthest int64
	// responseTimeouts counts the attempts that sent every byte and got no response in time.
	responseTimeouts int
}

// digest computes the checksums that the piece lacks.
func (p *piece) digest(ctx context.Context, withMD5 bool) error {
	if p.hasCRC && (!withMD5 || p.md5 != "") {
		return nil
	}
	content, err := p.open()
	if err != nil {
		return readError(err)
	}
	var crc crcWriter
	var sums io.Writer = &crc
	var digest hash.Hash
	if withMD5 {
		digest = md5.New() // #nosec G401 -- it detects damage, not attacks
		sums = io.MultiWriter(sums, digest)
	}
	n, err := io.CopyBuffer(sums, io.LimitReader(contextReader{ctx, content}, p.size), make([]byte, min(p.size+1, putReadBytes)))
	switch {
	case ctx.Err() != nil:
		return canceled(ctx, opUpload)
	case err != nil:
		return readError(err)
	case n < p.size:
		return readError(io.ErrUnexpectedEOF)
	}
	p.crc, p.hasCRC = uint32(crc), true
	if withMD5 {
		p.md5 = base64.StdEncoding.EncodeToString(digest.Sum(nil))
	}
	return nil
}

// putBody is the body of one attempt to send a piece. It drives the stall timer and the progress callback.
type putBody struct {
	request  *presignedRequest
	piece    *piece
	content  io.Reader
	progress *uploadProgress

	// mu guards the fields below and the use of piece and content, because a transport may read on after it has returned.
	mu       sync.Mutex
	began    time.Time // when sending began, moved forward by the time that content took
	sent     int64
	crc      crcWriter
	err      error // of content
	detached bool
}

// Read implements io.Reader.
func (b *putBody) Read(buffer []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p := b.piece
	switch {
	case b.detached || b.err != nil:
		return 0, io.ErrClosedPipe
	case b.sent == p.size:
		return 0, io.EOF
	}
	b.request.pause()
	paused := time.Now()
	if b.began.IsZero() {
		b.began = paused
	}
	n, err := b.content.Read(buffer[:min(int64(len(buffer)), putReadBytes, p.size-b.sent)])
	_, _ = b.crc.Write(buffer[:n])
	last := b.sent+int64(n) == p.size
	switch {
	case last && uint32(b.crc) != p.crc:
		// The last bytes are withheld, so that even a store that ignores checksums cannot keep the piece.
		b.err = readError(errSourceChanged)
	case !last && err != nil:
		b.err = readError(err)
	}
	if b.err != nil {
		b.request.cancel(b.err)
		return 0, io.ErrClosedPipe
	}
	b.sent += int64(n)
	b.progress.advance(p, b.sent)
	b.began = b.began.Add(time.Since(paused))
	if !last {
		b.request.expectProgress()
		return n, nil
	}
	// Buffers on the way may still hold many bytes, whose progress cannot be seen.
	stall := b.request.client.retry.StallTimeout
	wait := stall + min(time.Since(b.began), maxDrainStalls*stall)
	b.request.timer.Reset(max(wait<<min(p.responseTimeouts, maxDoublings), stall))
	return n, nil
}

// detach ends the use of the piece, and returns the error of reading it, if there was one.
func (b *putBody) detach() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.detached = true
	return b.err
}

// uploadProgress calls UploadOptions.Progress.
type uploadProgress struct {
	client *Client
	report func(done, total int64) // may be nil
	total  int64

	mu       sync.Mutex // guards the fields below, and orders the calls of report
	sent     int64      // the sum of the furthest positions of the pieces
	reported int64
}

// advance records that an attempt has sent this many bytes of p.
func (g *uploadProgress) advance(p *piece, sent int64) {
	if sent <= p.furthest {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sent += sent - p.furthest
	p.furthest = sent
	if g.sent > g.reported && g.sent < g.total {
		g.call(g.sent)
	}
}

// restart forgets the pieces, because the upload starts again. Nothing is reported until it has caught up.
func (g *uploadProgress) restart() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sent = 0
}

func (g *uploadProgress) finish() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.call(g.total)
}

func (g *uploadProgress) call(done int64) {
	g.reported = done
	if g.report != nil {
		defer g.client.recoverHook("Progress", nil)
		g.report(done, g.total)
	}
}
