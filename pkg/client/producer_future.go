package client

import (
	"container/list"
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
)

// Future is the pending result of a message that a Producer has accepted. It is safe for concurrent use.
type Future struct {
	record batch.Record
	// deliverAt is Message.DeliverAt, which a record cannot hold.
	deliverAt time.Time
	// isCopy is Message.Copy.
	isCopy bool
	// upload is set if the body is uploaded on its own, and ticket if the message was held for an upload.
	upload *bodyUpload
	ticket *list.Element
	// cost is the number of bytes that the message counts against MaxInFlightBytes.
	cost int64
	done func(Result) // may be nil
	// wakeup is set only for SendSync, which receives from it once and then reuses the Future for another message.
	wakeup chan struct{}

	mu sync.Mutex // guards the fields below
	// ready is set once, and result does not change afterwards.
	ready  bool
	result Result
	// waiting is created lazily, because most futures are resolved before anyone waits, or are never waited for.
	waiting chan struct{}
}

// size estimates how many bytes the message adds to a batch.
func (f *Future) size() int64 {
	const entry = 16 // size of an index entry without key and headers
	return int64(len(f.record.Body) + len(f.record.Key) + len(f.record.Headers) + entry)
}

// timed reports whether the message has a DeliverAt, and so travels as JSON.
func (f *Future) timed() bool { return !f.deliverAt.IsZero() }

// jsonSize returns an upper bound of the bytes that the message needs in a JSON request.
func (f *Future) jsonSize() int64 {
	const (
		fields  = 256 // the message's field names and times
		escaped = 6   // the longest JSON escape of one byte
	)
	r := &f.record
	return int64((len(r.Body)+len(r.Key))*4/3 + escaped*(len(r.Headers)+len(r.DedupID)) + fields)
}

// Done returns a channel that is closed when the result is available.
func (f *Future) Done() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.waiting == nil {
		f.waiting = make(chan struct{})
		if f.ready {
			close(f.waiting)
		}
	}
	return f.waiting
}

// Wait blocks until the result is available and returns it. A nil error means that the message is stored durably.
// Otherwise the error is Result.Err, or is of KindCanceled if ctx ended first, in which case the message is still being
// sent.
func (f *Future) Wait(ctx context.Context) (Result, error) {
	if r, ok := f.Result(); ok {
		return r, r.Err
	}
	select {
	case <-f.Done():
		r, _ := f.Result()
		return r, r.Err
	case <-ctx.Done():
		return Result{}, canceled(ctx, opProduce)
	}
}

// Result returns the result without blocking. ok is false if it is not available yet.
func (f *Future) Result() (r Result, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.result, f.ready
}

// resolve sets the result and drops the references to the caller's memory. The lane must not use f afterwards.
func (f *Future) resolve(r Result) {
	if f.done != nil {
		f.done(r) // first, so that the message's span has ended when a waiter wakes up
	}
	f.upload, f.ticket = nil, nil
	if f.wakeup != nil {
		f.record, f.result, f.done = batch.Record{}, r, nil
		f.wakeup <- struct{}{}
		return
	}
	f.mu.Lock()
	f.record = batch.Record{}
	f.result, f.ready = r, true
	if f.waiting != nil {
		close(f.waiting)
	}
	f.mu.Unlock()
}
