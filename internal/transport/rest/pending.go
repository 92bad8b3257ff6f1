package rest

import (
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/presence"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) listPending(c *requestContext) error {
	page, err := s.sys.Backlog.ListPending(c.Context(), backlog.PendingQuery{
		Topic: c.topic, Subscription: c.subscription, State: backlog.PendingState(c.query.text("state")), Limit: c.limit, Cursor: c.cursor,
	})
	if err != nil {
		return err
	}
	out := wire.PendingList{Messages: make([]wire.PendingMessage, len(page.Messages)), NextCursor: encodeCursor(page.Next)}
	consumers := s.sys.Diagnose.ConsumersOf(c.Context(), c.topic, c.subscription, page.Messages...)
	for i := range page.Messages {
		out.Messages[i] = pendingMessageOf(&page.Messages[i], consumers, c.mayReadMessages())
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) changePending(c *requestContext, in *wire.PendingRequest) error {
	if backlog.PendingAction(in.Action).Finishes() {
		if err := s.authorizeOption(c, "the action "+in.Action, RightAdmin); err != nil {
			return err
		}
	}
	cursor, err := decodeCursor(in.Cursor)
	if err != nil {
		return err
	}
	req := backlog.PendingChange{
		Topic: c.topic, Subscription: c.subscription, Action: backlog.PendingAction(in.Action),
		All: in.All, Cursor: cursor, State: backlog.PendingState(in.State), Reason: in.Reason, DryRun: in.DryRun,
	}
	res, unchanged, err := s.sys.JobQueues.ChangePending(c.Context(), req, in.IDs)
	AddAuditDetails(c.w, "action", in.Action, "messages", res.Changed) // a request that fails halfway may have changed some
	if len(in.IDs) > 0 {
		AddAuditDetails(c.w, "ids", audit.Text(strings.Join(in.IDs, ",")))
	}
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.PendingResult{Changed: res.Changed, Unchanged: unchanged, NextCursor: encodeCursor(res.Next)})
}

// pendingMessageOf converts an unfinished message. The key, the reason and the progress are included only with withContent.
func pendingMessageOf(m *backlog.PendingMessage, consumers presence.List, withContent bool) wire.PendingMessage {
	out := wire.PendingMessage{
		ID: m.ID.String(), JobID: m.JobID, State: string(m.State), Attempts: m.Attempts, Consumer: consumers.NameOf(m.Consumer),
		VisibleAt: wire.Time(m.Visible), ClaimExpiresAt: wire.Time(m.ClaimExpires), NextAttemptAt: wire.Time(m.NextAttempt),
		InFlightFor: m.InFlightFor.Seconds(), Overdue: m.Overdue, Behind: behindOf(m),
	}
	if withContent {
		out.Key, out.KeyBase64 = textOrBase64(m.Key)
		out.Reason, out.Progress = m.Reason, m.Progress
	}
	return out
}

func behindOf(m *backlog.PendingMessage) string {
	if m.Behind == nil {
		return ""
	}
	return m.Behind.String()
}
