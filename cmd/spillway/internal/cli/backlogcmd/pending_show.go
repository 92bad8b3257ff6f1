package backlogcmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/lib/sqsid"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func pendingShow(env *app.Env) *cobra.Command {
	c := env.APICommand("show TOPIC SUBSCRIPTION ID", "Show where one message stands in a subscription",
		func(ctx context.Context, s *app.Connection, args []string) error {
			if sqsid.Resembles(args[2]) {
				return exit.Usagef("%q looks like an SQS MessageId, but this command needs Spillway's ID; find that with: "+
					"spillway peek %s --text %[1]s; or, if the message failed: spillway dead-letters DEAD_LETTER_QUEUE --search %[1]s", args[2], args[0])
			}
			id := args[2]
			if !app.IsJobID(id) {
				return exit.Usagef("%q is not a message ID, as printed by spillway peek, or the ID that a send returned", id)
			}
			status, err := s.Client.GetMessageStatus(ctx, args[0], args[1], id)
			if err != nil {
				return err
			}
			text := describeMessageState(status)
			if status.Consumer != "" {
				text += "; claimed by " + status.Consumer
			}
			if status.Reason != "" && status.Outcome != wire.OutcomeRemoved {
				text += "; " + reasonLabel(status.Reason) + status.Reason
			}
			if status.ID != id {
				text += "; its message now has the ID " + status.ID
			}
			return s.PrintLine(status, "%s is %s", id, render.Printable(text))
		})
	c.Long = c.Short + ".\n\nA message is ready, in flight, delayed, waiting for a retry, finished, filtered out, or no longer stored.\n" +
		"For a finished message, the command says whether it was acknowledged, dead-lettered, cancelled or removed, if the server can tell.\n" +
		"ID may be a delayed ID. With --result-lookup, as in a job queue, it stays valid when the message is due or redriven."
	c.Example = "  spillway pending show orders billing 0123456789abcdef-7"
	return c
}

func describeMessageState(m *wire.MessageStatus) string {
	switch m.State {
	case wire.PendingInFlight:
		text := fmt.Sprintf("in flight until %s, in attempt %d", m.ClaimExpiresAt, m.Attempts)
		if held := render.InFlightFor(m.InFlightFor); held != "" {
			text += ", for at least " + held + " so far"
		}
		return text + render.HandlerState(m.Overdue, m.Behind)
	case wire.PendingWaiting:
		if m.Attempts == 0 && m.Reason == "" {
			return fmt.Sprintf("delayed: its first attempt is due at %s", m.NextAttemptAt)
		}
		return fmt.Sprintf("waiting for a retry: attempt %d is due at %s", m.Attempts+1, m.NextAttemptAt)
	case wire.MessageFinished:
		return "finished: " + describeOutcome(m)
	case wire.MessageFiltered:
		return "filtered out: this subscription does not receive it"
	case wire.MessageNotStored:
		return "no longer stored, or belongs to another topic"
	}
	return m.State
}

func describeOutcome(m *wire.MessageStatus) string {
	switch {
	case m.Outcome == wire.OutcomeAcknowledged:
		return "it was acknowledged by a consumer, or by an operator's skip"
	case m.Outcome == wire.OutcomeCancelled:
		return "it was cancelled"
	case m.Outcome == wire.OutcomeRemoved:
		return "it was removed, because " + cmp.Or(m.OutcomeDetail, "it was purged, skipped by a seek or has expired")
	case m.DeadLetter != nil:
		return fmt.Sprintf("it was dead-lettered at %s, as %s in topic %s", m.DeadLetter.MovedAt, m.DeadLetter.ID, m.DeadLetter.Topic)
	case m.Outcome == wire.OutcomeDeadLettered:
		return "it was dead-lettered"
	case m.OutcomeDetail != "":
		return "it is unknown whether it was acknowledged, because " + m.OutcomeDetail
	}
	return "it is unknown whether it was acknowledged, skipped or dead-lettered, or precedes the subscription's start"
}

func reasonLabel(reason string) string {
	if reason == queue.ReasonPostponed {
		return ""
	}
	return "last failure: "
}
