package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file applies a subscription's rate limits to its claims (see package ratelimit). The limit of the whole subscription
// reduces a group's budget (claimWithinRate). The limit for each key makes the scan skip messages, which then move to the key's
// chain like any other blocked ones. Servers write the tokens in one transaction with the claim. For functions, see
// claim_rate_separate.go.

// errTokensTaken means that an update was not written, because another claim has changed one of its buckets.
var errTokensTaken = errors.New("another claim has changed a rate limit's bucket")

// noteRateLimit records that the subscription has no tokens until the given time, unless that is 0.
func (pr *progress) noteRateLimit(until queue.Millis) {
	if until != 0 {
		pr.atRateLimit = true
		pr.noteDue(max(until, pr.now+1))
	}
}

// writeWithTokens is plan.write under a rate limit. It also settles the plan's reserved tokens.
func (g *claimGroup) writeWithTokens(ctx context.Context, p *plan) (cur *record.Cursor, written bool, err error) {
	if g.s.SeparateTokenWrites {
		return g.writeThenTakeTokens(ctx, p)
	}
	cur, written, err = p.write(ctx)
	if written {
		p.attempt.Allowance.Commit()
		return cur, true, nil
	}
	p.buckets = p.attempt.Allowance.Targets()
	g.contested = p.contested()
	p.attempt.Allowance.Reset()
	switch {
	case err == nil && g.sub.RateLimit.IsSet():
		err = errTokensTaken // all processes wake for the same token, so the bucket has probably changed too
	case errors.Is(err, errTokensTaken) && p.update.Create == nil:
		cur = p.cur // the cursor's own condition held, so the next attempt can plan from the same record
	}
	return cur, false, err
}

// applyWithTokens writes a cursor update, and returns the record afterwards. The ops that take its tokens, if any, and the
// other ops join the same transaction. It returns errTokensTaken if a bucket has changed.
func (s *Service) applyWithTokens(ctx context.Context, u *record.ClaimUpdate, a *ratelimit.Allowance, other ...meta.Op) (*record.Cursor, error) {
	var tokens []meta.Op
	if !s.SeparateTokenWrites {
		tokens = a.Ops()
	}
	if len(tokens)+len(other) == 0 {
		return cursors.After(s.Meta.Apply(ctx, *u))
	}
	results, err := s.Meta.Transact(ctx, append(append([]meta.Op{*u}, tokens...), other...))
	if failed, ok := meta.AsConditionFailed(err); ok && failed.Index > 0 && failed.Index <= len(tokens) {
		return nil, errTokensTaken
	}
	if err != nil {
		return nil, err
	}
	return cursors.After(results[0], nil)
}

// keyEmptyUntil returns when a chain's key gets its next tokens, or 0 unless it is known to have none.
func (turn *segmentTurn) keyEmptyUntil(chain record.Chain) queue.Millis {
	if !turn.allowance.LimitsKeys() || chain.Number() == ratelimit.Total {
		return 0
	}
	return turn.allowance.EmptyUntil(chain.Number())
}

// chargeLookahead records the claims of a plan that was written in the request's lookahead.
func (c *claimPass) chargeLookahead(p *plan) {
	for i := range p.claims {
		for j := range p.claims[i].Runs {
			c.lookahead.Add(&p.claims[i].Runs[j])
		}
	}
}
