package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file applies rate limits with Deps.SeparateTokenWrites. A claim updates the cursor as if there were no limit, then takes
// the tokens, and releases the messages for which none are left. In that order, a claim that loses a conflict has used no token.
//
// Functions cannot queue their claims in memory, so on DynamoDB their transactions would cancel each other and reject acks, even
// far below the limit. Servers keep the transaction, because it is one commit instead of two. Both ways write the same records,
// and can run side by side.

// maxBucketWait limits how long a claim competes for a bucket's record. Waiting is much cheaper than releasing the messages and
// claiming them again, and slows the consumers down to what the record can take.
const maxBucketWait = 3 * time.Second

// writeThenTakeTokens is writeWithTokens with Deps.SeparateTokenWrites.
func (g *claimGroup) writeThenTakeTokens(ctx context.Context, p *plan) (cur *record.Cursor, written bool, err error) {
	a := p.attempt.Allowance
	g.contested = p.contested()
	if !a.CoversTotal() {
		if p.update.Create == nil {
			cur = p.cur
		}
		return cur, false, errTokensTaken
	}
	cur, written, err = p.write(ctx)
	if !written {
		a.NoteConflict()
		return cur, false, err
	}

	offsets, keys := p.claimedMessages()
	granted, err := a.Take(ctx, keys, g.tokenDeadline())
	var refused []record.OffsetRange
	for i, off := range offsets {
		if !granted[i] {
			refused = append(refused, record.OffsetRange{Lo: off, Hi: off + 1})
		}
	}
	refused = rangeset.Union(refused)
	switch {
	case len(refused) == 0:
		return cur, true, nil
	case errors.Is(err, ratelimit.ErrContended), queue.Is(err, queue.KindThrottled):
		g.noteRateLimit(g.s.Clock.Millis() + 1) // other claims are using the tokens, which is no failure
	case err != nil:
		g.fail(err) // the messages that have their tokens are still delivered
	default:
		g.leaveUnfinished() // the next pass knows which buckets are empty
	}
	for _, member := range p.members {
		for i := range member.claims {
			cur = g.s.revertPart(ctx, &member.claims[i], refused, cur)
		}
		member.claims = slices.DeleteFunc(member.claims, func(pc plannedClaim) bool { return len(pc.Runs) == 0 })
	}
	return cur, true, nil
}

// tokenDeadline returns until when the group may compete for a bucket. That time counts towards the visibility timeout, and delays
// the messages that already have their tokens.
func (g *claimGroup) tokenDeadline() queue.Millis {
	limit := maxBucketWait
	if g.hasMessages() {
		limit = 0
	}
	for _, c := range g.members {
		limit = min(limit, c.req.visibilityTimeout(g.sub)/4)
	}
	return g.s.Clock.Millis().Add(max(limit, ratelimit.MaxTokenWait))
}

// claimedMessages returns the offsets that a group's plan claims, in ascending order, and the bucket key of each.
func (p *plan) claimedMessages() (offsets []queue.Offset, keys []uint64) {
	var runs []*logview.Run
	for _, member := range p.members {
		for i := range member.claims {
			for j := range member.claims[i].Runs {
				runs = append(runs, &member.claims[i].Runs[j])
			}
		}
	}
	slices.SortFunc(runs, func(a, b *logview.Run) int { return cmp.Compare(a.Lo, b.Lo) })
	for _, run := range runs {
		for off := run.Lo; off < run.Hi; off++ {
			key := ratelimit.Total
			if len(run.Keys) > 0 && run.Keys[off-run.Lo] != logview.NoKey {
				key = uint64(run.Keys[off-run.Lo])
			}
			offsets, keys = append(offsets, off), append(keys, key)
		}
	}
	return offsets, keys
}

// revertPart is revertClaims for the messages of a claim that lie in the given ranges, and removes them from pc. It returns the
// record cur as the release leaves it.
func (s *Service) revertPart(ctx context.Context, pc *plannedClaim, ranges []record.OffsetRange, cur *record.Cursor) *record.Cursor {
	refused := pc.cut(ranges)
	retries := refused.PreviousState()
	if len(retries) == 0 {
		return cur
	}
	s.revertMessages(ctx, pc, retries)
	_, result, err := record.AckUpdate{Claim: pc.Claim.ID, Release: retries}.Change(&meta.Item{Record: cur})
	after, _ := cursors.After(result, err)
	return cmp.Or(after, cur)
}
