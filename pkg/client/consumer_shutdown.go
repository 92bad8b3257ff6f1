package client

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	// settleGrace is how long a shutdown waits for requests after the last handler has returned. If a long poll has used up
	// that time, the last acks and releases still get minSettleGrace.
	settleGrace    = 10 * time.Second
	minSettleGrace = 3 * time.Second
	// pollGrace is how long a shutdown waits for the response to a long poll after the poll's wait has passed.
	pollGrace = 5 * time.Second
	// cancelGrace is how long a shutdown waits for handlers after DrainTimeout has canceled them.
	cancelGrace = 5 * time.Second

	// A request to end a poll can overtake the poll or reach another process, so it is repeated with a doubling delay.
	endPollAttempts = 5
	endPollDelay    = 50 * time.Millisecond
)

// ErrHandlerAbandoned is the result of a message whose handler was still running 5 s after ConsumerOptions.DrainTimeout.
// Run does not wait for that handler, and the message's claim expires. That counts as a delivery only if the error
// also wraps ErrHandlerTimeout.
var ErrHandlerAbandoned = errors.New("the consumer stopped before the handler returned")

// claimContext returns the context for a claim request, and a function to call when the request has ended.
//
// A shutdown does not cancel the request unless the server hangs. Lambda and many proxies continue after a disconnect,
// so the claim would use up a delivery of messages that nobody receives. The shutdown asks the server to end the wait.
func (r *consumerRun) claimContext(o ClaimOptions) (ctx context.Context, finish func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.ctx))
	responseDue := time.Now().Add(o.Wait + pollGrace)
	done := make(chan struct{})
	unregister := context.AfterFunc(r.ctx, func() {
		defer close(done)
		giveUp := time.AfterFunc(max(time.Until(responseDue), settleGrace), cancel)
		defer giveUp.Stop()
		if o.PollID != "" {
			r.endPoll(ctx, o.PollID)
		}
		<-ctx.Done()
	})
	return ctx, func() {
		cancel()
		if !unregister() {
			<-done
		}
	}
}

// endPoll asks the server to end a long poll. It ignores errors, because the poll then ends by itself.
func (r *consumerRun) endPoll(ctx context.Context, id string) {
	for attempt := range endPollAttempts {
		ended, err := r.client.EndPoll(ctx, r.topic, r.subscription, id)
		if ended || err != nil {
			return
		}
		if !sleepUntilDone(ctx, endPollDelay<<attempt) {
			return
		}
	}
}

// enforceShutdownTimeouts waits until r.ctx ends. It cancels the handlers after DrainTimeout, and counted from then,
// abandons them after cancelGrace and closes shutdownOverdue after settleGrace. It returns when lifetime ends.
func (r *consumerRun) enforceShutdownTimeouts(lifetime context.Context) {
	if r.options.DrainTimeout == 0 {
		return
	}
	select {
	case <-r.ctx.Done():
	case <-lifetime.Done():
		return
	}
	if !sleepUntilDone(lifetime, r.options.DrainTimeout) {
		return
	}
	r.cancelHandlers()
	if !sleepUntilDone(lifetime, cancelGrace) {
		return
	}
	r.leases.watch.flushAll(lifetime)
	r.abandonHandlers()
	if sleepUntilDone(lifetime, settleGrace-cancelGrace) {
		close(r.shutdownOverdue)
	}
}

// abandonHandlers stops waiting for the running handlers. Their messages are not released, because another consumer would
// then handle them, or later messages of their keys, while this process may still be working on them.
func (r *consumerRun) abandonHandlers() {
	for i := range r.slots {
		s := &r.slots[i]
		r.mu.Lock()
		d := s.current
		r.mu.Unlock()
		if d == nil {
			continue
		}
		if running := r.leases.abandon(d); running {
			err := ErrHandlerAbandoned
			if d.result.timedOutBeforeStop() {
				err = fmt.Errorf("%w: %w", err, ErrHandlerTimeout)
			}
			r.reportFailure(d, err)
			s.exit()
		}
	}
}

// awaitSettled waits for the last acks and releases, and abandons them if they delay a shutdown for too long.
// Without a DrainTimeout, it waits for the acks of finished jobs as long as their claims last. claimsStopped is when the run stopped sending claims.
func (r *consumerRun) awaitSettled(settled <-chan struct{}, claimsStopped time.Time) {
	r.mu.Lock()
	waited := min(time.Since(claimsStopped), time.Since(r.sizer.lastSampleAt))
	r.mu.Unlock()
	select {
	case <-settled:
		return
	case <-r.ctx.Done():
	}
	for wait := max(settleGrace-waited, minSettleGrace); ; wait = time.Second {
		select {
		case <-settled:
			return
		case <-time.After(wait):
		}
		if r.options.DrainTimeout != 0 || !r.leases.hasFinishedWork() {
			r.abandon()
		}
	}
}
