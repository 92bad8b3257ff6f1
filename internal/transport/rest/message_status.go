package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) getMessageStatus(c *requestContext) error {
	m, err := s.sys.Lookup.MessageStatus(c.Context(), c.topic, c.subscription, c.PathValue("id"))
	if err != nil {
		return err
	}
	out := wire.MessageStatus{
		ID: c.PathValue("id"), State: string(m.State), Attempts: m.Attempts,
		ClaimExpiresAt: wire.Time(m.ClaimExpires), NextAttemptAt: wire.Time(m.NextAttempt),
		InFlightFor: m.InFlightFor.Seconds(), Overdue: m.Overdue, Behind: behindOf(&m.PendingMessage),
		Consumer: s.sys.Diagnose.ConsumersOf(c.Context(), c.topic, c.subscription, m.PendingMessage).NameOf(m.Consumer),
		Outcome:  m.Outcome.Kind, OutcomeDetail: m.Outcome.Detail,
	}
	if m.ID.Segment != "" {
		out.ID = m.ID.String()
	}
	out.DeadLetter = deadLetterOf(c, m.Outcome)
	if c.mayReadMessages() {
		out.Reason = m.Reason
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// deadLetterOf returns the place of an outcome's dead letter, if it has one that the caller may see.
func deadLetterOf(c *requestContext, o backlog.Outcome) *wire.DeadLetterLocation {
	if o.DeadLetter == nil || !c.visible().Covers(o.DeadLetterTopic) {
		return nil
	}
	return &wire.DeadLetterLocation{Topic: o.DeadLetterTopic, ID: o.DeadLetter.ID.String(), MovedAt: wire.Time(o.DeadLetter.MovedAt)}
}
