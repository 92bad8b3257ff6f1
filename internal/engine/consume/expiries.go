package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Expire makes claims expire now. Unlike after a release their receipts stay good, until the messages are claimed again. Answers
// and errors are as for Extend.
func (s *Service) Expire(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	m, _, err := s.subscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	defer s.Hub.Signal(m.ID())
	return s.extendTo(ctx, topic, subscription, receipts, s.Clock.Millis())
}

// Expiries tells for each receipt when the claim on its first message expires or has expired; 0 if the claim no longer holds
// it. The cost is one read per claim. Errors: those of Ack's call; the store's.
func (s *Service) Expiries(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]queue.Millis, error) {
	expiries := make([]queue.Millis, len(receipts))
	errs, err := s.eachClaim(ctx, topic, subscription, receipts, func(ctx context.Context, g *group) (*record.Cursor, []record.OffsetRange, error) {
		cur, err := s.reread(ctx, g.key())
		if err != nil || cur == nil {
			return nil, nil, err
		}
		for _, p := range cur.Claims[g.claim].Parts {
			for i, r := range g.receipts {
				if p.Lo <= r.Lo && r.Lo < p.Hi {
					expiries[g.places[i]] = p.Expires
				}
			}
		}
		return cur, heldBy(cur, g.claim), nil
	})
	for _, one := range errs {
		if one != nil && queue.CodeOf(one) != queue.CodeClaimLost {
			return nil, one
		}
	}
	return expiries, err
}
