package rest

import (
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// extendUse is one of the operations of the route /extend.
type extendUse struct {
	// field selects the use, and with names the other fields that it accepts besides receipts.
	field string
	with  []string
	// needsTimeout and single say that it requires visibility_timeout, and exactly one receipt.
	needsTimeout, single bool
	serve                func(s *server, c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error
}

// extendUses returns the uses. A request has the first one whose field is set.
func extendUses() []extendUse {
	const timeout = "visibility_timeout"
	return []extendUse{
		{field: "check", serve: (*server).checkCancels},
		{field: "overdue", with: []string{timeout, "progress"}, needsTimeout: true, serve: (*server).reportOverdue},
		{field: "count_delivery", with: []string{timeout, "progress"}, needsTimeout: true, serve: (*server).setExcuse},
		{field: "message", with: []string{timeout, "progress"}, single: true, serve: (*server).readByReceipt},
		{field: "upload", with: []string{timeout}, single: true, serve: (*server).uploadResult},
		{field: "start", with: []string{timeout, "progress", "references"}, needsTimeout: true, serve: (*server).start},
		{field: "references", with: []string{timeout, "progress"}, serve: (*server).renew},
		{field: "progress", with: []string{timeout}, serve: (*server).confirmClaims},
		{field: timeout, serve: (*server).confirmClaims},
	}
}

func (s *server) extend(c *requestContext, in *wire.ExtendRequest) error {
	isSet := map[string]bool{
		"check": in.Check, "overdue": in.Overdue, "count_delivery": in.CountDelivery != nil, "message": in.Message, "upload": in.Upload != nil,
		"start": in.Start != "", "references": in.References, "progress": len(in.Progress) > 0, "visibility_timeout": in.VisibilityTimeout != nil,
	}
	uses := slices.DeleteFunc(extendUses(), func(u extendUse) bool { return !isSet[u.field] })
	if len(uses) == 0 || uses[0].needsTimeout && in.VisibilityTimeout == nil {
		return queue.Invalid("visibility_timeout", nil, "is required")
	}
	use := uses[0]
	for _, other := range uses[1:] {
		if !slices.Contains(use.with, other.field) {
			return queue.Invalid(use.field, nil, "cannot be combined with %s; send it in a request of its own", other.field)
		}
	}
	if use.single && len(in.Receipts) != 1 {
		return queue.Invalid("receipts", 1, "must have exactly one entry, because %s is set", use.field)
	}
	visibility, err := seconds("visibility_timeout", in.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout)
	if err != nil {
		return err
	}
	return use.serve(s, c, in, deref(visibility))
}

// confirmClaims verifies claims, and extends them unless visibility is 0.
func (s *server) confirmClaims(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.ConfirmClaims(c.Context(), c.topic, c.subscription, receipts, visibility)
	})
}

// checkCancels responds with the receipts' jobs that are cancelled.
func (s *server) checkCancels(c *requestContext, in *wire.ExtendRequest, _ time.Duration) error {
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.CheckCancels(c.Context(), c.topic, c.subscription, receipts)
	})
}

// reportOverdue extends claims, and records that their handlers ignore their timeout.
func (s *server) reportOverdue(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.ExtendOverdue(c.Context(), c.topic, c.subscription, receipts, visibility)
	})
}

// setExcuse extends claims, and records whether their expiry counts.
func (s *server) setExcuse(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	excuse := record.ExcuseStopped
	if *in.CountDelivery {
		excuse = 0
	}
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.ExtendWithExcuse(c.Context(), c.topic, c.subscription, receipts, visibility, excuse)
	})
}

// renew responds with a new reference to the body of each receipt's message.
func (s *server) renew(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	renew := func(at *consume.Service, receipts []queue.Receipt) ([]consume.Renewed, error) {
		return at.Renew(c.Context(), c.topic, c.subscription, receipts, visibility)
	}
	return s.respondRenewed(c, in, renew, func(out *wire.ReceiptResult, renewed *consume.Renewed) error {
		return s.setReference(c, out, renewed)
	})
}

// start responds with the receipt of each job that it has started, and on request with a new reference to its body.
func (s *server) start(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	start := func(at *consume.Service, receipts []queue.Receipt) ([]consume.Renewed, error) {
		return at.Start(c.Context(), consume.StartRequest{
			Topic: c.topic, Subscription: c.subscription, Receipts: receipts, Token: in.Start, Visibility: visibility, References: in.References,
		})
	}
	return s.respondRenewed(c, in, start, func(out *wire.ReceiptResult, started *consume.Renewed) error {
		err := s.setReference(c, out, started)
		if err == nil {
			out.Receipt = started.Receipt.String()
		}
		return err
	})
}

// readByReceipt responds with the message of a receipt.
func (s *server) readByReceipt(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	read := func(at *consume.Service, receipts []queue.Receipt) ([]consume.Renewed, error) {
		found, err := at.Read(c.readContext(), c.topic, c.subscription, receipts[0], visibility)
		return []consume.Renewed{found}, err
	}
	return s.respondRenewed(c, in, read, func(out *wire.ReceiptResult, found *consume.Renewed) error {
		messages, _, err := s.convertPage(c, []logview.Delivery{*found.Delivery})
		if err == nil {
			out.Message = &messages[0]
		}
		return err
	})
}

func (s *server) setReference(c *requestContext, out *wire.ReceiptResult, renewed *consume.Renewed) (err error) {
	if renewed.Delivery != nil {
		out.Reference, err = framing.OnlyReference(s.frameOf(c.Request, renewed.Delivery))
	}
	return err
}

// respondRenewed is respondExtended for a request that returns more than an error. render completes the result of a receipt that has succeeded.
func (s *server) respondRenewed(
	c *requestContext, in *wire.ExtendRequest,
	do func(*consume.Service, []queue.Receipt) ([]consume.Renewed, error), render func(*wire.ReceiptResult, *consume.Renewed) error,
) error {
	return s.respondExtended(c, in, queue.MaxReferences, func(at *consume.Service, receipts []queue.Receipt, results []*wire.ReceiptResult) ([]error, error) {
		renewed, err := do(at, receipts)
		if err != nil {
			return nil, err
		}
		errs := make([]error, len(renewed))
		for i := range renewed {
			errs[i] = renewed[i].Err
			if errs[i] == nil {
				errs[i] = render(results[i], &renewed[i])
			}
			if errs[i] == nil && renewed[i].Cancelled {
				errs[i] = consume.ErrJobCancelled(queue.MessageID{Segment: receipts[i].Segment, Offset: receipts[i].Lo})
			}
		}
		return errs, nil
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
