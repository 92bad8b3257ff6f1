package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Extend makes claims expire after visibility from now, which must be between queue.MinVisibilityTimeout and
// queue.MaxVisibilityTimeout. Results and errors are as for Ack, except that a receipt whose messages are done fails
// with CodeClaimLost. CodeJobCancelled says that the claim was extended, but that its handler should stop.
func (s *Service) Extend(
	ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration,
) ([]error, error) {
	if err := validateVisibility(visibility); err != nil {
		return nil, err
	}
	return s.setExpiry(ctx, topic, subscription, receipts, s.Clock.Millis().Add(visibility), nil)
}

// ExtendWithExcuse is like Extend, and also replaces the excuse that the messages have if their claims expire. The cost is one more
// read on DynamoDB.
func (s *Service) ExtendWithExcuse(
	ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration, excuse record.Excuse,
) ([]error, error) {
	if err := validateVisibility(visibility); err != nil {
		return nil, err
	}
	return s.setExpiry(ctx, topic, subscription, receipts, s.Clock.Millis().Add(visibility), &excuse)
}

// Expire makes claims expire now. Unlike after a release, their receipts stay valid until the messages are claimed
// again. Results and errors are as for Extend.
func (s *Service) Expire(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	return s.setExpiry(ctx, topic, subscription, receipts, s.Clock.Millis(), nil)
}

// setExpiry keeps the messages' excuses if excuse is nil.
func (s *Service) setExpiry(
	ctx context.Context, topic, subscription string, receipts []queue.Receipt, until queue.Millis, excuse *record.Excuse,
) ([]error, error) {
	extend := func(rs *receiptSet, ranges []record.OffsetRange) record.AckUpdate {
		u := rs.newUpdate()
		u.Extend, u.Until = ranges, until
		u.ExtendedAt = s.Clock.Millis()
		if excuse != nil {
			u.SetExcuse, u.Excuse = true, *excuse
		}
		return u
	}
	effect := keeps
	if until.Sub(s.Clock.Millis()) <= JobEndWait {
		effect = returns
	}
	// Reporting purged messages as lost tells the consumer to stop working on them.
	return s.settle(ctx, topic, subscription, receipts, action{
		effect: effect, ifCancelled: appliesAndTells,
		alone: func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
			before, _, err := rs.writeUpdate(ctx, extend(rs, rs.ranges))
			return before, rs.notTruncated(cursors.HeldBy(before, rs.claim)), err
		},
		plan: func(_ context.Context, _ *recordUpdate, rs *receiptSet, held []record.OffsetRange) (record.AckUpdate, error) {
			return extend(rs, rs.notTruncated(held)), nil
		},
	})
}

// notTruncated returns the part of ranges, in the set's segment, that no truncation or purge has dropped. A seek past a running job
// lets it continue.
func (rs *receiptSet) notTruncated(ranges []record.OffsetRange) []record.OffsetRange {
	start := rs.m.Topic.Start.At(rs.seg.ID, rs.seg.Epoch).Offset
	if !rs.sub.Kept.MayBeIn(rs.seg.ID) {
		start = max(start, rs.sub.Cut[rs.seg.ID])
	}
	if start == 0 {
		return ranges
	}
	return rangeset.Subtract(rangeset.Union(ranges), []record.OffsetRange{{Hi: start}})
}

// Expiries returns, for each receipt, when the claim on its first message expires or expired, or 0 if the claim no
// longer holds that message. The cost is one read per claim. Errors: those of a whole Ack request; the store's.
func (s *Service) Expiries(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]queue.Millis, error) {
	expiries, errs, err := s.readExpiries(ctx, topic, subscription, receipts)
	for _, receiptErr := range errs {
		if receiptErr != nil && queue.CodeOf(receiptErr) != queue.CodeClaimLost && !IsJobCancelled(receiptErr) {
			return nil, receiptErr
		}
	}
	return expiries, err
}

// readExpiries is Expiries with an error, or nil, for each receipt.
func (s *Service) readExpiries(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]queue.Millis, []error, error) {
	expiries := make([]queue.Millis, len(receipts))
	read := func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		rs.readOnly = true
		cur, err := s.Cursors.ReadWithRetry(ctx, rs.key())
		if err != nil || cur == nil {
			return nil, nil, err
		}
		for _, p := range cur.Claims[rs.claim].Parts {
			for i, r := range rs.receipts {
				if p.Lo <= r.Lo && r.Lo < p.Hi {
					expiries[rs.positions[i]] = p.Expires
				}
			}
		}
		return cur, cursors.HeldBy(cur, rs.claim), nil
	}
	errs, err := s.settle(ctx, topic, subscription, receipts, action{alone: read, ifCancelled: appliesAndTells})
	return expiries, errs, err
}

// ConfirmDone returns CodeClaimLost for each receipt whose messages are not all done. It only reads. Other errors are as for Ack.
func (s *Service) ConfirmDone(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	read := func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		rs.readOnly = true
		cur, err := s.Cursors.ReadWithRetry(ctx, rs.key())
		return cur, cursors.DoneIn(cur), err
	}
	return s.settle(ctx, topic, subscription, receipts, action{alone: read})
}
