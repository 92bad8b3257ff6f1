package rest

import (
	"encoding/base64"
	"slices"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// sendPage sends the messages of a read without a claim as JSON. env must have resume. A frame cannot represent a
// truncated body or an unreadable dead letter, so a page with those is converted in memory instead of being streamed.
func (s *server) sendPage(c *requestContext, deliveries []logview.Delivery, env envelope) error {
	if c.bodyBytes == nil && !slices.ContainsFunc(deliveries, func(d logview.Delivery) bool { return d.Unreadable }) {
		_, err := s.sendMessages(c.w, s.frames(c.Request, deliveries), env)
		return err
	}
	messages, unsent, err := s.convertPage(c, deliveries)
	if err != nil {
		return err
	}
	if unsent != nil {
		env.trailing, env.extraFields = nil, env.resume(*unsent)
	}
	env.trailing = append(messages, env.trailing...)
	_, err = s.sendMessages(c.w, nil, env)
	return err
}

// convertPage converts as many messages as fit in a response, but at least one, and reserves the memory of their JSON.
// unsent is the first message that does not fit, or nil.
func (s *server) convertPage(c *requestContext, deliveries []logview.Delivery) (out []wire.Message, unsent *queue.MessageID, err error) {
	encoded, used := s.buffer(), 0
	defer s.recycle(encoded)
	identify := s.addSQSMessageID(c)
	for _, d := range deliveries {
		for j, m := range s.convertDelivery(c, &d) {
			identify(&m)
			encoded.Reset()
			if err := encodeJSON(encoded, &m); err != nil {
				return nil, nil, err
			}
			tooLarge := s.remainingBytes(used) < encoded.Len()
			if tooLarge && len(out) > 0 {
				unsent = &queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)}
				return out, unsent, reserveMemory(c.w, c.Request, used)
			}
			if text := deref(m.Body); tooLarge && escapedLen(text) > base64.StdEncoding.EncodedLen(len(text)) {
				m.Body, m.BodyBase64 = nil, new(base64.StdEncoding.EncodeToString([]byte(text)))
			}
			out, used = append(out, m), used+encoded.Len()+len(",")
		}
	}
	return out, nil, reserveMemory(c.w, c.Request, used)
}

// convertDelivery returns one wire.Message for each message of a delivery.
func (s *server) convertDelivery(c *requestContext, d *logview.Delivery) (out []wire.Message) {
	f := s.frameOf(c.Request, d)
	if d.Prefixes != nil { // like a delivery by reference, it has an index without the bodies
		f.Payload, f.Reference = d.Index, &wire.FrameReference{}
	}
	framing.EachMessage(f, func(m wire.Delivered, err error) {
		switch {
		case d.Unreadable:
			m.Headers = f.Headers
			out = append(out, messageOf(f, &m, &queue.Error{Kind: queue.KindCorrupt, Message: "the message's data is damaged or missing"}))
		case d.Prefixes == nil || err != nil:
			out = append(out, messageOf(f, &m, err))
		default:
			out = append(out, prefixMessage(&m, d.Prefixes[len(out)].Data, d.Prefixes[len(out)].Size))
		}
	})
	return out
}

// prefixMessage converts a message with the beginning of its body. size is the length of the whole body.
func prefixMessage(m *wire.Delivered, prefix []byte, size int64) wire.Message {
	truncated := int64(len(prefix)) < size
	m.Body = prefix
	if truncated {
		m.Body = trimPartialRune(prefix)
	}
	out := messageOf(&wire.Frame{}, m, nil)
	if truncated {
		out.Truncated, out.Size = true, &size
	}
	return out
}

// trimPartialRune removes an incomplete character from the end of UTF-8 text that was cut, so that it stays text. It
// returns other data unchanged.
func trimPartialRune(b []byte) []byte {
	for i := len(b) - 1; i >= max(0, len(b)-utf8.UTFMax+1); i-- {
		if utf8.RuneStart(b[i]) && !utf8.FullRune(b[i:]) && utf8.Valid(b[:i]) {
			return b[:i]
		}
	}
	return b
}
