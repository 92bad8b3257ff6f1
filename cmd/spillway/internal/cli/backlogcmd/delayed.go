package backlogcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DelayedCommand returns `spillway delayed`.
func DelayedCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "delayed", Short: "List, change and cancel messages that are not visible yet"})
	c.AddCommand(delayedList(env), delayedEdit(env), env.Destructive(delayedCancel(env), cancelLoss))
	return c
}

func delayedList(env *app.Env) *cobra.Command {
	limit := 100
	var c *cobra.Command
	c = env.APICommand("list TOPIC", "List delayed messages in the order in which they are due",
		func(_ context.Context, s *app.Connection, args []string) error {
			if limit < 1 {
				return exit.Usagef("--max: must be at least 1")
			}
			ctx := c.Context() // see peek
			return printMessages(ctx, s, s.Client.ListDelayed(ctx, args[0]), limit)
		})
	c.Flags().IntVar(&limit, "max", limit, "maximum number of messages to show")
	return c
}

func delayedEdit(env *app.Env) *cobra.Command {
	var body, file string
	var headers []string
	var delay units.Duration
	var c *cobra.Command
	var edit client.DelayedEdit
	c = env.APICommand("edit TOPIC ID", "Change the body, headers or delay of a delayed message",
		func(ctx context.Context, s *app.Connection, args []string) (err error) {
			switch fs := c.Flags(); {
			case fs.Changed("body") && fs.Changed("body-file"):
				return exit.Usagef("--body cannot be used with --body-file")
			case fs.Changed("body"):
				edit.Body = append([]byte{}, body...)
			case fs.Changed("body-file") && edit.Body == nil: // a retry cannot read standard input again
				if edit.Body, err = readBody(env, file); err != nil {
					return err
				}
			}
			if edit.Headers, err = setting.Pairs("--header", headers); err != nil {
				return err
			}
			if delay.Given {
				edit.Delay = &delay.D
			}
			m, err := s.Client.EditDelayed(ctx, args[0], args[1], edit)
			if err != nil {
				return err
			}
			m.Body = edit.Body // the response omits the body
			return printMessages(ctx, s, func(yield func(*client.Received, error) bool) { yield(m, nil) }, 1)
		})
	c.Example = "  spillway delayed edit orders 1767225600000-0123456789abcdef-0 --delay 5m --body '{\"n\":2}'"
	fs := c.Flags()
	fs.StringVar(&body, "body", "", "new body")
	fs.StringVar(&file, "body-file", "", "`file` with the new body; - for standard input")
	fs.StringArrayVar(&headers, "header", nil, "header as `name=value`; may be repeated; replaces all existing headers")
	fs.Var(&delay, "delay", "new delay, counted from when the message was produced")
	return app.AsUpdate(c)
}

// readBody reads a message body from a file, or from standard input if path is "-".
func readBody(env *app.Env, path string) ([]byte, error) {
	r := env.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("--body-file: %w", err)
		}
		defer f.Close() //nolint:errcheck // it was only read
		r = f
	}
	body, err := io.ReadAll(io.LimitReader(r, queue.MaxInlineMessageBytes+1))
	if err != nil {
		return nil, fmt.Errorf("--body-file: %w", err)
	}
	if len(body) > queue.MaxInlineMessageBytes {
		return nil, exit.Usagef("--body-file: is longer than %d bytes", queue.MaxInlineMessageBytes)
	}
	return body, nil
}

func delayedCancel(env *app.Env) *cobra.Command {
	return env.APICommand("cancel TOPIC ID...", "Cancel delayed messages", func(ctx context.Context, s *app.Connection, args []string) error {
		ids := args[1:]
		var failed uint64
		var first error
		for _, id := range ids {
			if err := env.NotifyOnSuccess(s.Client.CancelDelayed(ctx, args[0], id), "cancelled delayed message %s", id); err != nil {
				failed++
				first = cmp.Or(first, err)
			}
		}
		if failed > 0 && len(ids) > 1 {
			return &exit.PartialError{Failed: failed, Total: uint64(len(ids)), What: "cancelled", First: first}
		}
		return first
	})
}

// cancelLoss counts the messages among TOPIC ID... that are still delayed. It fails if there is none.
func cancelLoss(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
	var n uint64
	var missing error
	for _, id := range slices.Compact(slices.Sorted(slices.Values(args[1:]))) {
		switch _, err := s.Client.PreviewDelayed(ctx, args[0], id, 0); exit.CodeOf(err) {
		case exit.OK:
			n++
		case exit.NotFound, exit.Conflict:
			missing = err
		default:
			return app.Loss{}, err
		}
	}
	if n == 0 {
		return app.Loss{}, missing
	}
	return app.Loss{Messages: n, Effect: fmt.Sprintf("permanently cancel %s of topic %s", render.Plural(n, "delayed message"), args[0])}, nil
}
