package rest

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the parts of an extension that concern job queues: progress, and the news of a cancel.

// checkCancels responds with the receipts' jobs that are cancelled.
func (s *server) checkCancels(c *requestContext, in *wire.ExtendRequest) error {
	if in.VisibilityTimeout != nil || in.CountDelivery != nil || in.Upload != nil || in.Start != "" || in.References || in.Message || in.Overdue ||
		len(in.Progress) > 0 {
		return queue.Invalid("check", nil, "cannot be combined with other fields than receipts")
	}
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.CheckCancels(c.Context(), c.topic, c.subscription, receipts)
	})
}

// extendFunc makes one form of an extension, and may add to the result of each receipt. CodeJobCancelled means that it has succeeded.
type extendFunc func(at *consume.Service, receipts []queue.Receipt, results []*wire.ReceiptResult) ([]error, error)

// respondExtended is settle for an extension of up to limit receipts. It also stores the request's progress.
func (s *server) respondExtended(c *requestContext, in *wire.ExtendRequest, limit int, extend extendFunc) error {
	progress, err := parseProgress(in.Receipts, in.Progress)
	if err != nil {
		return err
	}
	return s.respondPerReceipt(c, in.Receipts, limit, func(r *receiptList) ([]error, error) {
		return s.sys.Consume.AtIssuers(c.Context(), c.topic, c.subscription, r.valid,
			func(at *consume.Service, receipts []queue.Receipt, positions []int) ([]error, error) {
				results := make([]*wire.ReceiptResult, len(positions))
				for i, pos := range positions {
					results[i] = &r.results[r.indexes[pos]]
				}
				errs, err := at.WithProgress(c.Context(), c.topic, c.subscription, receipts, progress, func() ([]error, error) {
					return extend(at, receipts, results)
				})
				for i := range errs {
					if consume.IsJobCancelled(errs[i]) {
						results[i].Cancelled, errs[i] = true, nil
					}
				}
				return errs, err
			})
	})
}

func parseProgress(receipts []string, entries []wire.JobProgress) (progress consume.Progress, _ error) {
	if len(entries) > min(len(receipts), queue.MaxReceipts) {
		return nil, queue.Invalid("progress", nil, "must have at most one entry for each of receipts")
	}
	for i, p := range entries {
		field := fmt.Sprintf("progress[%d]", i)
		receipt, err := queue.ParseReceipt(p.Receipt)
		switch {
		case err != nil, !slices.Contains(receipts, p.Receipt):
			return nil, queue.Invalid(field+".receipt", nil, "must be one of receipts")
		case receipt.Hi != receipt.Lo+1:
			return nil, queue.Invalid(field+".receipt", nil, "must name one message")
		case progress[receipt] != nil:
			return nil, queue.Invalid(field+".receipt", nil, "already has progress in this request")
		case progress == nil:
			progress = make(consume.Progress, len(entries))
		}
		if progress[receipt], err = consume.ParseProgress(field+".value", p.Value); err != nil {
			return nil, err
		}
	}
	return progress, nil
}
