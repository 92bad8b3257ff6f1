package rest

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// releaseTimeout bounds the release of messages that the caller did not receive.
	releaseTimeout = 5 * time.Second
	// flushBytes is how much of a response is buffered before it is sent.
	flushBytes = 64 << 10
	// messageRoom is about the size of a message in JSON without its body.
	messageRoom = 512
)

func (s *server) claim(c *call, in *wire.ClaimRequest) error {
	req, err := claimRequest(in)
	if err != nil {
		return err
	}
	req.Topic, req.Subscription = c.topic, c.subscription
	acked := parseReceipts("ack", deref(in.Ack))
	req.Ack = acked.valid
	claimed, err := s.Consume.Claim(c.reading(), req)
	if err != nil {
		return err
	}
	frames := s.frames(c.Request, claimed.Deliveries)
	// If the caller has disconnected while it waited, the messages are released at once, and the delivery is not
	// counted. The same happens to messages that did not fit into the response.
	//
	// Once the whole response has been written without an error it counts as received: a caller that closes its
	// connection right after the last byte cannot be told from one that disconnected before.
	delivered := false
	var left []queue.Receipt
	defer func() {
		if !delivered {
			left = receiptsOf(frames)
		}
		s.giveBack(c.Context(), c.topic, c.subscription, left)
	}()
	if c.Context().Err() != nil {
		return &queue.Error{Op: "claim", Kind: queue.KindCanceled, Err: c.Context().Err()}
	}
	if err := acked.enter(c.w, claimed.Acked); err != nil {
		return err
	}
	if left, err = s.deliver(c, frames, acked.results, &claimed); err != nil {
		return &queue.Error{Op: "answer claim", Kind: queue.KindCanceled, Err: err}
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
	default:
		return req, queue.Invalid("deliver", nil, `must be "inline" or "reference"`)
	}
	return req, nil
}

// giveBack releases claimed messages without counting the delivery.
func (s *server) giveBack(ctx context.Context, topic, sub string, receipts []queue.Receipt) {
	if len(receipts) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	// If this fails, the claim expires by itself.
	_, _ = s.Consume.Release(ctx, topic, sub, receipts, consume.ReleaseOptions{HasDelay: true, Uncounted: true})
}

// deliver sends deliveries, as frames or as JSON, with the results of what the claim acknowledged. It returns those that
// did not fit into the response. An error means that the caller did not receive all of it.
func (s *server) deliver(c *call, frames []*wire.Frame, acked []wire.ReceiptResult, claimed *consume.Claimed) (left []queue.Receipt, err error) {
	send, list := s.sendMessages, listing{field: "messages"}
	if wantsFrames(c.Request) {
		send = s.sendFrames
		if len(acked) > 0 {
			c.w.Header().Set(wire.HeaderAcked, wire.FormatAcked(acked))
		}
	} else if len(acked) > 0 {
		more, err := json.Marshal(acked)
		if err != nil {
			return nil, err
		}
		list.more = `,"acked":` + string(more)
	}
	if claimed.Paused {
		c.w.Header().Set(wire.HeaderPaused, "true")
		list.more += `,"paused":true`
	}
	if claimed.More {
		c.w.Header().Set(wire.HeaderMore, "true")
		list.more += `,"more":true`
	}
	if claimed.End {
		c.w.Header().Set(wire.HeaderEndOfTopic, "true")
		list.more += `,"end":true`
	}
	if left, err = send(c.w, frames, list); err != nil {
		return nil, err
	}
	// Otherwise the last bytes would be sent after the handler has returned, and an error would go unnoticed.
	if err := http.NewResponseController(c.w).Flush(); err != nil && !isUnsupported(err) {
		return nil, err
	}
	return left, nil
}

// listing is what surrounds a list of messages.
type listing struct {
	field string
	// more are further fields, as JSON, each with a comma before it.
	more string
	// after are further entries of the list.
	after []wire.Message
	// whole: the call fails unless all messages fit into Deps.MaxResponseBytes.
	whole bool
	// resume, if set, gives the fields that replace after and more if the messages from next on did not fit.
	resume func(next queue.MessageID) string
}
