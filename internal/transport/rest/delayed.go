package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) listDelayed(c *requestContext) error {
	page, next, err := s.sys.Delay.List(c.Context(), c.topic, s.delayedListing(c, c.cursor, c.limit))
	if err != nil {
		return err
	}
	messages, err := s.delayedMessages(c, page...)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.DelayedList{Messages: messages, NextCursor: encodeCursor(next)})
}

func (s *server) getDelayed(c *requestContext) error {
	switch download, err := c.wantsDownload(); {
	case err != nil:
		return err
	case download:
		return s.downloadDelayed(c)
	}
	msg, err := s.sys.Delay.GetPrefix(c.Context(), c.topic, c.delayed, c.bodyBytes)
	if err != nil {
		return err
	}
	return s.writeDelayed(c, msg)
}

func (s *server) writeDelayed(c *requestContext, msg delay.Message) error {
	messages, err := s.delayedMessages(c, msg)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, messages[0])
}

func (s *server) editDelayed(c *requestContext, in *wire.DelayedPatch) (err error) {
	var edit delay.Edit
	if in.Body != nil || in.BodyBase64 != nil {
		body, err := bodyOf(in.Body, in.BodyBase64)
		if err != nil {
			return err
		}
		edit.Body = &body
	}
	if in.Headers != nil {
		if err := queue.ValidateHeaders("headers", in.Headers); err != nil {
			return err
		}
		edit.Headers = &in.Headers
	}
	if edit.Delay, err = seconds("delay", in.Delay, 0, queue.MaxMaxDelay); err != nil {
		return err
	}
	if edit.DeliverAt, err = deliverAtOf(in.DeliverAt, edit.Delay != nil); err != nil {
		return err
	}
	if edit == (delay.Edit{}) {
		return queue.Invalid("request", nil, "nothing to change: set body, headers, delay or deliver_at")
	}
	edit.IfVersion = deref(in.IfVersion)
	if in.IfVersion != nil && edit.IfVersion == "" {
		return queue.Invalid("if_version", nil, "is empty; pass the version of the message that was read, or omit it")
	}
	AddAuditDetails(c.w, "body_replaced", edit.Body != nil, "headers_replaced", edit.Headers != nil)
	if edit.Delay != nil {
		AddAuditDetails(c.w, "delay", amount.Text(*edit.Delay))
	}
	if edit.DeliverAt != 0 {
		AddAuditDetails(c.w, "deliver_at", edit.DeliverAt.String())
	}
	msg, err := s.sys.Delay.Edit(c.Context(), c.topic, c.delayed, edit)
	if err != nil {
		return err
	}
	if !c.mayReadMessages() {
		msg.Key, msg.Headers, msg.Body, msg.DedupID = nil, nil, nil, "" // the message may be another producer's
	}
	// The body is known only if the edit has set it.
	return s.writeJSON(c.w, http.StatusOK, delayedMessage(&msg, msg.Body != nil))
}

func (s *server) cancelDelayed(c *requestContext) error {
	idempotency, err := idempotencyOf(c.Request, nil, nil)
	if err != nil {
		return err
	}
	return c.noContent(s.sys.Delay.Cancel(c.Context(), c.topic, c.delayed, idempotency.IdempotencyKey))
}

func delayedMessage(m *delay.Message, body bool) wire.Message {
	out := wire.Message{
		DelayedID: m.ID.String(), Version: m.Version, Headers: m.Headers, DedupID: m.DedupID, CreatedAt: wire.Time(m.Created),
		VisibleAt: wire.Time(m.Visible), ExpiresAt: wire.Time(m.Expires), Size: wire.Of(m.Size),
	}
	markNamed(&out)
	out.Key, out.KeyBase64 = textOrBase64(m.Key)
	switch {
	case m.Err != nil:
		out.Error = wire.ErrorOf(m.Err)
	case body:
		out.Body, out.BodyBase64 = bodyText(m.Body)
	}
	return out
}
