package rest

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// flushBytes is how much of a response is buffered before it is sent.
	flushBytes = 64 << 10
	// messageOverhead is the approximate size of a message in JSON, without its body.
	messageOverhead = 512
)

func (s *server) claim(c *requestContext, in *wire.ClaimRequest) error {
	req, err := claimRequest(in)
	if err != nil {
		return err
	}
	req.Topic, req.Subscription = c.topic, c.subscription
	if req.Consumer, err = ConsumerName(c.Request, c.token()); err != nil {
		return err
	}
	if req.FreeSlots, err = parseFreeSlots(c.Header.Get(wire.HeaderFreeSlots)); err != nil {
		return err
	}
	if !req.ByReference {
		req.MaxBytes = s.memory.claimBytes(cmp.Or(req.MaxBytes, queue.DefaultClaimBytes))
	}
	acked := parseReceipts("ack", deref(in.Ack))
	req.Ack = acked.valid
	if id := c.Header.Get(wire.HeaderPollID); id != "" {
		key, err := newPollKey(c, wire.HeaderPollID, id)
		if err != nil {
			return err
		}
		ended, unregister := s.polls.register(key)
		defer unregister()
		req.EndWait = ended
	}
	var refusal error
	req.Wait, refusal = c.w.memory.admitClaim(req.Wait)
	claimed, err := s.sys.Consume.Claim(c.readContext(), req)
	if err != nil {
		return err
	}
	if refusal != nil && len(claimed.Deliveries) == 0 && !claimed.End && !claimed.More && !claimed.NeedsSlots {
		if len(deref(in.Ack)) == 0 {
			return refusal
		}
		claimed.More = true // an error would hide the results of the acks, so the next claim gets it
	}
	s.announceOwner(c) // the owner may have changed during the wait
	if s.PollPause > 0 {
		c.w.Header().Set(wire.HeaderPollPause, queue.Plain(s.PollPause.Seconds()))
		if s.PollPauseAfter > 0 {
			c.w.Header().Set(wire.HeaderPollPauseAfter, queue.Plain(s.PollPauseAfter.Seconds()))
		}
	}
	if claimed.DeliveryInterval > 0 {
		c.w.Header().Set(wire.HeaderDeliveryInterval, queue.Plain(claimed.DeliveryInterval.Seconds()))
	}
	if claimed.KeyInterval > 0 {
		c.w.Header().Set(wire.HeaderKeyInterval, queue.Plain(claimed.KeyInterval.Seconds()))
	}
	if features := framing.Features(claimed.Settings, s.sys.Consume.PaidRequests); len(features) > 0 {
		c.w.Header().Set(wire.HeaderFeatures, strings.Join(features, ","))
	}
	if claimed.NeedsSlots {
		c.w.Header().Set(wire.HeaderNeedsSlots, "true")
	}
	return s.sendClaimed(c, &claimed, acked)
}

// parseFreeSlots returns nil for an absent header.
func parseFreeSlots(header string) (slots *int, _ error) {
	if header != "" {
		n, err := strconv.Atoi(header)
		if err != nil || n < 0 {
			return nil, queue.Invalid(wire.HeaderFreeSlots, nil, "must be a whole number, 0 or more")
		}
		slots = &n
	}
	return slots, nil
}

// sendClaimed responds to a claim, and releases the messages that the client does not receive.
func (s *server) sendClaimed(c *requestContext, claimed *consume.Claimed, acked *receiptList) (err error) {
	frames := s.frames(c.Request, claimed.Deliveries)
	// If the client disconnected while it waited, the messages are released immediately and the delivery is not
	// counted. The same applies to messages that do not fit in the response.
	//
	// A response that was written completely and without an error counts as received: a client that closes its
	// connection right after the last byte is indistinguishable from one that disconnected earlier.
	delivered := false
	var unsent []queue.Receipt
	defer func() {
		if !delivered {
			unsent = receiptsOf(frames)
		}
		s.sys.Consume.Revert(c.Context(), c.topic, c.subscription, unsent, nil)
	}()
	if c.Context().Err() != nil {
		return &queue.Error{Op: "claim", Kind: queue.KindCanceled, Err: c.Context().Err()}
	}
	if err := acked.setResults(c.w, claimed.Acked); err != nil {
		return err
	}
	if unsent, err = s.deliver(c, frames, acked.results, claimed); err != nil {
		return &queue.Error{Op: "send claimed messages", Kind: queue.KindCanceled, Err: err}
	}
	delivered = true
	return nil
}

func claimRequest(in *wire.ClaimRequest) (consume.ClaimRequest, error) {
	var req consume.ClaimRequest
	if n := len(deref(in.Ack)); n > queue.MaxClaimReceipts {
		return req, queue.Invalid("ack", queue.MaxClaimReceipts, "must be at most %d receipts, not %d", queue.MaxClaimReceipts, n)
	}
	if n := in.MaxMessages; n != nil {
		if err := queue.Whole("max_messages", *n, 1, queue.MaxClaimMessages); err != nil {
			return req, err
		}
		req.MaxMessages = *n
	}
	if n := in.MaxBytes; n != nil {
		if err := queue.Whole("max_bytes", *n, 1, queue.MaxClaimBytes); err != nil {
			return req, err
		}
		req.MaxBytes = *n
	}
	wait, err := seconds("wait", in.Wait, 0, queue.MaxWait)
	if err != nil {
		return req, err
	}
	visibility, err := seconds("visibility_timeout", in.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout)
	if err != nil {
		return req, err
	}
	req.Wait, req.Visibility = deref(wait), deref(visibility)
	switch in.Deliver {
	case "", wire.DeliverInline:
	case wire.DeliverReference:
		req.ByReference = true
	case wire.DeliverAuto:
		req.LargeByReference = true
	default:
		return req, queue.Invalid("deliver", nil, `must be "inline", "reference" or "auto"`)
	}
	return req, nil
}

// deliver sends claimed messages as frames or JSON, with the results of the piggybacked acks. It returns the receipts
// of the messages that did not fit. An error means that the client did not receive the whole response.
func (s *server) deliver(
	c *requestContext, frames []*wire.Frame, acked []wire.ReceiptResult, claimed *consume.Claimed,
) (unsent []queue.Receipt, err error) {
	send, list := s.sendMessages, envelope{field: "messages"}
	if wantsFrames(c.Request) {
		send = s.sendFrames
		if len(acked) > 0 {
			c.w.Header().Set(wire.HeaderAcked, wire.FormatAcked(acked))
		}
	} else if len(acked) > 0 {
		results, err := json.Marshal(acked)
		if err != nil {
			return nil, err
		}
		list.extraFields = `,"acked":` + string(results)
	}
	if claimed.Paused {
		c.w.Header().Set(wire.HeaderPaused, "true")
		list.extraFields += `,"paused":true`
	}
	if claimed.More {
		c.w.Header().Set(wire.HeaderMore, "true")
		list.extraFields += `,"more":true`
	}
	if claimed.End {
		c.w.Header().Set(wire.HeaderEndOfTopic, "true")
		list.extraFields += `,"end":true`
	}
	if unsent, err = send(c.w, frames, list); err != nil {
		return nil, err
	}
	// Without a flush, the last bytes would be sent after the handler returns, and a write error would go unnoticed.
	// Writers that cannot flush (in tests and on Lambda) send everything at the end.
	if err := http.NewResponseController(c.w).Flush(); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return nil, err
	}
	return unsent, nil
}

func (s *server) ack(c *requestContext, in *wire.ReceiptsRequest) error {
	progress, err := parseProgress(in.Receipts, in.Progress)
	if err != nil {
		return err
	}
	if len(in.Results) > 0 {
		return s.ackWithResults(c, in, progress)
	}
	return s.respondPerReceipt(c, in.Receipts, queue.MaxReceipts, func(r *receiptList) ([]error, error) {
		s.sys.Consume.StoreLastProgress(c.Context(), c.topic, c.subscription, progress)
		return s.sys.Consume.AckAtIssuers(c.Context(), c.topic, c.subscription, r.valid)
	})
}

func (s *server) release(c *requestContext, in *wire.ReleaseRequest) error {
	delay, err := seconds("delay", in.Delay, 0, queue.MaxReleaseDelay)
	switch {
	case err != nil:
		return err
	case len(in.Reason) > wire.MaxReasonBytes || !utf8.ValidString(in.Reason):
		return queue.Invalid("reason", wire.MaxReasonBytes, "is longer than %d bytes", wire.MaxReasonBytes)
	case in.DeadLetter && in.Delay != nil:
		return queue.Invalid("delay", nil, "cannot be combined with dead_letter")
	}
	options := consume.ReleaseOptions{
		Delay: deref(delay), HasDelay: delay != nil, Reason: in.Reason, StackTrace: in.StackTrace, DeadLetter: in.DeadLetter,
		Uncounted: in.CountDelivery != nil && !*in.CountDelivery,
	}
	return s.settle(c, in.Receipts, func(at *consume.Service, receipts []queue.Receipt) ([]error, error) {
		return at.Release(c.Context(), c.topic, c.subscription, receipts, options)
	})
}

// settle applies do to the valid receipts, at the topics that issued them, and responds with a result for each receipt. An invalid
// receipt does not affect the others.
func (s *server) settle(c *requestContext, texts []string, do func(*consume.Service, []queue.Receipt) ([]error, error)) error {
	return s.respondPerReceipt(c, texts, queue.MaxReceipts, func(r *receiptList) ([]error, error) {
		return s.sys.Consume.AtIssuers(c.Context(), c.topic, c.subscription, r.valid,
			func(at *consume.Service, receipts []queue.Receipt, _ []int) ([]error, error) { return do(at, receipts) })
	})
}

// respondPerReceipt calls do for the valid ones of up to limit receipts, and responds with a result for each. do may add to the results.
func (s *server) respondPerReceipt(c *requestContext, texts []string, limit int, do func(*receiptList) ([]error, error)) error {
	results, err := s.perReceipt(c, texts, limit, do)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.ReceiptsAnswer{Results: results})
}

func (s *server) perReceipt(c *requestContext, texts []string, limit int, do func(*receiptList) ([]error, error)) ([]wire.ReceiptResult, error) {
	if err := validateCount("receipts", len(texts), limit); err != nil {
		return nil, err
	}
	consumer, err := ConsumerName(c.Request, c.token())
	r := parseReceipts("receipts", texts)
	if err != nil || len(r.valid) == 0 {
		return r.results, err
	}
	errs, err := do(r)
	if err != nil {
		return nil, err
	}
	s.noteConsumer(c, consumer)
	return r.results, r.setResults(c.w, errs)
}

// receiptList holds the receipts of a request and the result for each.
type receiptList struct {
	results []wire.ReceiptResult
	valid   []queue.Receipt
	indexes []int // the index in the request of each valid receipt
}

// parseReceipts parses the receipts in a field. The result of an invalid receipt is its parse error.
func parseReceipts(field string, texts []string) *receiptList {
	r := &receiptList{results: make([]wire.ReceiptResult, len(texts))}
	for i, text := range texts {
		receipt, err := queue.ParseReceipt(text)
		if err != nil {
			r.results[i].Error = wire.ErrorOf(renameField(err, "receipts", field+"["+strconv.Itoa(i)+"]"))
			continue
		}
		r.valid, r.indexes = append(r.valid, receipt), append(r.indexes, i)
	}
	return r
}

// setResults records the outcome of each valid receipt.
func (r *receiptList) setResults(w http.ResponseWriter, errs []error) error {
	if len(errs) != len(r.valid) {
		return &queue.Error{Op: "settle", Kind: queue.KindInternal, Message: "the number of results does not match the receipts"}
	}
	for i, err := range errs {
		if err != nil {
			recordEntryError(w, err)
			r.results[r.indexes[i]].Error = wire.ErrorOf(err)
		} else {
			r.results[r.indexes[i]].OK = true
		}
	}
	return nil
}
