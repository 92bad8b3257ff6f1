package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrNotAJob is the error of Received.HandOff and Received.ExtendJob for a message of a Consumer or a synchronous trigger.
var ErrNotAJob = errors.New("the message is not a job: that needs a trigger with the mode async")

// HandOff returns a reference with which another process settles the job. The handler should pass it on and return nil, and the job
// then stays unsettled. If the handler fails instead, the job is released as usual, and the reference becomes invalid.
func (m *Received) HandOff() (JobReference, error) {
	if m.origin == nil || m.origin.job == nil {
		return JobReference{}, ErrNotAJob
	}
	m.origin.job.handedOff.Store(true)
	return m.reference(), nil
}

// ExtendJob makes the job time out after the given time from now, as Client.ExtendJob does, and moves the end of the handler's context
// with it. It cannot extend the timeout of a Lambda function. If the claim is lost or the job is cancelled, the handler's context ends.
func (m *Received) ExtendJob(ctx context.Context, timeout time.Duration) error {
	if m.origin == nil || m.origin.job == nil {
		return ErrNotAJob
	}
	return m.origin.job.extend(ctx, timeout)
}

// runningJob is the job of an asynchronous trigger, from its start until it is settled.
type runningJob struct {
	*target
	message   *Received
	handedOff atomic.Bool
	// claim ends, with ErrClaimLost as its cause, when the job times out.
	claim     context.Context
	loseClaim context.CancelCauseFunc
	// done is closed when the handler has returned result.
	done   chan struct{}
	result error
	// onReturn, unless nil, is called before done is closed.
	onReturn func()
	// interrupted is closed by a shutdown, or shortly before a function's deadline; set by run.
	interrupted <-chan struct{}

	mu     sync.Mutex // held during an extension, so that expiry follows the last one; guards the fields below
	excuse excuseState
	expiry *time.Timer
	until  time.Time
}

// start starts the job of an event. It returns nil without an error if the event is a duplicate or came late. The caller must run
// the job.
func (t *target) start(ctx context.Context, m eventMessage) (*runningJob, error) {
	if !t.connected {
		return nil, fmt.Errorf("start the job of an asynchronous trigger: %w", ErrNoClient)
	}
	started, err := t.client.startJob(ctx, m.reference(), m.jobTimeout, m.needsReference)
	if claimLost(err) {
		noun, id := m.logName()
		t.client.logger.Info("spillway: ignored a duplicate or late event", "topic", m.Topic, "subscription", m.Subscription, noun, id)
		return nil, nil //nolint:nilnil // there is no job to run
	}
	if err != nil {
		return nil, err
	}
	m.Receipt, m.ClaimExpires, m.Err = started.receipt, started.until.UTC().Truncate(time.Millisecond), started.bodyErr
	if m.needsReference && m.Err == nil {
		if started.reference == nil {
			m.Err = malformed(opStartJob, errors.New("no reference to the body"))
		} else if err := m.setReference(t.client, started.reference); err != nil {
			m.Err = malformed(opStartJob, err)
		}
	}
	j := &runningJob{target: t, message: m.Received, done: make(chan struct{}), until: started.until}
	j.claim, j.loseClaim = context.WithCancelCause(context.Background())
	j.expiry = time.AfterFunc(time.Until(started.until), func() { j.loseClaim(ErrClaimLost) })
	m.origin.job = j
	m.result.owner = j
	if watched := t.watch(m.Received); watched != nil && started.cancelled {
		watched.markCancelled()
	}
	return j, nil
}

func (j *runningJob) extend(ctx context.Context, timeout time.Duration) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.claim.Err() != nil { // the server might revive the claim, but the handler is canceled already
		return ErrClaimLost
	}
	until := time.Now().Add(timeout)
	err := j.client.ExtendJob(ctx, j.message.reference(), timeout)
	j.message.watched().noteRefusal(err)
	switch {
	case err == nil || refusedAsCancelled(err):
		j.until = until
		j.expiry.Reset(time.Until(until))
		return nil
	case claimLost(err):
		j.loseClaim(ErrClaimLost)
	}
	return err
}

// timeLeft returns the timeout for an extension that keeps the job's own. The caller holds j.mu.
func (j *runningJob) timeLeft() time.Duration {
	return min(max(time.Until(j.until), queue.MinVisibilityTimeout), queue.MaxJobTimeout)
}

// run calls the handler and settles the job. ctx limits the settlement. When interrupt ends, the handler is canceled, and after grace
// the job is released even if the handler still runs. run returns an error if the job remains unsettled against its will.
func (j *runningJob) run(ctx, interrupt context.Context, grace time.Duration) error {
	defer j.finish()
	j.interrupted = interrupt.Done()
	handlerCtx, cancel := context.WithCancelCause(interrupt)
	defer cancel(nil)
	defer context.AfterFunc(j.claim, func() { cancel(ErrClaimLost) })()
	go func() {
		defer close(j.done)
		if j.onReturn != nil {
			defer j.onReturn()
		}
		j.result = errors.New("the handler called runtime.Goexit")
		j.result = j.call(handlerCtx, j.message)
	}()
	var reporting sync.WaitGroup
	running, returned := context.WithCancel(ctx)
	reporting.Go(func() { j.overdueLoop(running) })
	err := j.awaitHandler(interrupt, grace)
	returned()
	reporting.Wait()
	switch {
	case err == nil && j.handedOff.Load():
		j.message.watched().flush(ctx)
		return nil
	case j.message.Cancelled():
		j.finishCancelled(ctx)
		return nil
	case j.claim.Err() != nil:
		j.reportError(j.message, fmt.Errorf("the job timed out or lost its claim before the handler returned: %w", ErrClaimLost))
		return nil
	}
	err = timeoutOr(interrupt, err)
	shutdown := errors.Is(context.Cause(interrupt), errShuttingDown)
	if err != nil && j.message.dependsOnStop(err) {
		j.message.result.noteFailure()
		j.message.result.awaitStopGrace()
	}
	j.reportResult(j.message, err)
	if err = j.settle(ctx, err, shutdown); refusedAsCancelled(err) {
		return nil
	}
	j.reportError(j.message, err)
	if jobEnded(err) {
		return nil
	}
	return err
}

// finishCancelled frees the place of a cancelled job. If that fails, its claim expires without harm.
func (j *runningJob) finishCancelled(ctx context.Context) {
	err := j.retryWhileClaimed(ctx, func(ctx context.Context) error { return j.client.ackJob(ctx, j.message.reference()) })
	if !jobEnded(err) {
		j.reportError(j.message, err)
	}
}

// awaitHandler returns the handler's result, or the cause of interrupt if the handler ignores that for too long.
func (j *runningJob) awaitHandler(interrupt context.Context, grace time.Duration) error {
	select {
	case <-j.done:
		return j.result
	case <-interrupt.Done():
	}
	select {
	case <-j.done:
		return j.result
	case <-time.After(grace):
		return context.Cause(interrupt)
	}
}

func (j *runningJob) finish() {
	j.loseClaim(ErrClaimLost)
	j.expiry.Stop()
	j.message.watched().end()
}

// settle acknowledges or releases the job, according to the handler's result. shutdown means that a shutdown canceled the handler.
func (j *runningJob) settle(ctx context.Context, result error, shutdown bool) error {
	job := j.message.reference()
	if stored := j.message.Result(); result == nil && stored != nil {
		result = j.ackWithResult(ctx, stored)
		if !hasType[*ResultError](result) {
			return result
		}
		j.reportResult(j.message, result)
	}
	if result == nil {
		return j.retryWhileClaimed(ctx, func(ctx context.Context) error { return j.client.ackJobWith(ctx, job, nil, j.message.watched()) })
	}
	o := j.releaseOptions(j.message, result, shutdown)
	release := func(ctx context.Context) error {
		j.message.watched().flush(ctx)
		return j.client.FailJob(ctx, job, o)
	}
	if o.DeadLetter {
		err := j.retryWhileClaimed(ctx, release)
		if !isRejection(err) {
			return err
		}
		j.reportError(j.message, fmt.Errorf("%w: %w", errDeadLetterRejected, err))
		o.DeadLetter = false
	}
	o.HasDelay = o.HasDelay || o.Uncounted // a stopped job returns at once, and the server applies the backoff to a failed one
	return j.retryWhileClaimed(ctx, release)
}

// retryWhileClaimed retries a settlement until the job times out, because a brief outage must not repeat hours of work.
func (j *runningJob) retryWhileClaimed(ctx context.Context, send func(context.Context) error) error {
	retry := func(err error) bool { return isTransientOrTimeout(err) && j.claim.Err() == nil }
	_, err := j.client.retryIf(ctx, 0, retry, func() error {
		limit := j.client.retry.AttemptTimeout
		if deadline, ok := ctx.Deadline(); ok { // a request that hangs must leave time for another
			limit = min(limit, max(time.Until(deadline)/4, minSettleTimeout))
		}
		ctx, cancel := withAttemptTimeout(ctx, limit)
		defer cancel()
		return send(ctx)
	})
	return err
}
