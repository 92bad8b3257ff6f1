package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxAcksTogether bounds the calls that one ack serves. DynamoDB takes so many ranges without a read of the cursor.
const maxAcksTogether = 40

// heldClaim is a claim in a record of a cursor.
type heldClaim struct {
	in    meta.Key
	claim queue.ClaimID
}

// acking is an ack call's part of an update: what is done, and how that ended.
type acking struct {
	done   []record.OffsetRange
	before *record.Cursor
	err    error
}

// ackTogether acknowledges a group's messages and returns the cursor as it was before. Calls that come while the claim is
// being updated share the next update: a claim may be of many consumers.
func (s *Service) ackTogether(ctx context.Context, g *group) (*record.Cursor, error) {
	a := &acking{done: g.ranges}
	err := s.acks.Do(ctx, heldClaim{g.update().Target(), g.claim}, a, func(ctx context.Context, all []*acking) {
		u := g.update()
		if len(all) > 1 {
			limited, cancel := context.WithTimeout(ctx, togetherTimeout)
			defer cancel()
			ctx = limited
		}
		for _, one := range all {
			u.Done = append(u.Done, one.done...)
		}
		u.Done = union(u.Done)
		before, _, err := s.apply(ctx, g.sub, u, 0)
		s.notePressure(ctx, g.m, 0, err)
		if before != nil {
			s.Finished(g.sub, overlap(before.Claims[g.claim].Parts, u.Done), 0)
		}
		for _, one := range all {
			one.before, one.err = before, err
		}
	})
	if err != nil {
		return nil, canceled(ctx, "ack")
	}
	return a.before, a.err
}
