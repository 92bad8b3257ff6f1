package backlogcmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PeekCommand returns `spillway peek`.
func PeekCommand(env *app.Env) *cobra.Command {
	var o client.PeekOptions
	var segment, from, id string
	var headers []string
	var offset uint64
	var f searchFlags
	var c *cobra.Command
	c = env.APICommand("peek TOPIC", "Show messages without claiming them",
		func(ctx context.Context, s *app.Connection, args []string) (err error) {
			if c.Flags().Changed("id") {
				return peekMessage(ctx, s, args[0], id)
			}
			if err := cmp.Or(f.validate(), app.RejectEmpty(c.Flags(), "key"), app.RejectEmpty(c.Flags(), "text")); err != nil {
				return err
			}
			if o.HeaderName, o.HeaderValue, err = singleHeader(headers); err != nil {
				return err
			}
			if offset > 0 && segment == "" {
				return exit.Usagef("--offset requires --segment, because each segment has its own offsets")
			}
			o.Segment, o.Offset = queue.SegmentID(segment), queue.Offset(offset)
			if from != "" {
				p, err := env.ParseTimePosition("--from", from)
				if err != nil {
					return err
				}
				if p.Word == client.Latest {
					return exit.Usagef("--from: there are no messages after the latest")
				}
				o.From = p.Time.Millis().Time()
			}
			ctx = c.Context() // --timeout applies to each page, not to the whole listing
			if o.Key != "" || o.HeaderName != "" || o.Text != "" || o.NewestFirst {
				return searchTopic(ctx, env, s, args[0], o, f)
			}
			o.Limit, o.Cursor = min(f.limit, queue.MaxPageSize), f.cursor
			return printMessages(ctx, s, s.Client.PeekAll(ctx, args[0], o), f.limit)
		})
	c.Long = c.Short + `.

With --text, --key or --header, the server searches the topic. A search examines at most --budget messages, reports how
many it has examined, and prints a --cursor with which to continue if it has not reached the end.

--text searches the first MiB of each body, ignores case, and starts with the newest message. "spillway pending show"
says what a subscription has done with a message that you have found.`
	c.Example = `  spillway peek orders --from 1h --max 100 --include-delayed
  spillway peek orders.failed --id 0123456789abcdef-7
  spillway peek orders --text 'order 1001'
  spillway peek orders --key c42 --header kind=refund --budget 50000`
	fs := c.Flags()
	fs.StringVar(&id, "id", "", "show the message or job with this `id`, its headers, and the stack trace of a dead letter")
	fs.StringVar(&segment, "segment", "", "`id` of the segment to read")
	fs.Uint64Var(&offset, "offset", 0, "offset in the segment to start at")
	fs.StringVar(&from, "from", "", "start with messages created at this `time`, or this long ago")
	fs.StringVar(&o.Subscription, "subscription", "", "show only messages that match the filter of the subscription with this `name`")
	fs.BoolVar(&o.IncludeDelayed, "include-delayed", false, "include messages that are not visible yet")
	fs.StringVar(&o.Key, "key", "", "show only messages with this `key`")
	fs.StringArrayVar(&headers, "header", nil, "show only messages with this header, as `name=value`")
	fs.StringVar(&o.Text, "text", "", "show only messages whose body contains this `text`, or whose SQS MessageId it is, newest first")
	fs.BoolVar(&o.NewestFirst, "newest-first", false, "start with the newest message, and end at --from or --offset")
	f.register(fs, 10)
	app.NotWith(c, "id", "segment", "offset", "from", "subscription", "include-delayed", "key", "header", "text", "newest-first", "max",
		"cursor")
	app.WarnIneffective(c, []string{"budget"}, func(fs *pflag.FlagSet) bool {
		return !slices.ContainsFunc([]string{"key", "header", "text", "newest-first"}, fs.Changed)
	}, "without --key, --header, --text or --newest-first")
	return c
}

// singleHeader parses --header. It rejects a second one, which a search cannot apply.
func singleHeader(args []string) (name, value string, err error) {
	if len(args) > 1 {
		return "", "", exit.Usagef("--header: a search takes only one header")
	}
	header, err := setting.Pairs("--header", args)
	for name, value := range header {
		return name, value, nil
	}
	return "", "", err
}

// searchTopic prints the messages that match o.
func searchTopic(ctx context.Context, env *app.Env, s *app.Connection, topic string, o client.PeekOptions, f searchFlags) error {
	found := search{searchFlags: f}
	err := printMessages(ctx, s, found.messages(func(cursor string, limit, budget int) (*client.Page, error) {
		o.Cursor, o.Limit, o.Budget = cursor, limit, budget
		return s.Client.Peek(ctx, topic, o)
	}), 0)
	return env.NotifyOnSuccess(err, "%s", found.summary())
}

// printMessages prints at most limit messages, or all if limit is 0. JSON is streamed with one message per line, as
// consume prints it.
func printMessages(ctx context.Context, s *app.Connection, all iter.Seq2[*client.Received, error], limit int) error {
	if !s.JSON {
		list, err := app.Collect(all, limit)
		if err != nil {
			return err
		}
		return printMessageTable(s, list)
	}
	out := bufio.NewWriter(s.Out)
	for m, err := range all {
		var body []byte
		if err == nil && m.Err == nil {
			body, err = m.Bytes(ctx)
		}
		if err == nil {
			err = app.WriteLine(out, input.NewMessage(m, body, time.Now()))
		}
		if err != nil {
			return errors.Join(err, out.Flush())
		}
		limit--
		if limit == 0 {
			break
		}
	}
	return out.Flush()
}

// printMessageTable prints messages as a table, which has a column of names if any delayed message has one.
func printMessageTable(s *app.Connection, list []*client.Received) error {
	columns := []string{"ID", "KEY", "CREATED", "VISIBLE", "SIZE"}
	hasNames := slices.ContainsFunc(list, func(m *client.Received) bool { return m.DelayedID != "" && m.DedupID != "" })
	if hasNames {
		columns = append(columns, "NAME")
	}
	return app.PrintList(s, list, append(columns, "BODY"), func(m *client.Received) []any {
		row := []any{render.IDOf(m), render.KeyCell(string(m.Key)), render.TimeOf(m.Created), render.TimeOf(m.Visible), m.Size}
		if hasNames {
			row = append(row, m.DedupID)
		}
		return append(row, listedBody(m))
	})
}

// listedBody returns the table cell for a message's body, without fetching the body.
func listedBody(m *client.Received) string {
	switch {
	case m.Err != nil:
		return "(damaged)"
	case m.ByReference():
		return "(by reference)"
	case len(m.Body) == 0 && m.Size > 0: // the response omits a delayed message's body if it is large, or if an edit did not change it
		return "(not shown)"
	}
	return render.BodyCell(m.Body)
}
