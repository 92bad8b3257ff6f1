package client

// This file decides which failures a stop excuses, for consumers and webhooks.

import (
	"context"
	"sync/atomic"
	"time"
)

// stopGrace is how long a failure waits for a stop. A supervisor may signal all processes at once, and a handler can then see its child
// die before the worker has seen its own signal.
const stopGrace = 100 * time.Millisecond

// stopSignal tells whether and when a worker has begun to stop. A nil signal belongs to a worker that never stops.
type stopSignal struct {
	ctx context.Context //nolint:containedctx // its end is the signal
	at  atomic.Pointer[time.Time]
}

// newStopSignal returns the signal of a stop that begins when ctx ends.
func newStopSignal(ctx context.Context) *stopSignal {
	s := &stopSignal{ctx: ctx}
	context.AfterFunc(ctx, func() { s.beganAt() })
	return s
}

// beganAt returns nil until the stop has begun.
func (s *stopSignal) beganAt() *time.Time {
	if s == nil || s.ctx.Err() == nil {
		return nil
	}
	s.at.CompareAndSwap(nil, new(time.Now()))
	return s.at.Load()
}

// Stopping returns a channel that is closed when the message's worker has begun to stop: the context of Consumer.Run has ended, Run is
// about to fail, or WebhookHandler.Shutdown was called. The handler's context goes on, so the handler may finish. It may also save its
// progress and return an error, which costs no attempt from then on. For any other message, the channel is nil.
func (m *Received) Stopping() <-chan struct{} {
	if m.result == nil || m.result.stop == nil {
		return nil
	}
	return m.result.stop.ctx.Done()
}

// noteFailure records when the attempt has failed, unless that is known.
func (h *resultHolder) noteFailure() { h.failedAt.CompareAndSwap(nil, new(time.Now())) }

// excusedByStop reports whether a stop keeps the attempt's failure from counting. Once stopGrace has passed since noteFailure, the
// result no longer changes. h may be nil.
func (h *resultHolder) excusedByStop() bool {
	if h == nil {
		return false
	}
	began, timedOut, failed := h.stop.beganAt(), h.deadline.exceededAt(), h.failedAt.Load()
	switch {
	case began == nil:
		return false
	case timedOut != nil:
		return began.Before(*timedOut)
	}
	return failed == nil || began.Before(failed.Add(stopGrace))
}

// timedOutBeforeStop reports whether the handler has exceeded HandlerTimeout, and that counts.
func (h *resultHolder) timedOutBeforeStop() bool {
	return h.deadline.exceededAt() != nil && !h.excusedByStop()
}

// dependsOnStop reports whether a stop could still change what becomes of a message whose handler has just returned err.
func (m *Received) dependsOnStop(err error) bool {
	return m.result.stop != nil && m.result.deadline.exceededAt() == nil && isOwnFailure(err) && !hasType[*DeadLetterError](err)
}

// awaitStopGrace waits until the result of excusedByStop is final. It must follow noteFailure.
func (h *resultHolder) awaitStopGrace() {
	if left := time.Until(h.failedAt.Load().Add(stopGrace)); left > 0 {
		sleepUntilDone(h.stop.ctx, left)
	}
}

// pendingFailure is a failed message that has left its slot, and waits for stopGrace.
type pendingFailure struct {
	d   *delivery
	err error
	// followers is the chain of later messages with its key. They are no longer held, and are released after it.
	followers *delivery
}

// deferFailure frees the slot of a failed message, and leaves its release to failureLoop.
func (r *consumerRun) deferFailure(s *slot, d *delivery, err error) {
	r.mu.Lock()
	followers := s.takeFollowers()
	for follower := followers; follower != nil; follower = follower.next {
		r.dropHeld(follower, false)
	}
	r.mu.Unlock()
	sendOrAbandon(r, r.failures, pendingFailure{d: d, err: err, followers: followers})
}

// failureLoop releases failed messages after stopGrace, until r.failures is closed and empty.
func (r *consumerRun) failureLoop() {
	for f := range r.failures {
		f.d.result.awaitStopGrace()
		r.release(f.d, r.recordFailure(f.d, f.err))
		for d := f.followers; d != nil; d = d.next {
			r.release(d, releaseWithoutFailure(d, reasonKeyFailed))
		}
	}
}
