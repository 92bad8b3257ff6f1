package client

import (
	"context"
	"errors"
	"runtime/debug"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// fetchRetry is how long a message stays hidden whose body could not be fetched for the store's sake.
const fetchRetry = time.Second

// handleAll works on a message and on what is tied to it, one after another. Once one was not done the
// rest goes back: it comes again behind that one.
func (r *run) handleAll(d *delivery) {
	back := ""
	for ; d != nil; d = d.next {
		if r.ctx.Err() != nil {
			back = "the consumer is stopping"
		}
		if back != "" {
			r.release(d, ReleaseOptions{HasDelay: true, Uncounted: true, Reason: back})
			r.leave(d, false)
			continue
		}
		if r.skipExpired(d) {
			continue
		}
		ctx, ours := r.leases.start(r.handlers, d)
		if !ours {
			r.options.OnError(&MessageError{ID: d.message.ID, Err: ErrClaimLost})
		}
		if !ours || !r.handle(ctx, d) {
			back = "an earlier message with the same key failed"
		}
		r.leave(d, ours)
	}
}

// handle works on one message, to its outcome; it reports whether the message is done.
func (r *run) handle(ctx context.Context, d *delivery) bool {
	err := d.message.Err
	if err == nil {
		err = r.attend(ctx, d.message)
	}
	if lost := r.leases.stop(d); lost {
		r.report(d, errors.Join(ErrClaimLost, err))
		return false
	}
	if err == nil {
		r.acknowledge(d)
		return true
	}
	if stop := (*StopError)(nil); errors.As(err, &stop) {
		r.fail(stop.Err)
		r.release(d, ReleaseOptions{HasDelay: true, Uncounted: true, Reason: stop.Error()})
		return false
	}
	o := releaseOf(err)
	if notFetched(err) {
		// The store's fault, not the message's: it must not end as a dead letter for it.
		o.Uncounted = true
		if !o.HasDelay {
			o.Delay, o.HasDelay = fetchRetry, true
		}
	}
	o.Uncounted = o.Uncounted || r.handlers.Err() != nil // the drain cut it off
	if !o.Uncounted {
		r.tried(d)
	}
	r.report(d, err)
	r.release(d, o)
	return false
}

func (r *run) release(d *delivery, o ReleaseOptions) { r.done <- settling{d: d, release: o} }

// report tells that a message was not done.
func (r *run) report(d *delivery, err error) {
	r.options.OnError(&MessageError{ID: d.message.ID, Err: err})
	r.options.OnResult(d.message, err)
}

// notFetched reports whether a body could not be fetched though there may be nothing wrong with it.
func notFetched(err error) bool {
	var e *queue.Error
	return errors.As(err, &e) && e.Op == opFetch && (retryable(err, true) || staleURL(err))
}

// attend fetches a small body, and runs the handler. A panic is an error.
func (r *run) attend(ctx context.Context, m *Received) (err error) {
	if m.ByReference() && m.Size >= 0 && m.Size <= r.options.FetchBelow {
		body, err := m.Bytes(ctx)
		if err != nil {
			return err
		}
		if m.Body = body; body == nil {
			m.Body = []byte{} // nil would mean that it is still to be fetched
		}
	}
	defer func() {
		if v := recover(); v != nil {
			err = &PanicError{Value: v, Stack: debug.Stack()}
		}
	}()
	return r.handler(ctx, m)
}
