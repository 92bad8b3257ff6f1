package backlogcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
)

// DiscardCommand returns `spillway discard`.
func DiscardCommand(env *app.Env) *cobra.Command {
	f := &redriveFlags{req: client.RedriveRequest{Discard: true}}
	c := withRedriveFlags(env, f, &cobra.Command{
		Use: "discard TOPIC", Short: "Discard dead letters instead of redriving them",
		Long: `Acknowledge dead letters in a subscription of the dead-letter topic, so that they are no longer listed or redriven.
They stay stored until retention drops them. Messages that were sent to the topic directly are only discarded by --id.

A discard is a redrive without a destination: "spillway redrive list" shows it, and "spillway redrive cancel" stops it.
If the command asks, it discards only the dead letters that had arrived when it counted them.
The command exits with 3 if its selection matches nothing.`,
		Example: `  spillway discard shop.failed --pattern 'Timeout: order *' --dry-run
  spillway discard shop.failed --search test-customer --until 7d`,
	})
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		e, err := dryRunRedrive(ctx, s, args[0], &f.req)
		if err != nil {
			return app.Loss{}, err
		}
		f.req.UpTo = e.UpTo
		effect := fmt.Sprintf("discard %s from the dead letters in %s%s", render.MessageCount(e.Messages), args[0], skippedNote(e))
		return app.Loss{Messages: e.Messages, Effect: effect}, nil
	})
}
