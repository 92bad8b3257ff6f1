package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) getNamed(c *requestContext) error {
	key, err := c.query.key()
	if err != nil {
		return err
	}
	msg, err := s.sys.Named.Get(c.Context(), c.topic, c.query.text("name"), key, c.bodyBytes)
	if err != nil {
		return err
	}
	return s.writeDelayed(c, msg)
}

func (s *server) replaceNamed(c *requestContext) error {
	buf, err := s.readSend(c)
	if err != nil {
		return err
	}
	defer s.bodies.put(buf)
	if buf.Len() == 0 { // a forgotten body must not replace the waiting message with an empty one
		return queue.Invalid("request", nil, "must be a message as a JSON object")
	}
	var in wire.MessageIn
	if err := decodeJSON(c.Request, buf.Bytes(), &in, s.json.Decode); err != nil {
		return err
	}
	var m produce.Message
	if err := convertMessage(&in, &m); err != nil {
		return err
	}
	m.DedupID = c.query.text("name")
	if in.DedupID != "" && in.DedupID != m.DedupID {
		return queue.Invalid("dedup_id", nil, "must be omitted or equal to the name")
	}
	idempotency, err := jsonIdempotency(c.Request, nil, nil) // the service hashes the message itself
	if err != nil {
		return err
	}
	if err := validateJSONConditions(c, nil); err != nil {
		return err
	}
	result, err := s.sys.Named.Replace(c.Context(), c.topic, m, idempotency.IdempotencyKey)
	if err != nil {
		return err
	}
	if result.Replayed {
		c.w.Header().Set(wire.HeaderReplayed, "true")
	}
	return s.writeJSON(c.w, http.StatusOK, wire.ReplaceResult{ProduceResult: resultOf(&result.Run, "", 0), Replaced: result.Replaced})
}

func (s *server) cancelNamed(c *requestContext) error {
	idempotency, err := idempotencyOf(c.Request, nil, nil)
	if err != nil {
		return err
	}
	key, err := c.query.key()
	if err != nil {
		return err
	}
	return c.noContent(s.sys.Named.Cancel(c.Context(), c.topic, c.query.text("name"), key, idempotency.IdempotencyKey))
}
