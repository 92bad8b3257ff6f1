package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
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
	if m.State == backlog.MessageFinished {
		outcome, err := s.sys.Backlog.MessageOutcome(c.Context(), c.topic, c.subscription, m)
		if err != nil {
			return err
		}
		out.Outcome, out.OutcomeDetail = outcome.Kind, outcome.Detail
		if dead := outcome.DeadLetter; dead != nil && c.visible().Covers(outcome.DeadLetterTopic) {
			out.DeadLetter = &wire.DeadLetterLocation{Topic: outcome.DeadLetterTopic, ID: dead.ID.String(), MovedAt: wire.Time(dead.MovedAt)}
			m.Reason = dead.Reason
		}
	}
	if c.mayReadMessages() {
		out.Reason = m.Reason
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
