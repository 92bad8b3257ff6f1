package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
)

// loss describes what a command would destroy. It is also the JSON output of --dry-run.
type loss struct {
	DryRun bool `json:"dry_run"`
	// Messages counts the messages that would be dropped or skipped. Effect says if that is a bound or an estimate.
	Messages uint64 `json:"messages"`
	// Effect follows the words "This will" or "would".
	Effect string `json:"effect"`
}

// countLoss determines the loss of a command from its arguments, without changing anything.
type countLoss func(ctx context.Context, s *connection, args []string) (loss, error)

// destructive adds --dry-run and --yes to a command, and makes it ask on a terminal before it destroys messages. The
// question precedes the command, so it does not use up --timeout and is not repeated by a retry.
func (a *app) destructive(c *cobra.Command, count countLoss) *cobra.Command {
	var dryRun, yes bool
	c.Flags().BoolVar(&dryRun, "dry-run", false, "count the messages that would be lost, and change nothing")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Long = cmp.Or(c.Long, c.Short+".") + `

If standard input is a terminal, the command counts the messages that would be lost, and asks unless there are none.
Producers and consumers keep running, so the count can change while the question is open.`
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if !dryRun && (yes || !isTerminal(a.Stdin)) {
			return run(c, args)
		}
		ctx := c.Context()
		s, err := a.connect(ctx)
		if err != nil {
			return err
		}
		defer s.client.Close()
		var l loss
		err = a.request(ctx, s, func(ctx context.Context) (err error) {
			l, err = count(ctx, s, args)
			return err
		})
		switch code := exit.CodeOf(err); {
		case err != nil && (dryRun || code == exit.Usage || code == exit.NotFound || ctx.Err() != nil):
			return err
		case err != nil: // a damaged topic must still be deletable
			a.warn("could not count the messages: " + exit.Line(err, s.endpoint))
			err = a.confirm(ctx, `run "`+c.CommandPath()+" "+strings.Join(args, " ")+`", and lose an unknown number of messages`)
		case dryRun:
			l.DryRun = true
			return s.printLine(l, "would %s", l.Effect)
		case l.Messages > 0:
			err = a.confirm(ctx, l.Effect)
		}
		if err != nil {
			return err
		}
		return run(c, args)
	}
	return c
}
