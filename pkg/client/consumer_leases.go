package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// delivery tracks one message from the time it is claimed until it is settled.
type delivery struct {
	message *Received
	bytes   int64     // size of the inline body
	queued  time.Time // when the message began to wait for a slot
	// expires is the local time at which the message's time to live ends, or zero if it never does.
	expires time.Time
	// next is the following message with the same key in the same response, if the subscription is ordered.
	next *delivery
	// runKey is set before the handler starts.
	runKey runKey
	// retryAfter is the default backoff with which the message is released, if the run expects to get it again.
	retryAfter time.Duration
	result     resultHolder
	// interrupted means that DrainTimeout had canceled the handler when it failed.
	interrupted bool
	// reportedOverdue belongs to overdueLoop.
	reportedOverdue bool
	// Guarded by leases.mu:
	until     time.Time               // earliest local time at which the claim can end
	finished  bool                    // settled or lost
	lost      bool                    // the claim ended before the message was settled
	abandoned bool                    // the run no longer waits for the handler
	parked    bool                    // held back for TryOnce until the run ends
	cancel    context.CancelCauseFunc // of the running handler; nil otherwise
	// expired means that the claim was lost by the local clock, so the server may still accept an ack.
	expired bool
	// extensionFailed means that an extension failed during the last visibility timeout of a lost claim.
	extensionFailed bool
	// awaitsIsolation means that the message waits to run alone. Its claim is extended even with NoAutoExtend.
	awaitsIsolation bool
	// succeeded and failed are set when the handler has returned.
	succeeded, failed bool
	excuse            excuseState
}

// leases tracks the unsettled messages of a run. It extends their claims while they wait or are being handled, and
// cancels the handler of a message whose claim is lost anyway.
type leases struct {
	c          *Consumer
	health     *runHealth
	visibility time.Duration
	watch      *jobWatch
	stopSignal *stopSignal

	mu        sync.Mutex  // guards the fields below, and the marked fields of each delivery
	held      []*delivery // all unfinished deliveries, and finished ones that have not been pruned yet
	open      int         // number of unfinished deliveries
	parked    int         // number of unfinished deliveries that are parked
	requeues  int         // number of events that may have made a message claimable again
	lastRetry time.Time   // when the last message that waits for the default backoff becomes claimable
	failedAt  time.Time   // when an extension last failed
	// running has the deliveries whose handlers are running, even if their claims are lost.
	running map[runKey][]*delivery
}

// hasUnsettled reports whether any message that is not parked remains to be settled.
func (l *leases) hasUnsettled() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.open > l.parked
}

// hasFinishedWork reports whether a message whose handler has succeeded still waits for its ack.
func (l *leases) hasFinishedWork() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.held, func(d *delivery) bool { return d.succeeded && !d.finished })
}

// park holds a message until the run ends. It keeps only the IDs and the receipt, to free the body.
func (l *leases) park(d *delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	parked := &Received{ID: d.message.ID, Receipt: d.message.Receipt, features: d.message.features}
	if id, ok := d.message.Header(queue.HeaderJobID); ok {
		parked.headers = parked.headers.Merge(map[string]string{queue.HeaderJobID: id})
	}
	d.message = parked
	if !d.finished {
		d.parked = true
		l.parked++
	}
}

// unpark makes a parked message count as unsettled again.
func (l *leases) unpark(d *delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d.parked && !d.finished {
		d.parked = false
		l.parked--
	}
}

// finish records that a message is settled or lost. The caller holds l.mu.
func (l *leases) finish(d *delivery) {
	if d.finished {
		return
	}
	d.finished = true
	d.result.job.end()
	l.open--
	if d.parked {
		l.parked--
	}
}

// requeueCount returns the number of events that may have made a message claimable again: lost claims, releases, and
// acks that unblock a key.
func (l *leases) requeueCount() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.requeues
}

// renewAfterLongPoll returns the earliest local time at which the messages' visibility timeout can have started. That is
// began, when their claim request was sent, unless the request waited so long that the claims would seem to be nearly
// over. They are then extended first. Otherwise a slow handler would be canceled at every delivery.
func (l *leases) renewAfterLongPoll(ctx context.Context, messages []*Received, began time.Time) time.Time {
	now := time.Now()
	if now.Sub(began) <= l.visibility/2 {
		return began
	}
	ctx, cancel := withAttemptTimeout(ctx, l.visibility/4)
	defer cancel()
	for chunk := range slices.Chunk(messages, queue.MaxReceipts) {
		receipts := make([]Receipt, len(chunk))
		for i, m := range chunk {
			receipts[i] = m.Receipt
		}
		results, err := l.c.client.Extend(ctx, l.c.topic, l.c.subscription, receipts, l.visibility)
		if errors.Join(append(results, err)...) != nil {
			l.recordFailure()
			return began
		}
	}
	return now
}

// add starts tracking messages whose visibility timeout started no earlier than began.
func (l *leases) add(messages []*Received, began time.Time) []*delivery {
	out := make([]*delivery, len(messages))
	for i, m := range messages {
		out[i] = &delivery{message: m, bytes: int64(len(m.Body)), expires: expiryOfClaimed(m, l.visibility), until: began.Add(l.visibility)}
		out[i].result.stop = l.stopSignal
		if m.InJobQueue() {
			out[i].result.job = l.watch.add(m)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open += len(out)
	l.held = append(l.held, out...)
	l.prune()
	return out
}

// prune drops the finished deliveries when they are the majority, which bounds both the memory and the amortized cost.
// The caller holds l.mu.
func (l *leases) prune() {
	if len(l.held) > 2*l.open {
		l.held = slices.DeleteFunc(l.held, func(d *delivery) bool { return d.finished })
	}
}

// start returns the context for the message's handler, or nil if the claim is already lost or it must wait for the handler of an earlier
// delivery with the same runKey.
func (l *leases) start(parent context.Context, d *delivery, now time.Time) (_ context.Context, earlier *delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !now.Before(d.until) {
		l.expire(d)
	}
	if d.lost {
		return nil, nil
	}
	for _, earlier := range l.running[d.runKey] {
		if !d.message.follows(earlier.message) {
			return nil, earlier
		}
	}
	ctx, cancel := context.WithCancelCause(parent)
	d.cancel = cancel
	l.running[d.runKey] = append(l.running[d.runKey], d)
	return ctx, nil
}

// stop cancels the context of a handler that has returned err, and reports whether the claim was lost or the handler was abandoned.
func (l *leases) stop(d *delivery, err error) (lost, abandoned bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d.succeeded, d.failed = err == nil, err != nil
	d.cancel(context.Canceled)
	d.cancel = nil
	if others := slices.DeleteFunc(l.running[d.runKey], func(other *delivery) bool { return other == d }); len(others) > 0 {
		l.running[d.runKey] = others
	} else {
		delete(l.running, d.runKey)
	}
	return d.lost, d.abandoned
}

// abandon stops tracking a message if its handler is running, and reports whether it is.
func (l *leases) abandon(d *delivery) (running bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d.cancel != nil {
		d.abandoned = true
		l.finish(d)
	}
	return d.abandoned
}

func (l *leases) isLost(d *delivery) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return d.lost
}

// isRevoked reports whether the server has said that the claim is lost. An expired claim may still be acknowledged.
func (l *leases) isRevoked(d *delivery) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return d.lost && !d.expired
}

// lossOf returns the fields of a delivery that say how its claim was lost.
func (l *leases) lossOf(d *delivery) (expired, extensionFailed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return d.expired, d.extensionFailed
}

// claimEnd returns the earliest time at which a message's claim can end, or zero if it is settled or lost.
func (l *leases) claimEnd(d *delivery) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d.finished {
		return time.Time{}
	}
	return d.until
}

func (l *leases) isFinished(d *delivery) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return d.finished
}

func (l *leases) setAwaitsIsolation(d *delivery, awaits bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d.awaitsIsolation = awaits
}

// holdsOtherThan reports whether any message besides the given ones is unfinished.
func (l *leases) holdsOtherThan(ds []*delivery) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.held, func(d *delivery) bool { return !d.finished && !slices.Contains(ds, d) })
}

// settle stops tracking a message. requeued indicates that the message, or another with its key, may be claimable now.
func (l *leases) settle(d *delivery, requeued bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.finish(d)
	l.prune()
	if requeued {
		l.requeues++
	}
	if d.retryAfter > 0 {
		if due := time.Now().Add(d.retryAfter); due.After(l.lastRetry) {
			l.lastRetry = due
		}
	}
}

// retriesAfter reports whether a message's default backoff had not ended at t.
func (l *leases) retriesAfter(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastRetry.After(t)
}

// lose marks the claim on a message as lost and cancels its handler. The caller holds l.mu.
func (l *leases) lose(d *delivery) {
	if d.finished {
		return
	}
	l.finish(d)
	d.lost, d.extensionFailed = true, l.failedAt.After(d.until.Add(-l.visibility))
	l.requeues++
	if d.cancel != nil {
		d.cancel(ErrClaimLost)
	}
}

// expire is lose for a claim whose time has passed by the local clock. The caller holds l.mu.
func (l *leases) expire(d *delivery) {
	if !d.finished {
		d.expired = true
		l.lose(d)
	}
}

// run extends claims until ctx ends.
func (l *leases) run(ctx context.Context) {
	ticker := time.NewTicker(l.visibility / 16)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for due := range slices.Chunk(l.due(), queue.MaxReceipts) {
			l.extend(ctx, due)
		}
	}
}

// due marks expired claims as lost, and returns the messages to extend now. Nothing is due until some claim has used
// half of its time. Claims that are nearly at that point are then included, so that consecutive claims soon share their
// extend requests.
func (l *leases) due() (due []*delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	anyHalfUsed := false
	for _, d := range l.held {
		left := time.Until(d.until)
		switch {
		case d.finished:
		case left <= 0:
			l.expire(d)
		case (!l.c.options.NoAutoExtend || d.awaitsIsolation || d.result.keepsClaim.Load()) && left <= l.visibility*5/8:
			due = append(due, d)
			anyHalfUsed = anyHalfUsed || left <= l.visibility/2
		}
	}
	if !anyHalfUsed {
		return nil
	}
	return due
}

// extend extends the claims of the given messages. Those that fail are retried at the next tick.
func (l *leases) extend(ctx context.Context, due []*delivery) {
	until := time.Now().Add(l.visibility)
	attemptCtx, cancel := withAttemptTimeout(ctx, l.extendTimeout(due))
	defer cancel()
	results, err := l.sendExtension(attemptCtx, due)
	if ctx.Err() != nil {
		return // the run has ended
	}
	l.health.recordRequest(err)
	l.mu.Lock()
	for i := range results {
		switch d, result := due[i], results[i]; {
		case result == nil:
			d.until = until
		case claimLost(result):
			l.lose(d) // the loss is reported by the message's worker
		default:
			err = d.message.failure(result, false)
		}
	}
	l.mu.Unlock()
	if err != nil {
		l.recordFailure()
		l.c.options.OnError(err)
	}
}

func (l *leases) recordFailure() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failedAt = time.Now()
}

// extendTimeout returns the timeout for extending the given messages. The first attempt has half of the visibility timeout
// left, so a request that hangs leaves time for another. No attempt outlasts a claim, whose handler must then be canceled.
func (l *leases) extendTimeout(due []*delivery) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := slices.MinFunc(due, func(a, b *delivery) int { return a.until.Compare(b.until) })
	return min(l.visibility/4, time.Until(first.until))
}

func receiptsOf(ds []*delivery) []Receipt {
	out := make([]Receipt, len(ds))
	for i, d := range ds {
		out[i] = d.message.Receipt
	}
	return out
}
