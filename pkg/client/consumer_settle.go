package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// maxSettle limits the messages that are gathered for one round of acks and releases.
	maxSettle = 2000
	// maxReleases limits the concurrent release requests of one round.
	maxReleases = 8
	// minSettleTimeout is the least time that an ack or release request gets before it is repeated.
	minSettleTimeout = 2 * time.Second
)

// errDeadLetterRejected is reported when the server refuses to dead-letter a message.
var errDeadLetterRejected = errors.New("the message could not be moved to a dead-letter topic, so it will be retried")

// settleItem is the pending ack or release of one message.
type settleItem struct {
	d       *delivery
	ack     bool
	release ReleaseOptions // used if ack is false
	// urgent marks the last of a group of acks that have already waited for a claim, and must not linger again.
	urgent bool
}

// queueSettle queues an ack or a release.
func (r *consumerRun) queueSettle(item settleItem) { sendOrAbandon(r, r.toSettle, item) }

// sendOrAbandon adds an item to a queue of settlements, and blocks while that is full. If it is still full when the
// shutdown is overdue, sendOrAbandon abandons the pending requests, which would otherwise be retried until their claims expire.
func sendOrAbandon[T any](r *consumerRun, pending chan<- T, item T) {
	select {
	case pending <- item:
		return
	default:
	}
	select {
	case pending <- item:
	case <-r.shutdownOverdue:
		r.abandon()
		pending <- item
	}
}

// settleLoop coalesces acks and releases into few requests, until r.toSettle is closed and empty.
func (r *consumerRun) settleLoop(ctx context.Context) {
	var flushes sync.WaitGroup
	slots := make(chan struct{}, r.options.Claims)
	for first := range r.toSettle {
		slots <- struct{}{} // acquire before gathering, so that items that arrive meanwhile join this round
		acked, released := r.gather(first)
		if len(acked) > 0 && !r.beforeAck() {
			for _, d := range acked {
				o := releaseWithoutFailure(d, "the consumer could not write it")
				released[o] = append(released[o], d)
			}
			acked = nil
		}
		flushes.Go(func() {
			defer func() { <-slots }()
			if len(acked) > 0 {
				r.ack(ctx, acked)
			}
			r.releaseAll(ctx, released)
		})
	}
	flushes.Wait()
}

// gather collects next and the items that arrive within AckLinger, up to maxSettle.
func (r *consumerRun) gather(next settleItem) (acked []*delivery, released map[ReleaseOptions][]*delivery) {
	released = make(map[ReleaseOptions][]*delivery)
	due := time.After(r.options.AckLinger)
	urgent := false
	for n := 1; ; n++ {
		if next.ack {
			acked = append(acked, next.d)
		} else {
			released[next.release] = append(released[next.release], next.d)
		}
		urgent = urgent || next.urgent
		if n == maxSettle || urgent && len(r.toSettle) == 0 {
			return acked, released
		}
		select {
		case more, ok := <-r.toSettle:
			if !ok {
				return acked, released
			}
			next = more
		case <-due:
			return acked, released
		}
	}
}

// releaseAll sends one request per distinct ReleaseOptions. There may be many, because reasons differ between messages.
// Messages that the server refuses to dead-letter are then released for a retry.
func (r *consumerRun) releaseAll(ctx context.Context, released map[ReleaseOptions][]*delivery) {
	coalescePostponements(released)
	var mu sync.Mutex // guards retries
	retries := make(map[ReleaseOptions][]*delivery)
	var requests errgroup.Group
	requests.SetLimit(maxReleases)
	var jobs []*watchedJob // of all requests, so that the first sends the progress of all
	for _, ds := range released {
		jobs = append(jobs, watchedJobs(ds)...)
	}
	for o, ds := range released {
		requests.Go(func() error {
			r.settle(ctx, ds, func(ctx context.Context, receipts []Receipt) ([]error, error) {
				if len(jobs) > 0 {
					r.leases.watch.flush(ctx, jobs...)
				}
				return r.client.Release(ctx, r.topic, r.subscription, receipts, o)
			}, func(d *delivery, err error) {
				if o.DeadLetter && isRejection(err) {
					r.options.OnError(d.message.failure(fmt.Errorf("%w: %w", errDeadLetterRejected, err), false))
					retry := r.retryOfDeadLetter(d, o)
					mu.Lock()
					defer mu.Unlock()
					retries[retry] = append(retries[retry], d)
					return
				}
				if err != nil && !refusedAsCancelled(err) {
					r.options.OnError(d.message.failure(err, false))
				}
				r.leases.settle(d, !o.HasDelay || o.Delay == 0)
			})
			return nil
		})
	}
	_ = requests.Wait() // errors go to OnError
	if len(retries) > 0 {
		r.releaseAll(ctx, retries)
	}
}

// isRejection reports whether the server has permanently refused a release, and the message is still claimed.
func isRejection(err error) bool {
	return err != nil && !jobEnded(err) && !isTransientOrTimeout(err) && !errors.Is(err, context.Canceled)
}

func (r *consumerRun) ack(ctx context.Context, ds []*delivery) {
	send := func(ctx context.Context, receipts []Receipt) ([]error, error) {
		if r.options.NoAck {
			return make([]error, len(receipts)), nil
		}
		progress := lastProgress(ctx, watchedJobs(ds)...)
		if len(progress) == 0 {
			return r.client.Ack(ctx, r.topic, r.subscription, receipts)
		}
		acks := make([]pendingAck, len(receipts))
		for i, receipt := range receipts {
			acks[i] = pendingAck{receipt: receipt, progress: progress[receipt]}
		}
		return r.client.ackEach(ctx, r.topic, r.subscription, acks)
	}
	r.settleAcks(ctx, ds, send, r.finishAck)
}

// settleAcks is settle for finished jobs, which it repeats for as long as their claims last.
func (r *consumerRun) settleAcks(
	ctx context.Context, ds []*delivery, send func(context.Context, []Receipt) ([]error, error), outcome func(*delivery, error),
) {
	var claimsEnd time.Time // zero in the first round, which also serves late acks
	for round := 1; ; round++ {
		roundCtx, cancel := ctx, func() {}
		if claimsEnd.After(time.Now()) {
			roundCtx, cancel = context.WithDeadline(ctx, claimsEnd)
		}
		var again []*delivery
		var cause error
		r.settle(roundCtx, ds, send, func(d *delivery, err error) {
			end := r.leases.claimEnd(d)
			claimed := isTransientOrTimeout(err) && time.Until(end) > 2*r.client.retry.MinDelay
			if err == nil || ctx.Err() != nil || !claimed && !r.outlastsThrottling(d, err) {
				outcome(d, err)
				return
			}
			again, cause = append(again, d), err
			if end.After(claimsEnd) {
				claimsEnd = end
			}
		})
		cancel()
		if len(again) == 0 {
			return
		}
		sleepUntilDone(ctx, min(r.client.retryDelay(round, cause), max(time.Until(claimsEnd)/2, r.client.retry.MinDelay)))
		ds = again
	}
}

// finishAck records the result of an ack.
func (r *consumerRun) finishAck(d *delivery, err error) {
	d.result.job.noteRefusal(err)
	switch {
	case d.result.job.isCancelled(): // if the ack has failed, the claim expires without harm
		r.options.OnResult(d.message, ErrJobCancelled)
	case err != nil:
		r.reportFailure(d, err)
	default:
		r.options.OnResult(d.message, nil)
	}
	// In an ordered run, the next message with this key is claimable now.
	r.leases.settle(d, err != nil || r.ordered)
}

// settle retries send until each message has a final result, which it passes to outcome. Retrying keeps a brief outage
// from causing the redelivery of every message handled during it. Meanwhile r.toSettle fills up and blocks its senders.
// settle stops after the visibility timeout, or OutageTimeout if that is shorter, and passes the last error to outcome.
func (r *consumerRun) settle(
	ctx context.Context, ds []*delivery, send func(context.Context, []Receipt) ([]error, error), outcome func(*delivery, error),
) {
	limit := r.leases.visibility
	if o := r.options.OutageTimeout; o > 0 {
		limit = min(limit, o)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	defer r.signalProgress()
	hold := claimHold{run: r}
	defer hold.release()
	retry := func(err error) bool {
		if r.transactionalAcks && errors.Is(err, ErrThrottled) {
			hold.acquire()
		}
		return isTransientOrTimeout(err)
	}
	_, err := r.client.retryIf(ctx, 0, retry, func() error {
		// A request that hangs must leave time for another.
		attemptCtx, cancel := withAttemptTimeout(ctx, max(limit/4, minSettleTimeout))
		defer cancel()
		results, err := send(attemptCtx, receiptsOf(ds))
		r.health.recordRequest(err)
		if err != nil {
			r.options.OnError(err)
			return err
		}
		ds, err = reportFinalResults(ds, results, outcome)
		return err
	})
	for _, d := range ds {
		outcome(d, err)
	}
}

// reportFinalResults passes each final result to outcome. It returns the other deliveries, which need another attempt, and the
// last of their errors.
func reportFinalResults(ds []*delivery, results []error, outcome func(*delivery, error)) (retry []*delivery, err error) {
	for i, d := range ds {
		if results[i] != nil && retryable(results[i], true) {
			retry, err = append(retry, d), results[i]
			continue
		}
		outcome(d, results[i])
	}
	return retry, err
}

func isTransientOrTimeout(err error) bool {
	return isTransient(err) || errors.Is(err, context.DeadlineExceeded)
}

// ackGate is the state of ConsumerOptions.BeforeAck.
type ackGate struct {
	mu     sync.Mutex // held during BeforeAck; guards failed
	failed bool
}

// beforeAck calls ConsumerOptions.BeforeAck, and keeps calls from overlapping. It reports whether messages may be
// acknowledged, and otherwise ends the run. The first failure is final: a later call that succeeds does not bring back
// the output that was lost.
func (r *consumerRun) beforeAck() bool {
	r.ackGate.mu.Lock()
	defer r.ackGate.mu.Unlock()
	if r.ackGate.failed {
		return false
	}
	if err := r.options.BeforeAck(); err != nil {
		r.ackGate.failed = true
		r.fail(err)
	}
	return !r.ackGate.failed
}
