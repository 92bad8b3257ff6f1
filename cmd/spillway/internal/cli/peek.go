package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (a *app) peekCommand() *cobra.Command {
	var o client.PeekOptions
	var segment, from, id string
	var headers []string
	var offset uint64
	var f searchFlags
	var c *cobra.Command
	c = a.apiCommand("peek TOPIC", "Show messages without claiming them", func(ctx context.Context, s *connection, args []string) (err error) {
		if c.Flags().Changed("id") {
			return peekMessage(ctx, s, args[0], id)
		}
		if err := cmp.Or(f.validate(), rejectEmpty(c.Flags(), "key"), rejectEmpty(c.Flags(), "text")); err != nil {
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
			p, err := a.parseTimePosition("--from", from)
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
			return a.searchTopic(ctx, s, args[0], o, f)
		}
		o.Limit, o.Cursor = min(f.limit, queue.MaxPageSize), f.cursor
		return s.printMessages(ctx, s.client.PeekAll(ctx, args[0], o), f.limit)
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
	fs.StringVar(&id, "id", "", "show the message with this `id`, its headers, and the stack trace of a dead letter")
	fs.StringVar(&segment, "segment", "", "`id` of the segment to read")
	fs.Uint64Var(&offset, "offset", 0, "offset in the segment to start at")
	fs.StringVar(&from, "from", "", "start with messages created at this `time`, or this long ago")
	fs.StringVar(&o.Subscription, "subscription", "", "show only messages that match the filter of the subscription with this `name`")
	fs.BoolVar(&o.IncludeDelayed, "include-delayed", false, "include messages that are not visible yet")
	fs.StringVar(&o.Key, "key", "", "show only messages with this `key`")
	fs.StringArrayVar(&headers, "header", nil, "show only messages with this header, as `name=value`")
	fs.StringVar(&o.Text, "text", "", "show only messages whose body contains this `text`, newest first")
	fs.BoolVar(&o.NewestFirst, "newest-first", false, "start with the newest message, and end at --from or --offset")
	f.register(fs, 10)
	notWith(c, "id", "segment", "offset", "from", "subscription", "include-delayed", "key", "header", "text", "newest-first", "max", "cursor")
	warnIneffective(c, []string{"budget"}, func(fs *pflag.FlagSet) bool {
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
func (a *app) searchTopic(ctx context.Context, s *connection, topic string, o client.PeekOptions, f searchFlags) error {
	found := search{searchFlags: f}
	err := s.printMessages(ctx, found.messages(func(cursor string, limit, budget int) (*client.Page, error) {
		o.Cursor, o.Limit, o.Budget = cursor, limit, budget
		return s.client.Peek(ctx, topic, o)
	}), 0)
	return a.notifyOnSuccess(err, "%s", found.summary())
}

// shownBody is the number of characters of a body that a table shows.
const shownBody = 60

func timeOf(t time.Time) wire.Time { return wire.Time(queue.MillisOf(t)) }

// idOf returns the ID of a message, or its delayed ID if it is not visible yet.
func idOf(m *client.Received) string {
	if m.DelayedID != "" {
		return m.DelayedID
	}
	return m.ID.String()
}

// bodyCell shortens a body to fit a table cell.
func bodyCell(body []byte) string {
	if !utf8.Valid(body) {
		return "(" + units.FormatBytes(float64(len(body))) + ", not text)"
	}
	// Shorten before replacing control characters, because the body may be large.
	return cell(shorten(string(body[:min(len(body), 4*shownBody)]), shownBody))
}

// printMessages prints at most limit messages, or all if limit is 0. JSON is streamed with one message per line, as
// consume prints it.
func (s *connection) printMessages(ctx context.Context, all iter.Seq2[*client.Received, error], limit int) error {
	if !s.json {
		list, err := collect(all, limit)
		if err != nil {
			return err
		}
		return printList(s, list, []string{"ID", "KEY", "CREATED", "VISIBLE", "SIZE", "BODY"}, func(m *client.Received) []any {
			return []any{idOf(m), keyCell(string(m.Key)), timeOf(m.Created), timeOf(m.Visible), m.Size, listedBody(m)}
		})
	}
	out := bufio.NewWriter(s.out)
	for m, err := range all {
		var body []byte
		if err == nil && m.Err == nil {
			body, err = m.Bytes(ctx)
		}
		if err == nil {
			err = writeLine(out, input.NewMessage(m, body, time.Now()))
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

// listedBody returns the table cell for a message's body, without fetching the body.
func listedBody(m *client.Received) string {
	switch {
	case m.Err != nil:
		return "(damaged)"
	case m.ByReference():
		return "(by reference)"
	case len(m.Body) == 0 && m.Size > 0:
		return "(unchanged)"
	}
	return bodyCell(m.Body)
}
