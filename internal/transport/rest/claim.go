package rest

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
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

func (s *server) extend(c *requestContext, in *wire.ExtendRequest) error {
	if in.Check {
		return s.checkCancels(c, in)
	}
	onlyReports := len(in.Progress) > 0 && in.CountDelivery == nil && !in.Overdue
	if in.VisibilityTimeout == nil && in.Upload == nil && !in.Message && (!in.References && !onlyReports || in.Start != "") {
		return queue.Invalid("visibility_timeout", nil, "is required")
	}
	visibility, err := seconds("visibility_timeout", in.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout)
	if err != nil {
		return err
	}
	if in.Overdue {
		return s.reportOverdue(c, in, deref(visibility))
	}
	if in.CountDelivery != nil {
		return s.setExcuse(c, in, deref(visibility))
	}
	if in.Message {
		return s.readByReceipt(c, in, deref(visibility))
	}
	if in.Upload != nil {
		return s.uploadResult(c, in, deref(visibility))
	}
	if in.Start != "" {
		return s.start(c, in, *visibility)
	}
	if in.References {
		return s.renew(c, in, deref(visibility))
	}
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.ConfirmClaims(c.Context(), c.topic, c.subscription, receipts, deref(visibility))
	})
}

// reportOverdue extends claims, and records that their handlers ignore their timeout.
func (s *server) reportOverdue(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	if in.CountDelivery != nil || in.Upload != nil || in.Start != "" || in.References || in.Message {
		return queue.Invalid("overdue", nil, "cannot be combined with count_delivery, message, references, start or upload; send it in a request of its own")
	}
	return s.respondExtended(c, in, queue.MaxReceipts, func(at *consume.Service, receipts []queue.Receipt, _ []*wire.ReceiptResult) ([]error, error) {
		return at.ExtendOverdue(c.Context(), c.topic, c.subscription, receipts, visibility)
	})
}

// setExcuse extends claims, and records whether their expiry counts.
func (s *server) setExcuse(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	if in.Upload != nil || in.Start != "" || in.References || in.Message {
		return queue.Invalid("count_delivery", nil, "cannot be combined with message, references, start or upload; send it in a request of its own")
	}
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
	switch {
	case in.References || in.Start != "" || in.Upload != nil:
		return queue.Invalid("message", nil, "cannot be combined with references, start or upload")
	case len(in.Receipts) != 1:
		return queue.Invalid("receipts", 1, "must have exactly one entry, because message is set")
	}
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
	if err := validateCount("receipts", len(texts), limit); err != nil {
		return err
	}
	consumer, err := ConsumerName(c.Request, c.token())
	if err != nil {
		return err
	}
	r := parseReceipts("receipts", texts)
	if len(r.valid) > 0 {
		errs, err := do(r)
		if err == nil {
			s.noteConsumer(c, consumer)
			err = r.setResults(c.w, errs)
		}
		if err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, http.StatusOK, wire.ReceiptsAnswer{Results: r.results})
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
