package app

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Loss describes what a command would destroy. It is also the JSON output of --dry-run.
type Loss struct {
	DryRun bool `json:"dry_run"`
	// Messages counts the messages that would be dropped or skipped. Effect says if that is a bound.
	Messages uint64 `json:"messages"`
	// More means that Messages is a lower bound.
	More bool `json:"more,omitempty"`
	// Effect follows the words "This will" or "would".
	Effect string `json:"effect"`
	// Refused means that the server will refuse the command as it is given, so there is nothing to confirm.
	Refused bool `json:"-"`
	// Consequences, unless nil, describes what else the command would affect. It is called only if they are shown.
	Consequences func(context.Context) []string `json:"-"`
}

// CountLoss determines the loss of a command from its arguments, without changing anything.
type CountLoss func(ctx context.Context, s *Connection, args []string) (Loss, error)

// Destructive adds --dry-run and --yes to a command, and makes it ask on a terminal before it destroys messages. The
// question precedes the command, so it does not use up --timeout and is not repeated by a retry.
func (env *Env) Destructive(c *cobra.Command, count CountLoss) *cobra.Command {
	var dryRun, yes bool
	c.Flags().BoolVar(&dryRun, "dry-run", false, "count the messages that would be lost, and change nothing")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Long = cmp.Or(c.Long, c.Short+".") + `

If standard input is a terminal, the command counts the messages that would be lost, and asks unless there are none.
Producers and consumers keep running, so the count can change while the question is open.`
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if !dryRun && (yes || !IsTerminal(env.Stdin)) {
			return run(c, args)
		}
		ctx := c.Context()
		s, err := env.Connect(ctx)
		if err != nil {
			return err
		}
		defer s.Client.Close()
		var l Loss
		err = env.Request(ctx, s, func(ctx context.Context) (err error) {
			l, err = count(ctx, s, args)
			return err
		})
		asks := (l.Messages > 0 || l.More) && !l.Refused
		if err == nil && l.Consequences != nil && (dryRun || asks) {
			for _, line := range l.Consequences(ctx) {
				env.Notify("if you go ahead, %s", line)
			}
		}
		switch {
		case err != nil && (dryRun || changeWouldFail(err) || ctx.Err() != nil):
			return err
		case err != nil: // a damaged topic must still be deletable
			env.Warn("could not count the messages: " + exit.Line(err, s.Endpoint))
			err = env.Confirm(ctx, `run "`+c.CommandPath()+" "+strings.Join(args, " ")+`", and lose an unknown number of messages`)
		case dryRun:
			l.DryRun = true
			return s.PrintLine(l, "would %s", l.Effect)
		case asks:
			err = env.Confirm(ctx, l.Effect)
		}
		if err != nil {
			return err
		}
		return run(c, args)
	}
	return c
}

// changeWouldFail reports whether the error of a dry run also applies to the change itself.
func changeWouldFail(err error) bool {
	code := exit.CodeOf(err)
	return code == exit.Usage || code == exit.NotFound || errors.Is(err, client.ErrJobsRunning)
}
