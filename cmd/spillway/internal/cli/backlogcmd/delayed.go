package backlogcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DelayedCommand returns `spillway delayed`.
func DelayedCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "delayed", Short: "List, change, replace and cancel messages that are not visible yet"})
	c.AddCommand(delayedList(env), delayedShow(env), delayedEdit(env), delayedReplace(env), delayedCancel(env))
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

func delayedShow(env *app.Env) *cobra.Command {
	var by nameFlags
	c := env.APICommand("show TOPIC [ID]", "Show one delayed message", func(ctx context.Context, s *app.Connection, args []string) (err error) {
		var m *client.Received
		if by.name != "" {
			m, err = s.Client.GetNamedWithKey(ctx, args[0], by.name, []byte(by.key))
		} else {
			m, err = s.Client.GetDelayed(ctx, args[0], args[1])
			err = suggestNameFlag(err, args[1])
		}
		if err != nil {
			return err
		}
		return printMessage(ctx, s, m)
	})
	c.Example = "  spillway delayed show mail --name cart/42"
	return addNameFlag(c, &by)
}

func printMessage(ctx context.Context, s *app.Connection, m *client.Received) error {
	return printMessages(ctx, s, func(yield func(*client.Received, error) bool) { yield(m, nil) }, 1)
}

func delayedEdit(env *app.Env) *cobra.Command {
	var by nameFlags
	var ifVersion string
	var content contentFlags
	var delay units.Duration
	var deliverAt app.DeliverAt
	var c *cobra.Command
	var edit client.DelayedEdit
	c = env.APICommand("edit TOPIC [ID]", "Change the body, headers or due time of a delayed message",
		func(ctx context.Context, s *app.Connection, args []string) (err error) {
			if err := deliverAt.Validate(c.Flags()); err != nil {
				return err
			}
			if edit.Body, err = content.readBody(env, c.Flags()); err != nil {
				return err
			}
			if edit.Headers, err = setting.Pairs("--header", content.headers); err != nil {
				return err
			}
			if delay.Given {
				edit.Delay = &delay.D
			}
			edit.DeliverAt = deliverAt.Time
			if c.Flags().Changed("if-version") {
				edit.IfVersion = &ifVersion
			}
			id, err := selectedID(ctx, s, args, by)
			if err != nil {
				return err
			}
			m, err := s.Client.EditDelayed(ctx, args[0], id, edit)
			if err != nil {
				return suggestNameFlag(err, id)
			}
			m.Body = edit.Body // the response omits the body
			return printMessage(ctx, s, m)
		})
	c.Example = "  spillway delayed edit orders 1767225600000-0123456789abcdef-0 --delay 5m --body '{\"n\":2}'"
	fs := c.Flags()
	content.register(fs, "header as `name=value`; may be repeated; replaces all existing headers")
	fs.Var(&delay, "delay", "new delay, counted from when the message was produced; 0s delivers it now")
	fs.StringVar(&ifVersion, "if-version", "", "fail unless the message still has this `version`, as delayed show --output json prints it")
	deliverAt.Register(fs, "the message")
	return app.AsUpdate(addNameFlag(c, &by), "name", "key-value", "if-version")
}

// contentFlags are the flags that give a delayed message its body and headers.
type contentFlags struct {
	body, file string
	headers    []string
	fileBody   []byte // kept, because a retry cannot read standard input again
}

func (f *contentFlags) register(fs *pflag.FlagSet, headerUsage string) {
	fs.StringVar(&f.body, "body", "", "new body")
	fs.StringVar(&f.file, "body-file", "", "`file` with the new body; - for standard input")
	fs.StringArrayVar(&f.headers, "header", nil, headerUsage)
}

// readBody returns the new body, or nil if the flags give none.
func (f *contentFlags) readBody(env *app.Env, fs *pflag.FlagSet) (_ []byte, err error) {
	switch {
	case fs.Changed("body") && fs.Changed("body-file"):
		return nil, exit.Usagef("--body cannot be used with --body-file")
	case fs.Changed("body"):
		return append([]byte{}, f.body...), nil
	case fs.Changed("body-file") && f.fileBody == nil:
		f.fileBody, err = readBodyFile(env, f.file)
	}
	return f.fileBody, err
}

// readBodyFile reads a message body from a file, or from standard input if path is "-".
func readBodyFile(env *app.Env, path string) ([]byte, error) {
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
	var by nameFlags
	c := env.APICommand("cancel TOPIC [ID]...", "Cancel delayed messages", func(ctx context.Context, s *app.Connection, args []string) error {
		warnIfUnknown := func(err error) error {
			if errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
				env.Notify("the message may have been cancelled; check before you retry: spillway delayed list %s", args[0])
			}
			return err
		}
		if by.name != "" {
			result, err := s.Client.CancelNamedWithKey(ctx, args[0], by.name, []byte(by.key))
			return env.NotifyOnSuccess(cmp.Or(warnIfUnknown(err), result.Reason), "cancelled delayed message %q", by.name)
		}
		ids := args[1:]
		var failed uint64
		var first error
		for _, id := range ids {
			if err := env.NotifyOnSuccess(warnIfUnknown(s.Client.CancelDelayed(ctx, args[0], id)), "cancelled delayed message %s", id); err != nil {
				failed++
				first = cmp.Or(first, suggestNameFlag(err, id))
			}
		}
		if failed > 0 && len(ids) > 1 {
			return &exit.PartialError{Failed: failed, Total: uint64(len(ids)), What: "cancelled", First: first}
		}
		return first
	})
	c.Example = "  spillway delayed cancel mail --name cart/42"
	return env.Destructive(addNameFlag(c, &by), func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		if by.name == "" {
			return cancelLoss(ctx, s, args)
		}
		_, err := by.preview(ctx, s, args[0])
		return app.Loss{Messages: 1, Effect: fmt.Sprintf("permanently cancel the delayed message %q of topic %s", by.name, args[0])}, err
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
			return app.Loss{}, suggestNameFlag(err, id)
		}
	}
	if n == 0 {
		return app.Loss{}, missing
	}
	return app.Loss{Messages: n, Effect: fmt.Sprintf("permanently cancel %s of topic %s", render.Plural(n, "delayed message"), args[0])}, nil
}
