package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// A handler may return nil because it saw its cancellation and gave up, so nil alone does not prove that the work of a lost claim
// is complete. It does if the handler cannot have known of the loss.

// watchedContext records whether a handler may have learned of its cancellation. Any call of Done counts, because receiving
// from the channel cannot be observed.
type watchedContext struct {
	context.Context //nolint:containedctx // it is the context
	read            atomic.Bool
}

// Done implements context.Context.
func (c *watchedContext) Done() <-chan struct{} {
	c.read.Store(true)
	return c.Context.Done()
}

// Err implements context.Context.
func (c *watchedContext) Err() error {
	err := c.Context.Err()
	if err != nil {
		c.read.Store(true)
	}
	return err
}

// recordCompletion sets slot.completed if next returns nil without having read its cancellation. It must be the innermost
// layer, because the timeout and tracers read the context too.
func recordCompletion(next Handler) Handler {
	return func(ctx context.Context, m *Received) error {
		watched := &watchedContext{Context: ctx}
		err := next(watched, m)
		if s, ok := ctx.Value(slotKey{}).(*slot); ok && err == nil && !watched.read.Load() {
			s.completed.Store(m)
		}
		return err
	}
}

// finishLost handles the result of a handler whose claim was lost. The server accepts the ack of an expired claim until it
// delivers the message again or dead-letters it.
func (r *consumerRun) finishLost(s *slot, d *delivery, err error, completed bool) {
	r.explainLoss(d)
	if expired, _ := r.leases.lossOf(d); expired && err == nil && (completed || r.options.AckLate) {
		if result := d.message.Result(); result != nil && !r.options.NoAck {
			sendOrAbandon(r, r.toAckWithResult, resultItem{d: d, result: result})
		} else {
			r.queueSettle(settleItem{d: d, ack: true, urgent: true})
		}
		r.releaseFollowers(s, "") // they must not overtake the message if its ack is rejected
		return
	}
	r.reportFailure(d, errors.Join(ErrClaimLost, err))
	r.releaseFollowers(s, reasonKeyFailed)
}

// explainLoss says why a claim was lost, unless a failed extension explains it. Claims are usually
// lost together, so it warns at most once per visibility timeout.
func (r *consumerRun) explainLoss(d *delivery) {
	expired, extensionFailed := r.leases.lossOf(d)
	last := r.lossExplainedAt.Load()
	if extensionFailed || last != nil && time.Since(*last) < r.leases.visibility || !r.lossExplainedAt.CompareAndSwap(last, Of(time.Now())) {
		return
	}
	cause := "the message was purged, has expired or was settled by someone else, or its extension reached the server too late"
	switch {
	case expired && r.options.NoAutoExtend:
		cause = "it was held for longer than that, and NoAutoExtend is set; raise the timeout or allow extensions"
	case expired:
		cause = "it was not extended in time, because the process was suspended or overloaded, or a response was slow; raise the timeout"
	}
	noun, id := d.message.logName()
	r.client.onWarning(fmt.Sprintf("the claim on %s %s of %s/%s was lost although no request failed (visibility_timeout is %v): %s",
		noun, id, r.topic, r.subscription, r.leases.visibility, cause))
}
