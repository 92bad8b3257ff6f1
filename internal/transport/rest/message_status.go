package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) getMessageStatus(c *requestContext) error {
	m, err := s.sys.Lookup.MessageStatus(c.Context(), c.topic, c.subscription, c.message)
	if err != nil {
		return err
	}
	out := wire.MessageStatus{
		ID: m.ID.String(), State: string(m.State), Attempts: m.Attempts,
		ClaimExpiresAt: wire.Time(m.ClaimExpires), NextAttemptAt: wire.Time(m.NextAttempt),
		InFlightFor: m.InFlightFor.Seconds(), Overdue: m.Overdue, Behind: behindOf(&m.PendingMessage),
		Consumer: s.sys.Diagnose.ConsumersOf(c.Context(), c.topic, c.subscription, m.PendingMessage).NameOf(m.Consumer),
		Outcome:  m.Outcome.Kind, OutcomeDetail: m.Outcome.Detail,
	}
	if dead := m.Outcome.DeadLetter; dead != nil && c.visible().Covers(m.Outcome.DeadLetterTopic) {
		out.DeadLetter = &wire.DeadLetterLocation{Topic: m.Outcome.DeadLetterTopic, ID: dead.ID.String(), MovedAt: wire.Time(dead.MovedAt)}
	}
	if c.mayReadMessages() {
		out.Reason = m.Reason
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
