package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxOverdue limits the overdue handlers that a subscription remembers at a time.
const maxOverdue = 256

// ExtendOverdue is like Extend, and also records that the messages' handlers have ignored their timeout. Each receipt must name one message.
// If the record cannot be written, the request fails although the claims are extended, and can be repeated.
func (s *Service) ExtendOverdue(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]error, error) {
	if slices.ContainsFunc(receipts, func(r queue.Receipt) bool { return r.Hi != r.Lo+1 }) {
		return nil, queue.Invalid("receipts", nil, "must each name one message, because overdue is set")
	}
	errs, err := s.Extend(ctx, topic, subscription, receipts, visibility)
	if err != nil {
		return nil, err
	}
	var held []queue.Receipt
	for i, r := range receipts {
		if (errs[i] == nil || IsJobCancelled(errs[i])) && len(held) < maxOverdue {
			held = append(held, r)
		}
	}
	if len(held) == 0 {
		return errs, nil
	}
	err = s.recordOverdue(ctx, topic, subscription, held)
	if err != nil && !queue.Is(err, queue.KindFull) && !queue.Is(err, queue.KindCorrupt) && !queue.Is(err, queue.KindTooLarge) { // a repeat would not help
		return nil, &queue.Error{Op: "record overdue handler", Subject: subscription, Kind: queue.KindOutcomeUnknown, Err: err}
	}
	return errs, nil
}

func (s *Service) recordOverdue(ctx context.Context, topic, subscription string, receipts []queue.Receipt) error {
	m, sub, err := s.Views.OpenToConsume(ctx, topic, subscription) // the extension may have found a seek
	if err != nil {
		return err
	}
	err = s.Cursors.UpdateOverdue(ctx, sub, func(list cursors.Overdue) (_ cursors.Overdue, err error) {
		for _, r := range receipts {
			if !slices.Contains(list, r) {
				list = append(list, r)
			}
		}
		if len(list) > maxOverdue {
			list, err = s.stillHeld(ctx, topic, subscription, list)
		}
		return list[:min(len(list), maxOverdue)], err
	})
	if err != nil || sub.Advisory.Get(record.HasOverdueTag) != "" {
		return err
	}
	return s.Catalog.UpdateAdvisory(ctx, m, sub, func(a record.Advisory) (record.Advisory, error) { return a.With(record.HasOverdueTag, "1") })
}

// stillHeld returns the receipts whose claims hold their messages.
func (s *Service) stillHeld(ctx context.Context, topic, subscription string, receipts []queue.Receipt) (held []queue.Receipt, _ error) {
	expiries, err := s.Expiries(ctx, topic, subscription, receipts)
	for i, expires := range expiries {
		if expires != 0 {
			held = append(held, receipts[i])
		}
	}
	return held, err
}
