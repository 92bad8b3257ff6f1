package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// write writes the plan's update, which commits its claims, and returns the cursor record afterwards. The update's condition
// covers only the part of the record that the plan consumes, so that acks of other messages do not make it fail. If written
// is false the update did not take effect, and cur is the state to plan from again.
func (p *plan) write(ctx context.Context) (cur *record.Cursor, written bool, err error) {
	if cur, err = p.apply(ctx); err == nil {
		p.attempt.result.expired = appendExpired(p.attempt.result.expired, p.sub, p.view, p.update.Done)
		return cur, true, nil
	}
	switch failed, conflict := meta.AsConditionFailed(err); {
	case conflict:
		return cursors.Current(failed), false, nil
	case errors.Is(err, errStaleSettings):
		cur, err = p.s.Cursors.Read(ctx, p.update.Target())
		return cur, false, err
	case queue.Is(err, queue.KindOutcomeUnknown), queue.Is(err, queue.KindCanceled):
		return p.resolveUnknownWrite(ctx, err, p.claims)
	}
	return nil, false, err
}

// apply sends the plan's update to the store.
func (p *plan) apply(ctx context.Context) (*record.Cursor, error) {
	// Retention and rate limits: the same transaction counts the aged messages and takes the tokens.
	if aged := p.view.AgedIn(p.update.Done); len(aged) > 0 {
		from := move.Source{Subscription: p.sub, Segment: p.seg, View: p.view}
		return p.s.applyCountingAged(ctx, from, &p.update, aged, p.attempt.Allowance)
	}
	if p.attempt.Allowance != nil {
		return p.s.applyWithTokens(ctx, &p.update, p.attempt.Allowance)
	}
	return cursors.After(p.s.Meta.Apply(ctx, p.update))
}

// contested returns the records of a write that has failed: the cursor record, and then any token buckets.
func (p *plan) contested() []meta.Key { return append([]meta.Key{p.update.Target()}, p.buckets...) }

// resolveUnknownWrite finds out whether a plan's update took effect although its response was lost: if it did, the
// cursor holds the plan's random claim IDs. Unless it returns written, all claims of the write are reverted.
func (p *plan) resolveUnknownWrite(ctx context.Context, cause error, claims []plannedClaim) (cur *record.Cursor, written bool, err error) {
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	barrier := p.s.Meta.Barrier()
	if cur, err = p.s.Cursors.ReadWithRetry(cleanupCtx, p.update.Target()); err != nil {
		p.revertUnconfirmed(ctx, claims)
		return nil, false, cause
	}
	if ctx.Err() == nil && !queue.Is(cause, queue.KindCanceled) {
		if p.appliedIn(cur) {
			if err = barrier.Wait(ctx); err == nil { // the read may have seen a commit that is not durable yet
				return cur, true, nil
			}
		}
		p.revertUnconfirmed(ctx, claims) // if the update still arrives, it competes with the next plan like any other claim
		return cur, false, err
	}
	if p.appliedIn(cur) {
		p.s.revertClaims(ctx, claims)
	} else if !queue.Is(cause, queue.KindCanceled) { // a canceled write cannot arrive later
		p.revertUnconfirmed(ctx, claims)
	}
	return nil, false, &queue.Error{Op: "claim", Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}
