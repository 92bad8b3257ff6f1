package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Renewed is the result of Renew for one receipt.
type Renewed struct {
	// Delivery is the message, by reference. It is nil after an error, and if the body is in the metadata store.
	Delivery *logview.Delivery
	Err      error
}

// Renew issues a new URL for the body of each receipt's message. Unless visibility is 0, it first extends the claims as
// Extend does. Otherwise it leaves the cursors unchanged, at the cost of one read per claim. It also reads each segment's head.
//
// A receipt fails with Invalid unless it names one message, with CodeClaimLost unless its claim is live and the topic still has
// the message, and with Corrupt if the body is missing or damaged. The errors of the whole request are those of Ack, but the
// limit is queue.MaxReferences receipts.
func (s *Service) Renew(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]Renewed, error) {
	if n := len(receipts); n < 1 || n > queue.MaxReferences {
		return nil, queue.Invalid("receipts", queue.MaxReferences, "must be 1 to %d with references, not %d", queue.MaxReferences, n)
	}
	results := make([]Renewed, len(receipts))
	var single []queue.Receipt
	var positions []int
	for i, r := range receipts {
		if r.Hi != r.Lo+1 {
			results[i].Err = queue.Invalid("receipts", nil, "must each name one message, because references is set")
			continue
		}
		single, positions = append(single, r), append(positions, i)
	}
	if len(single) == 0 {
		return results, nil
	}
	errs, err := s.confirmClaims(ctx, topic, subscription, single, visibility)
	if err != nil {
		return nil, err
	}
	m, sub, err := s.Views.OpenSubscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	if m, _, err = m.ViewFor(ctx, sub); err != nil {
		return nil, err
	}

	locator, runs := s.Views.NewLocator(m), make([]*logview.Run, len(receipts))
	for n, i := range positions {
		r, err := &receipts[i], errs[n]
		if err == nil {
			runs[i], err = locator.Find(ctx, queue.MessageID{Segment: r.Segment, Offset: r.Lo})
		}
		if err == nil && runs[i] == nil {
			err = claimLost(r)
		}
		results[i].Err = err
	}
	parallel.For(len(runs), func(i int) {
		if run := runs[i]; run != nil && !run.Loc.Ref.Inline {
			results[i].Delivery, results[i].Err = s.Views.Presign(ctx, run, sub.Trigger != nil)
		}
	})
	return results, nil
}

// confirmClaims returns an error for each receipt whose claim is not live. An extension revives a claim that has expired, unless
// another claim has taken the message.
func (s *Service) confirmClaims(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]error, error) {
	if visibility != 0 {
		return s.Extend(ctx, topic, subscription, receipts, visibility)
	}
	expiries, errs, err := s.readExpiries(ctx, topic, subscription, receipts)
	now := s.Clock.Millis()
	for i := range errs {
		if errs[i] == nil && expiries[i] <= now {
			errs[i] = claimLost(&receipts[i])
		}
	}
	return errs, err
}
