package backlogcmd

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// nameFlags select a delayed message by its name.
type nameFlags struct{ name, key string }

func (f *nameFlags) preview(ctx context.Context, s *app.Connection, topic string) (*client.Received, error) {
	return s.Client.PreviewNamedWithKey(ctx, topic, f.name, []byte(f.key), 0)
}

// addNameFlag lets a command that takes TOPIC and optional IDs select a message by its name instead, and requires one of the two.
func addNameFlag(c *cobra.Command, f *nameFlags) *cobra.Command {
	c.Flags().StringVar(&f.name, "name", "", "select the message by its `name` instead of by its ID")
	c.Flags().StringVar(&f.key, "key-value", "", "in a job queue, the `key` of the job with that --name")
	validateArgs := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if err := validateArgs(c, args); err != nil {
			return err
		}
		switch byName := c.Flags().Changed("name"); {
		case byName && len(args) > 1:
			return exit.Usagef("specify either ID or --name, not both")
		case byName && f.name == "":
			return exit.Usagef("--name: must not be empty")
		case !byName && c.Flags().Changed("key-value"):
			return exit.Usagef("--key-value: needs --name")
		case !byName && len(args) == 1:
			return exit.Usagef("missing argument ID, or --name")
		}
		return app.RejectEmpty(c.Flags(), "key-value")
	}
	return c
}

// selectedID returns the ID in TOPIC [ID], or that of the waiting message with the given name.
func selectedID(ctx context.Context, s *app.Connection, args []string, by nameFlags) (string, error) {
	if by.name == "" {
		return args[1], nil
	}
	m, err := by.preview(ctx, s, args[0])
	if err != nil {
		return "", err
	}
	return m.DelayedID, nil
}

// suggestNameFlag adds a hint to the error of a request whose ID is malformed, and so is probably a name.
func suggestNameFlag(err error, id string) error {
	_, parseErr := queue.ParseDelayedID(id)
	if e, ok := errors.AsType[*client.APIError](err); ok && parseErr != nil && e.Field == "id" {
		e.Message += fmt.Sprintf("; if %q is the message's name, pass it with --name", id)
	}
	return err
}

func delayedReplace(env *app.Env) *cobra.Command {
	var name, key string
	var content contentFlags
	var delay, ttl units.Duration
	var deliverAt app.DeliverAt
	var c *cobra.Command
	c = env.APICommand("replace TOPIC --name NAME", "Schedule a message under a name, in place of the one that is waiting",
		func(ctx context.Context, s *app.Connection, args []string) (err error) {
			if name == "" {
				return exit.Usagef("--name: is required, and must not be empty")
			}
			if err := deliverAt.Validate(c.Flags()); err != nil {
				return err
			}
			m := client.Message{Key: []byte(key), DeliverAt: deliverAt.Time, TTL: ttl.D}
			if m.Body, err = content.readBody(env, c.Flags()); err != nil {
				return err
			}
			if m.Body == nil {
				return exit.Usagef("specify --body or --body-file: the new message keeps nothing of the old one")
			}
			if m.Headers, err = setting.Pairs("--header", content.headers); err != nil {
				return err
			}
			if delay.Given {
				m.Delay = &delay.D
			}
			result, err := s.Client.ReplaceNamed(ctx, args[0], name, m)
			if err != nil {
				return err
			}
			return printReplaced(s, name, &result)
		})
	c.Long = c.Short + `.

If no message of that name is waiting, the new one is simply scheduled. It is never dropped as a duplicate, and keeps
nothing of the old one. Without --delay or --deliver-at, the topic's default delay applies, which is normally none.`
	c.Example = `  spillway delayed replace mail --name cart/42 --delay 10m --body '{"cart":42}'
  spillway delayed replace mail --name visit/7 --deliver-at 'tomorrow 09:00' --body '{"visit":7}'`
	fs := c.Flags()
	fs.StringVar(&name, "name", "", "`name` of the message, at most 128 bytes")
	content.register(fs, "header as `name=value`; may be repeated")
	fs.StringVar(&key, "key-value", "", "`key` of the message; in a job queue, also of the one that it replaces")
	fs.Var(&delay, "delay", "delay, counted from now")
	deliverAt.Register(fs, "the message")
	fs.Var(&ttl, "ttl", "time to live, counted from now")
	return c
}

func printReplaced(s *app.Connection, name string, r *client.ReplaceResult) error {
	out := wire.ReplaceResult{Replaced: r.Replaced, ProduceResult: wire.ProduceResult{
		CreatedAt: render.TimeOf(r.Created), VisibleAt: render.TimeOf(r.Visible), ExpiresAt: render.TimeOf(r.Expires), Warnings: r.Warnings,
	}}
	var outcome string
	if r.ID.Segment == "" {
		out.DelayedID = r.Delayed.String()
		outcome = fmt.Sprintf("scheduled %q for %s", name, out.VisibleAt)
	} else {
		out.ID = r.ID.String()
		outcome = fmt.Sprintf("sent %q without a delay", name)
	}
	if r.Replaced {
		outcome += ", in place of the waiting message"
	}
	return s.PrintLine(out, "%s", outcome)
}
