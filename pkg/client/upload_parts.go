package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxPreparedParts limits the parts of one upload that have a checksum and are not stored yet. Those that wait for their
	// turn are signed together.
	maxPreparedParts = 2 * maxParallel
	// maxPartBytes protects against a response that would make the client allocate a huge buffer.
	maxPartBytes = 1 << 30
	// abortTimeout limits the request that frees the parts of a failed upload. The server also frees them by itself, later.
	abortTimeout = 3 * time.Second
)

// uploadGoneError marks the error of a multipart upload that the store no longer has.
type uploadGoneError struct{ error }

// Unwrap returns the marked error.
func (e uploadGoneError) Unwrap() error { return e.error }

// multipart is an upload in parts that the server has started.
type multipart struct {
	*upload
	object      string
	partSize    int64
	md5Required bool

	// signing is held while URLs are requested, and guards the target and expires of every part. It is a channel so that a
	// waiter can stop when its context ends.
	signing chan struct{}

	mu       sync.Mutex // guards prepared
	prepared []*uploadPart
}

// uploadPart is a part that has its checksum.
type uploadPart struct {
	*piece
	number  int
	target  *wire.Upload // nil until the part is signed
	expires time.Time    // of target, by the client's clock
}

// sendParts uploads the body in parallel parts.
func (u *upload) sendParts(ctx context.Context) (Object, error) {
	m, err := u.startMultipart(ctx)
	if err != nil {
		return Object{}, err
	}
	crc, err := m.sendAll(ctx)
	if err == nil {
		complete := &wire.UploadsRequest{Complete: &wire.MultipartComplete{Object: m.object, Checksum: formatCRC(crc)}}
		_, err = u.callWithRetries(ctx, complete)
	}
	if err == nil {
		return Object{Name: m.object, Size: u.source.size, CRC32C: crc, HasCRC: true}, nil
	}
	abortCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_, _ = u.call(abortCtx, &wire.UploadsRequest{Abort: &wire.MultipartAbort{Object: m.object}}, 0) // best effort
	if isNotFound(err) && !errors.Is(err, ErrTopicNotFound) && !hasType[sourceError](err) {
		err = uploadGoneError{err}
	}
	return Object{}, err
}

func (u *upload) startMultipart(ctx context.Context) (*multipart, error) {
	size := u.source.size
	response, err := u.callWithRetries(ctx, &wire.UploadsRequest{Start: &wire.MultipartStart{Size: size, ContentType: u.contentType}})
	if err != nil {
		return nil, err
	}
	plan := response.Multipart
	if plan == nil || plan.PartSize < 1 || plan.PartSize > maxPartBytes || int64(plan.Parts) != (size+plan.PartSize-1)/plan.PartSize {
		return nil, malformed(opUpload, fmt.Errorf("no valid parts for %d bytes", size))
	}
	u.client.md5Required.Store(response.MD5Required)
	return &multipart{upload: u, object: plan.Object, partSize: plan.PartSize, md5Required: response.MD5Required, signing: make(chan struct{}, 1)}, nil
}

func (u *upload) callWithRetries(ctx context.Context, in *wire.UploadsRequest) (response *wire.UploadsAnswer, err error) {
	err = u.newRetrier().run(ctx, opUpload, func() (err error) {
		response, err = u.call(ctx, in, 0)
		return err
	})
	return response, err
}

// sendAll reads the parts in order and sends them concurrently. It returns the checksum of the whole body, which it derives
// from those that the store has verified.
func (m *multipart) sendAll(ctx context.Context) (crc uint32, err error) {
	parts, ctx := errgroup.WithContext(ctx)
	parts.SetLimit(maxPreparedParts)
	for number, pos := 1, int64(0); pos < m.source.size; number, pos = number+1, pos+m.partSize {
		part, free, err := m.prepare(ctx, number, pos)
		if err != nil {
			parts.Go(func() error { return err }) // stops the parts, unless one of them has failed first
			break
		}
		crc = combineCRC(crc, part.crc, part.size)
		parts.Go(func() error {
			defer free()
			return m.sendPart(ctx, part)
		})
	}
	return crc, parts.Wait()
}

// prepare computes the checksum of a part, for which it reads the part of a stream into a buffer. The caller calls free when
// the part is no longer needed.
func (m *multipart) prepare(ctx context.Context, number int, pos int64) (_ *uploadPart, free func(), err error) {
	buffers, owner := m.client.buffers, &m.transfer
	buffered := m.source.at == nil
	if buffered && !buffers.acquire(ctx, owner, number) {
		return nil, nil, canceled(ctx, opUpload)
	}
	p, err := m.source.piece(ctx, pos, min(m.partSize, m.source.size-pos), buffers.get)
	if err == nil {
		err = p.digest(ctx, m.md5Required)
	}
	if err != nil {
		if buffered {
			buffers.release(owner) // the buffer is not recycled, because a Read that blocks may still have it
		}
		return nil, nil, err
	}
	part := &uploadPart{piece: p, number: number}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.prepared = append(m.prepared, part)
	return part, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.prepared = slices.DeleteFunc(m.prepared, func(other *uploadPart) bool { return other == part })
		if buffered {
			buffers.put(owner, p.buffer)
		}
	}, nil
}

// sendPart stores one part. Each attempt waits for its turn among the parts of all uploads of the Client.
func (m *multipart) sendPart(ctx context.Context, part *uploadPart) error {
	limiter, retrier := m.client.parts, m.newRetrier()
	var rejected *wire.Upload // the URL that the store has refused
	return retrier.run(ctx, opUpload, func() error {
		queued := time.Now()
		if !limiter.acquire(ctx, &m.transfer, part.number) {
			return canceled(ctx, opUpload)
		}
		defer limiter.release(&m.transfer)
		retrier.since = retrier.since.Add(time.Since(queued)) // waiting for other parts is no failure
		target, err := m.sign(ctx, part, rejected)
		if err != nil {
			return err
		}
		err = m.put(ctx, retrier, part.piece, target, "")
		switch {
		case err == nil:
			limiter.partStored()
			m.advances.Add(1)
			m.progress.advance(part.piece, part.size)
		case hasType[sourceError](err):
		case staleURL(err):
			rejected = target
		case queue.Retryable(err):
			limiter.partFailed()
		}
		return err
	})
}

// sign returns a URL for the part that has not expired, and is not rejected. If that takes a request, it also signs the other
// prepared parts that need a URL.
func (m *multipart) sign(ctx context.Context, part *uploadPart, rejected *wire.Upload) (*wire.Upload, error) {
	select {
	case m.signing <- struct{}{}:
		defer func() { <-m.signing }()
	case <-ctx.Done():
		return nil, canceled(ctx, opUpload)
	}
	now := m.client.clock()
	// The URLs of one response expire together, also if the credentials that signed them do.
	var rejectedExpiry time.Time
	if rejected != nil && part.target == rejected {
		rejectedExpiry = part.expires
	}
	usable := func(p *uploadPart) bool {
		return p.target != nil && now.Before(p.expires) && !p.expires.Equal(rejectedExpiry)
	}
	if usable(part) {
		return part.target, nil
	}
	m.mu.Lock()
	unsigned := slices.DeleteFunc(slices.Clone(m.prepared), usable)
	m.mu.Unlock()
	request := &wire.MultipartSign{Object: m.object}
	for _, p := range unsigned {
		request.Parts = append(request.Parts, wire.PartIn{Number: p.number, Checksum: formatCRC(p.crc), MD5: p.md5})
	}
	response, err := m.call(ctx, &wire.UploadsRequest{Sign: request}, len(unsigned))
	if err != nil {
		return nil, err
	}
	for i, p := range unsigned {
		p.target, p.expires = &response.Uploads[i], m.client.urlExpiry(response.Uploads[i].ExpiresAt)
	}
	return part.target, nil
}
