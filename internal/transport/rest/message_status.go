package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) getMessageStatus(c *requestContext) error {
	m, err := s.sys.Backlog.MessageStatus(c.Context(), c.topic, c.subscription, c.message)
	if err != nil {
		return err
	}
	out := wire.MessageStatus{
		ID: m.ID.String(), State: string(m.State), Attempts: m.Attempts,
		ClaimExpiresAt: wire.Time(m.ClaimExpires), NextAttemptAt: wire.Time(m.NextAttempt),
		InFlightFor: m.InFlightFor.Seconds(),
		Consumer:    s.sys.Diagnose.ConsumersOf(c.Context(), c.topic, c.subscription, m).NameOf(m.Consumer),
	}
	if c.mayReadMessages() {
		out.Reason = m.Reason
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
