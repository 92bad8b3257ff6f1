package topiccmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func subscriptionDismiss(env *app.Env) *cobra.Command {
	c := env.APICommand("dismiss TOPIC SUBSCRIPTION PROBLEM", "Dismiss the problem dropped, dead_letters or cursor_ahead",
		func(ctx context.Context, s *app.Connection, args []string) error {
			sub, err := s.Client.DismissProblem(ctx, args[0], args[1], args[2])
			if err != nil {
				return err
			}
			code, subject := args[2], render.Subject(args[:2]...)
			switch {
			case sub.Dismissed != nil && *sub.Dismissed:
				return s.PrintLine(sub, "dismissed the problem %s of %s", code, subject)
			case code == wire.ProblemCursorAhead:
				return s.PrintLine(sub, "nothing to dismiss: %s has no repaired cursor, and %s can be dismissed only after the repair", subject, code)
			}
			return s.PrintLine(sub, "nothing to dismiss: %s does not have the problem %s", subject, code)
		})
	c.Long = c.Short + `.

These problems describe past events, and are otherwise shown for a day. Dismissing one changes no message, and applies
to all users and alerts. The problem returns when further messages are dropped or become dead letters.
The problem cursor_ahead ends only after the cursor has been repaired. If there is nothing to dismiss, the command
says so and succeeds.`
	c.Example = "  spillway subscription dismiss orders billing dropped"
	return c
}
