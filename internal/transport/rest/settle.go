package rest

import (
	"errors"
	"net/http"
	"strconv"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// isUnsupported: writers that cannot flush (in tests and on Lambda) send everything at the end.
func isUnsupported(err error) bool { return errors.Is(err, http.ErrNotSupported) }

func (s *server) ack(c *call, in *wire.ReceiptsRequest) error {
	return s.each(c, in.Receipts, func(receipts []queue.Receipt) ([]error, error) {
		return s.Consume.Ack(c.Context(), c.topic, c.subscription, receipts)
	})
}

func (s *server) release(c *call, in *wire.ReleaseRequest) error {
	delay, err := seconds("delay", in.Delay, 0, queue.MaxVisibilityTimeout)
	switch {
	case err != nil:
		return err
	case len(in.Reason) > wire.MaxReasonBytes || !utf8.ValidString(in.Reason):
		return queue.Invalid("reason", wire.MaxReasonBytes, "is longer than %d bytes", wire.MaxReasonBytes)
	case in.DeadLetter && in.Delay != nil:
		return queue.Invalid("delay", nil, "cannot be combined with dead_letter")
	}
	how := consume.ReleaseOptions{
		Delay: deref(delay), HasDelay: delay != nil, Reason: in.Reason, DeadLetter: in.DeadLetter,
		Uncounted: in.CountDelivery != nil && !*in.CountDelivery,
	}
	return s.each(c, in.Receipts, func(receipts []queue.Receipt) ([]error, error) {
		return s.Consume.Release(c.Context(), c.topic, c.subscription, receipts, how)
	})
}

func (s *server) extend(c *call, in *wire.ExtendRequest) error {
	if in.VisibilityTimeout == nil {
		return queue.Invalid("visibility_timeout", nil, "is required")
	}
	visibility, err := seconds("visibility_timeout", in.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout)
	if err != nil {
		return err
	}
	return s.each(c, in.Receipts, func(receipts []queue.Receipt) ([]error, error) {
		return s.Consume.Extend(c.Context(), c.topic, c.subscription, receipts, *visibility)
	})
}

// each settles receipts and sends a result for each. An invalid receipt does not affect the others.
func (s *server) each(c *call, texts []string, do func([]queue.Receipt) ([]error, error)) error {
	if err := between("receipts", len(texts), queue.MaxReceipts); err != nil {
		return err
	}
	r := parseReceipts("receipts", texts)
	if len(r.valid) > 0 {
		errs, err := do(r.valid)
		if err == nil {
			err = r.enter(c.w, errs)
		}
		if err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, http.StatusOK, wire.ReceiptsAnswer{Results: r.results})
}

// receipts are those of a call, with the result for each.
type receipts struct {
	results []wire.ReceiptResult
	valid   []queue.Receipt
	places  []int // of the valid ones, in the call
}

// parseReceipts parses the receipts of a field. The result of an invalid one is its error.
func parseReceipts(field string, texts []string) *receipts {
	r := &receipts{results: make([]wire.ReceiptResult, len(texts))}
	for i, text := range texts {
		receipt, err := queue.ParseReceipt(text)
		if err != nil {
			r.results[i].Error = wire.ErrorOf(renameField(err, "receipts", field+"["+strconv.Itoa(i)+"]"))
			continue
		}
		r.valid, r.places = append(r.valid, receipt), append(r.places, i)
	}
	return r
}

// enter enters what became of the valid receipts.
func (r *receipts) enter(w http.ResponseWriter, errs []error) error {
	if len(errs) != len(r.valid) {
		return &queue.Error{Op: "settle", Kind: queue.KindInternal, Message: "the results do not fit the receipts"}
	}
	for i, err := range errs {
		if err != nil {
			noteEntry(w, err)
			r.results[r.places[i]].Error = wire.ErrorOf(err)
		} else {
			r.results[r.places[i]].OK = true
		}
	}
	return nil
}
