package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The claims of an asynchronous trigger have an excuse until their jobs start. Whether it holds is known only once they have expired,
// so the next claim asks the trigger (see starts.go in package trigger).

// IsInDoubt reports whether an unstarted job had been refused before, and its target was not known to have room for it.
func IsInDoubt(claim *record.Claim) bool {
	return claim.Parts[0].Excuse != record.ExcuseUnstartedWithRoom && cursors.IsNotStarted(claim.Reason)
}

// StartWatcher follows whether the targets of asynchronous triggers start their jobs.
type StartWatcher struct {
	// OnStarted is called after the start of a watched job, which was handed over at the given time.
	OnStarted func(ctx context.Context, sub *record.Subscription, handedOver queue.Millis)
	// JudgeUnstarted returns for each claim that has expired before its start the retry that it becomes, without a range, or nil if it is
	// an expiry like any other. It may be repeated.
	JudgeUnstarted func(ctx context.Context, sub *record.Subscription, claims []record.Claim, now queue.Millis) ([]*record.Retry, error)
}

// unstartedClaims lists the claims of cur that have expired before their start. A dispatcher claims one job at a time, so each has one part.
func unstartedClaims(cur *record.Cursor, now queue.Millis) (claims []record.Claim) {
	for _, claim := range cur.Claims {
		if p := claim.Parts[0]; len(claim.Parts) == 1 && p.Excuse.IsUnstarted() && p.Expires <= now {
			claims = append(claims, claim)
		}
	}
	slices.SortFunc(claims, func(a, b record.Claim) int { return int(a.Parts[0].Lo) - int(b.Parts[0].Lo) })
	return claims
}

// judgeUnstarted applies the trigger's judgement to the claims of a record that have expired before their start. It returns the latest
// known state of the record, even with an error. Until it has succeeded, their excuses hold.
func (g *claimGroup) judgeUnstarted(ctx context.Context, cur *record.Cursor) (*record.Cursor, error) {
	for attempt := 0; cur != nil && g.sub.Policy().LongClaims && attempt < cursors.MaxAttempts; attempt++ {
		claims := unstartedClaims(cur, g.now)
		if len(claims) == 0 {
			break
		}
		retries, err := g.s.Starts.JudgeUnstarted(ctx, g.sub, claims, g.now)
		if err != nil {
			return cur, err
		}
		u := cursors.EmptyUpdate(cur)
		u.Drop = claims
		for i, claim := range claims {
			offsets := claim.Parts[0].OffsetRange
			if retries[i] == nil {
				u.Add = append(u.Add, claim.WithExcuse(offsets, 0))
			} else {
				u.AddRetries = append(u.AddRetries, cursors.RetriesFor([]record.OffsetRange{offsets}, *retries[i])...)
			}
		}
		after, err := cursors.After(g.s.Meta.Apply(ctx, u))
		switch failed, conflict := meta.AsConditionFailed(err); {
		case conflict:
			cur = cursors.Current(failed)
		case err != nil:
			return cur, err
		default:
			return after, nil
		}
	}
	return cur, nil
}
