package trigger

import (
	"bytes"
	"context"
	"errors"
	"hash"
	"io"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Body streams the body of a message to a target in this process. Read returns io.EOF only after the whole body has been
// verified.
type Body struct {
	m *Message
	// open returns the rest of the body from a position.
	open   func(from int64) (io.ReadCloser, error)
	stream io.ReadCloser
	// openedAt is the value of read when stream was opened.
	read, openedAt int64
	crc            hash.Hash32
	err            error
}

// OpenBody returns the body of the batch's first message, whatever its size. The caller must close it.
func (b *Batch) OpenBody(ctx context.Context) *Body {
	m := &b.Messages[0]
	if m.Reference == nil {
		return &Body{m: m, stream: io.NopCloser(bytes.NewReader(m.Body))}
	}
	open := func(from int64) (io.ReadCloser, error) { return b.forwarder.service.openBody(ctx, m, from) }
	return &Body{m: m, open: open, crc: blob.NewCRC32C()}
}

// Read implements io.Reader. It replaces a stream that breaks after some progress, because a store may close a connection
// while a slow command is not reading.
func (b *Body) Read(p []byte) (n int, _ error) {
	if b.m.Reference == nil { // the claim has verified it
		return b.stream.Read(p)
	}
	for n == 0 && len(p) > 0 && b.err == nil {
		n, b.err = b.readStream(p)
	}
	return n, b.err
}

func (b *Body) readStream(p []byte) (n int, err error) {
	if b.stream == nil {
		b.openedAt = b.read
		if b.stream, err = b.open(b.read); err != nil {
			b.stream = nil
			return 0, err
		}
	}
	n, err = b.stream.Read(p)
	_, _ = b.crc.Write(p[:n])
	b.read += int64(n)
	switch complete := b.read >= b.m.BodyLen; {
	case complete && (b.read > b.m.BodyLen || b.m.HasCRC && b.crc.Sum32() != b.m.BodyCRC):
		return 0, damagedBody()
	case complete:
		return n, io.EOF
	case err == nil:
		return n, nil
	case b.read > b.openedAt:
		b.Close()
		return n, nil
	case err == io.EOF: //nolint:errorlint // an error that wraps io.EOF is a broken connection
		return 0, damagedBody()
	}
	return 0, err
}

func damagedBody() error {
	return &queue.Error{Op: "read body", Kind: queue.KindCorrupt, Message: "it differs from its size or checksum"}
}

// Failure returns the result of a call during which the body could not be read. Its Err is nil if no read has failed. An
// outage of the store is not the message's fault, so that delivery does not count.
func (b *Body) Failure() Result {
	if b.err == nil || b.err == io.EOF { //nolint:errorlint // an error that wraps io.EOF is a broken connection
		return Result{}
	}
	return Result{Err: errors.New("cannot read the body: " + withoutTopicNames(b.err)), Throttled: !logview.IsUnreadable(b.err)}
}

// Close releases the stream.
func (b *Body) Close() {
	if b.stream != nil {
		_ = b.stream.Close()
		b.stream = nil
	}
}

// openBody streams the body of a message from a position, without verifying it.
func (s *Service) openBody(ctx context.Context, m *Message, from int64) (io.ReadCloser, error) {
	if m.Reference == nil {
		return io.NopCloser(bytes.NewReader(m.Body[from:])), nil
	}
	ref := m.loc.Ref
	if ref.Kind == record.RefPayload {
		body, _, err := s.Produce.Blob.Open(ctx, ref.Object, blob.Span{Pos: from, Len: m.BodyLen - from})
		return body, err
	}
	body, err := s.Produce.Log.OpenBody(ctx, ref, m.Record)
	if err != nil {
		return nil, err
	}
	if _, err := io.CopyN(io.Discard, body, from); err != nil {
		return nil, errors.Join(err, body.Close())
	}
	return body, nil
}
