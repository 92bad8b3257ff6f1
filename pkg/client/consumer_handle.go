package client

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fetchRetry is how long a message stays hidden after the object store failed to return its body.
const fetchRetry = time.Second

// reasonKeyFailed is the release reason of a message that must wait for a failed one in an ordered subscription.
const reasonKeyFailed = "an earlier message with the same key failed"

// work handles messages in one slot until the run ends.
func (r *consumerRun) work(s *slot) {
	defer s.exit()
	// With a parent of its own, a slot does not contend with the others for the lock of r.handlers.
	parent, cancel := context.WithCancel(context.WithValue(r.handlers, slotKey{}, s))
	defer cancel()
	for d := r.dequeue(s); d != nil; d = r.dequeue(s) {
		if r.skipExpired(d) {
			r.vacate(s, false)
			continue
		}
		d.runKey, d.result.owner = r.runKeyOf(d.message), r
		d.message.result = &d.result
		if d.message.Cancelled() {
			r.finishCancelled(s, d, nil, r.leases.isLost(d))
			r.vacate(s, false)
			continue
		}
		ctx, earlier := r.leases.start(parent, d, s.started) // only this goroutine writes s.started
		if earlier != nil {
			r.skipRerun(s, d, earlier)
			r.vacate(s, false)
			continue
		}
		if ctx == nil {
			r.explainLoss(d)
			r.options.OnError(d.message.failure(ErrClaimLost, d.message.LastAttempt))
			r.releaseFollowers(s, reasonKeyFailed)
			r.vacate(s, false)
			continue
		}
		err := r.client.callHandler(ctx, r.handler, d.message, r.options.FetchBelow)
		completed := s.completed.Swap(nil) == d.message
		lost, abandoned := r.leases.stop(d, err)
		switch {
		case abandoned:
			return // Run may have returned
		case d.message.Cancelled():
			r.finishCancelled(s, d, err, lost)
		case lost:
			r.finishLost(s, d, err, completed)
		case IsPostponed(err):
			r.postpone(s, d, err)
		case err != nil:
			r.releaseFailed(s, d, err)
		case d.message.Result() != nil && !r.options.NoAck:
			r.ackWithResult(s, d, d.message.Result())
		default:
			r.acknowledge(d)
		}
		r.vacate(s, true)
	}
}

// releaseFollowers releases the messages that wait for a released one, so that they are redelivered after it.
func (r *consumerRun) releaseFollowers(s *slot, note string) {
	r.mu.Lock()
	chain := s.takeFollowers()
	r.mu.Unlock()
	r.giveBack(note, chain)
}

// releaseFailed reports and releases a message whose handler returned err, and the messages of its key that wait in the slot.
func (r *consumerRun) releaseFailed(s *slot, d *delivery, err error) {
	d.result.noteFailure()
	d.interrupted = r.handlers.Err() != nil
	if folder, ok := errors.AsType[*TempFolderError](err); ok && folder.Verdict == tempbody.Unusable && !hasType[*StopError](err) {
		r.fail(folder)
	}
	switch stop, isStop := errors.AsType[*StopError](err); {
	case isStop:
		r.fail(stop.Err)
		r.release(d, releaseWithoutFailure(d, stop.Error()))
	case d.message.dependsOnStop(err) && r.ctx.Err() == nil:
		r.deferFailure(s, d, err)
		return
	default:
		r.release(d, r.recordFailure(d, err))
	}
	r.releaseFollowers(s, reasonKeyFailed)
}

// recordFailure reports the failure of a message, and returns the options for its release.
func (r *consumerRun) recordFailure(d *delivery, err error) ReleaseOptions {
	d.result.noteFailure()
	o := r.client.releaseAfterFailure(d.message, err, !r.options.NoStackTraces, d.interrupted)
	switch {
	case !o.Uncounted:
		r.applyDefaultBackoff(d, &o)
		r.markFailed(d)
	case tempbody.BlamesFolder(err):
		d.retryAfter = min(o.Delay, tempbody.RetryDelay)
	case !d.interrupted:
		o.HasDelay = true // another worker can take it at once, unless the handler has asked for a delay
	}
	r.reportFailure(d, err)
	return o
}

// releaseAfterFailure returns the options for releasing a message whose handler returned err, before the default backoff.
// interrupted means that a shutdown has canceled the handler.
func (c *Client) releaseAfterFailure(m *Received, err error, stackTrace, interrupted bool) ReleaseOptions {
	o := releaseOptionsFor(err)
	if stackTrace {
		o.StackTrace = failureStackTrace(err)
	}
	var delay time.Duration
	switch {
	case o.DeadLetter:
		return o
	case tempbody.BlamesFolder(err):
		o.Uncounted, delay = true, c.jitter.half(tempbody.RetryDelay) // bodies that do not fit together must not return together
	case isTransientStoreError(err):
		o.Uncounted, delay = true, fetchRetry
	}
	if delay > 0 && !o.HasDelay {
		o.Delay, o.HasDelay = delay, true
	}
	if m.result.excusedByStop() {
		o.Uncounted = true
		if interrupted {
			o.Reason = queue.ReasonInterrupted
		}
	}
	return o
}

// isOwnFailure reports whether a handler's error counts against its message, unless a stop excuses it.
func isOwnFailure(err error) bool {
	return !IsPostponed(err) && !hasType[*StopError](err) && !isTransientStoreError(err) && !tempbody.BlamesFolder(err) &&
		!errors.Is(err, errStillRunning)
}

// releaseWithoutFailure returns the options for releasing a message that is not at fault. The note becomes the reason
// only on a first delivery, because it would otherwise replace the reason why the message failed before.
func releaseWithoutFailure(d *delivery, note string) ReleaseOptions {
	o := ReleaseOptions{HasDelay: true, Uncounted: true}
	if d.message.Attempt <= 1 {
		o.Reason = note
	}
	return o
}

func (r *consumerRun) release(d *delivery, o ReleaseOptions) {
	r.queueSettle(settleItem{d: d, release: o})
}

// reportFailure passes the failure of a message to OnError and OnResult.
func (r *consumerRun) reportFailure(d *delivery, err error) {
	r.options.OnError(d.message.failure(err, d.message.DeadLetters(err)))
	r.options.OnResult(d.message, err)
}

// isTransientStoreError reports whether a body or a result could not be transferred, through no fault of the message.
func isTransientStoreError(err error) bool {
	result, ok := errors.AsType[*ResultError](err)
	return ok && retryable(result.Err, true) && !hasType[sourceError](result.Err) || isTransientFetchError(err)
}

// isTransientFetchError reports whether fetching a body failed for a reason that does not imply a damaged message.
func isTransientFetchError(err error) bool {
	var e *queue.Error
	return errors.As(err, &e) && e.Op == opFetch && (retryable(err, true) || staleURL(err))
}

// callHandler fetches the body if it is small enough, calls the handler, and uploads its result if that is large.
func (c *Client) callHandler(ctx context.Context, handler Handler, m *Received, fetchBelow int64) error {
	if m.Err != nil {
		return m.Err
	}
	if job := m.watched(); job != nil {
		if m.Cancelled() {
			return ErrJobCancelled
		}
		var unbind func()
		ctx, unbind = job.bind(ctx)
		defer unbind()
	}
	if m.ByReference() && m.Size >= 0 && m.Size <= fetchBelow {
		body, err := m.Bytes(ctx)
		if err != nil {
			return err
		}
		m.Body = body
		if body == nil {
			m.Body = []byte{} // nil would mean that the body has not been fetched
		}
	}
	defer c.removeFileOf(m)
	c.crowding.Begin()
	err := handler(withHandledTrace(ctx, m), m)
	c.crowding.End(m.ID, err)
	if err != nil || m.Cancelled() {
		return err
	}
	if m.Result() != nil {
		m.addResultHeaders(m.TraceContext().addTo(nil))
	}
	return m.finishResult(ctx, c.inlineResultLimit())
}

// tryOnceState implements ConsumerOptions.TryOnce: it remembers the messages that have failed during a run.
type tryOnceState struct {
	mu     sync.Mutex // guards the fields below
	failed map[MessageID]bool
	// parked are failed messages that were redelivered. If they were released at once, they would be redelivered in a
	// loop.
	parked []*delivery
}

// freeInFlightCapacity releases the parked messages when they alone exhaust the subscription's in-flight limit, and
// reports whether there were any. Their delay equals the age of the run, so they are redelivered only a few times.
func (r *consumerRun) freeInFlightCapacity() bool {
	return r.releaseParked(min(max(time.Since(r.began), time.Second), queue.MaxVisibilityTimeout))
}

// markFailed records that the handler of a message failed. It must be called before the message is released.
func (r *consumerRun) markFailed(d *delivery) {
	if !r.options.TryOnce {
		return
	}
	r.tryOnce.mu.Lock()
	defer r.tryOnce.mu.Unlock()
	if r.tryOnce.failed == nil {
		r.tryOnce.failed = make(map[MessageID]bool)
	}
	r.tryOnce.failed[d.message.ID] = true
}

// parkFailed parks the deliveries that have failed before, and returns the others. In an ordered run it also parks the
// messages that follow a parked one with the same key.
func (r *consumerRun) parkFailed(ds []*delivery) []*delivery {
	r.tryOnce.mu.Lock()
	defer r.tryOnce.mu.Unlock()
	if len(r.tryOnce.failed) == 0 {
		return ds
	}
	out := ds[:0]
	blocked := make(map[string]bool)
	for _, d := range ds {
		key := string(d.message.Key)
		if !r.tryOnce.failed[d.message.ID] && !blocked[key] {
			out = append(out, d)
			continue
		}
		blocked[key] = r.ordered && key != ""
		r.leases.park(d)
		r.tryOnce.parked = append(r.tryOnce.parked, d)
	}
	return out
}

// releaseParked releases the parked messages, and reports whether there were any.
func (r *consumerRun) releaseParked(delay time.Duration) bool {
	r.tryOnce.mu.Lock()
	defer r.tryOnce.mu.Unlock()
	deliveries := r.tryOnce.parked
	r.tryOnce.parked = nil
	for _, d := range deliveries {
		r.leases.unpark(d)
		var reason string // a failed message keeps the reason of its failure
		if !r.tryOnce.failed[d.message.ID] {
			reason = releaseWithoutFailure(d, reasonKeyFailed).Reason
		}
		r.release(d, ReleaseOptions{Delay: delay, HasDelay: true, Uncounted: true, Reason: reason})
	}
	return len(deliveries) > 0
}

// The server checks a message's time to live when it sends the message. Consumers and readers check it again before a
// handler starts, because a message may wait a long time behind others. They use the server's clock, because the local
// one may be wrong.

// ErrExpired is passed to ConsumerOptions.OnError, in a *MessageError, when a message's time to live ends while it
// waits for a handler. The message is not passed to a handler.
var ErrExpired = errors.New("the message expired while it waited for a handler")

// expiryOfClaimed returns the latest local time at which a message that was just received expires, or zero if it never
// does.
func expiryOfClaimed(m *Received, visibility time.Duration) time.Time {
	if m.Expires.IsZero() || m.ClaimExpires.IsZero() {
		return time.Time{}
	}
	claimed := m.ClaimExpires.Add(-visibility)
	return time.Now().Add(m.Expires.Sub(claimed))
}

// skipExpired releases a message if it has expired, and reports whether it did. Releasing is safer than acknowledging:
// the server drops the message at the next claim, and nothing is lost if the server disagrees about the expiry.
func (r *consumerRun) skipExpired(d *delivery) bool {
	if d.expires.IsZero() || time.Now().Before(d.expires) {
		return false
	}
	r.options.OnError(d.message.failure(ErrExpired, false))
	r.release(d, ReleaseOptions{HasDelay: true, Uncounted: true})
	return true
}

// clockOffset estimates how far the server's clock is ahead of the local one. The Date header has whole seconds, so the
// offset is 0 if the local time is within that second.
func clockOffset(resp *http.Response) time.Duration {
	date, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		return 0
	}
	ahead := time.Until(date)
	return min(max(0, ahead), ahead+time.Second)
}

// hasExpired reports whether a message of the page has expired, by the estimate of the server's clock.
func (r *Records) hasExpired(m *Received) bool {
	return !m.Expires.IsZero() && !time.Now().Add(r.clockOffset).Before(m.Expires)
}
