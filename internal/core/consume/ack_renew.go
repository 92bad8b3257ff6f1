package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Renewed is the result of Renew or Start for one receipt.
type Renewed struct {
	// Receipt is the message's receipt afterwards.
	Receipt queue.Receipt
	// Delivery is the message, by reference. It is nil after an error, and if the body is in the metadata store.
	Delivery *logview.Delivery
	// Cancelled says that the request has succeeded, but that the job's handler should stop.
	Cancelled bool
	Err       error
}

// setError records the result of a request that keeps the message in flight.
func (r *Renewed) setError(err error) {
	if IsJobCancelled(err) {
		r.Cancelled, err = true, nil
	}
	r.Err = err
}

// Renew issues a new URL for the body of each receipt's message. Unless visibility is 0, it first extends the claims as
// Extend does. Otherwise it leaves the cursors unchanged, at the cost of one read per claim. It also reads each segment's head.
//
// A receipt fails with Invalid unless it names one message, with CodeClaimLost unless its claim is live and the topic still has
// the message, and with Corrupt if the body is missing or damaged. The errors of the whole request are those of Ack, but the
// limit is queue.MaxReferences receipts.
func (s *Service) Renew(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]Renewed, error) {
	results, err := singleMessages(receipts, "references")
	if err == nil {
		err = applyToValid(results, func(valid []queue.Receipt) ([]error, error) {
			return s.ConfirmClaims(ctx, topic, subscription, valid, visibility)
		})
	}
	if err == nil {
		err = s.addReferences(ctx, topic, subscription, results)
	}
	if err != nil {
		return nil, err
	}
	return results, nil
}

// singleMessages returns a result for each receipt, with an error unless it names one message. field is the part of the request
// that requires this.
func singleMessages(receipts []queue.Receipt, field string) ([]Renewed, error) {
	if n := len(receipts); n < 1 || n > queue.MaxReferences {
		return nil, queue.Invalid("receipts", queue.MaxReferences, "must be 1 to %d with %s, not %d", queue.MaxReferences, field, n)
	}
	results := make([]Renewed, len(receipts))
	for i, r := range receipts {
		results[i].Receipt = r
		if r.Hi != r.Lo+1 {
			results[i].Err = queue.Invalid("receipts", nil, "must each name one message, because %s is set", field)
		}
	}
	return results, nil
}

// applyToValid calls request with the receipts of the results that have no error, unless there are none, and stores its errors.
func applyToValid(results []Renewed, request func([]queue.Receipt) ([]error, error)) error {
	var valid []queue.Receipt
	var positions []int
	for i := range results {
		if results[i].Err == nil {
			valid, positions = append(valid, results[i].Receipt), append(positions, i)
		}
	}
	if len(valid) == 0 {
		return nil
	}
	errs, err := request(valid)
	for n := range errs {
		results[positions[n]].setError(errs[n])
	}
	return err
}

// addReferences issues a URL for each result that has no error.
func (s *Service) addReferences(ctx context.Context, topic, subscription string, results []Renewed) error {
	if !slices.ContainsFunc(results, func(r Renewed) bool { return r.Err == nil }) {
		return nil
	}
	m, sub, err := s.Views.OpenToConsume(ctx, topic, subscription)
	if err != nil {
		return err
	}
	if m, _, err = m.ViewFor(ctx, sub); err != nil {
		return err
	}
	locator, runs := s.Views.NewLocator(m), make([]*logview.Run, len(results))
	var dropped []queue.Receipt
	for i := range results {
		r := &results[i]
		if r.Err == nil {
			runs[i], r.Err = locator.Find(ctx, queue.MessageID{Segment: r.Receipt.Segment, Offset: r.Receipt.Lo})
		}
		if r.Err == nil && runs[i] == nil {
			r.Err, dropped = claimLost(&r.Receipt), append(dropped, r.Receipt)
		}
	}
	if sub.Policy().LongClaims {
		s.finishDroppedJobs(ctx, topic, sub, dropped)
	}
	parallel.For(len(runs), func(i int) {
		if run := runs[i]; run != nil && !run.Loc.Ref.Inline {
			results[i].Delivery, results[i].Err = s.Views.Presign(ctx, run, sub.Policy().Dispatched)
		}
	})
	return nil
}

// ConfirmClaims returns an error for each receipt whose claim is not live. An extension revives a claim that has expired, unless
// another claim has taken the message. The live claim of a cancelled job has CodeJobCancelled.
func (s *Service) ConfirmClaims(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]error, error) {
	if visibility != 0 {
		return s.Extend(ctx, topic, subscription, receipts, visibility)
	}
	expiries, errs, err := s.readExpiries(ctx, topic, subscription, receipts)
	now := s.Clock.Millis()
	for i := range errs {
		if (errs[i] == nil || IsJobCancelled(errs[i])) && expiries[i] <= now {
			errs[i] = claimLost(&receipts[i])
		}
	}
	return errs, err
}
