package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// maxDrainPasses limits the work of one call of Drain.
const maxDrainPasses = 16

// errDeliverable ends a pass of Drain that has found a message for a consumer.
var errDeliverable = errors.New("a message can be delivered")

// Drain does what a claim does apart from delivering, so that a subscription reaches its end without a consumer. It dead-letters
// the messages whose deliveries are exhausted, and skips those that are dropped, cancelled or outside the filter. It ignores pauses.
//
// end is as in Claimed. more says that another call would get further. Errors are those of the store.
func (s *Service) Drain(ctx context.Context, m *catalog.Map, sub *record.Subscription) (end, more bool, _ error) {
	req := claimRequest{topic: m.Name, subscription: sub.Name, limits: cursors.Budget{MessagesLeft: 1}, drainOnly: true}
	for range maxDrainPasses {
		pass := s.newClaimPass(&req, m, sub, nil)
		pass.scanTopic(ctx)
		switch {
		case errors.Is(pass.err, errCancelsFound):
		case errors.Is(pass.err, errDeliverable):
			return false, false, nil
		case pass.err != nil:
			return false, false, pass.err
		case pass.superseded:
			return false, true, nil
		case pass.atEnd(ctx):
			return true, false, nil
		case !pass.refreshStaleMap(ctx) && !pass.hasMore() && !pass.advanced && !pass.movesLeft:
			return false, false, nil
		}
		m, sub = pass.m, pass.sub
	}
	return false, true, nil
}
