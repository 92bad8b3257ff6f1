package cli

import (
	"context"

	"github.com/spf13/cobra"
)

func (a *app) subscriptionDismiss() *cobra.Command {
	c := a.apiCommand("dismiss TOPIC SUBSCRIPTION PROBLEM", "Dismiss the problem dropped, dead_letters or cursor_ahead",
		func(ctx context.Context, s *connection, args []string) error {
			sub, err := s.client.DismissProblem(ctx, args[0], args[1], args[2])
			if err != nil {
				return err
			}
			return s.printLine(sub, "dismissed the problem %s of %s", args[2], subject(args[:2]...))
		})
	c.Long = c.Short + `.

These problems describe past events, and are otherwise shown for a day. Dismissing one changes no message, and applies
to all users and alerts. The problem returns when further messages are dropped or become dead letters.
The problem cursor_ahead ends only after the cursor has been repaired.`
	c.Example = "  spillway subscription dismiss orders billing dropped"
	return c
}
