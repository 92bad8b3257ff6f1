package cli

import (
	"bufio"
	"context"
	"errors"
	"iter"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (a *app) peekCommand() *cobra.Command {
	var o client.PeekOptions
	var segment, from string
	var offset uint64
	limit := 10
	var c *cobra.Command
	c = a.apiCommand("peek TOPIC", "Show messages without claiming them", func(_ context.Context, s *connection, args []string) error {
		if limit < 1 {
			return exit.Usagef("--max: must be at least 1")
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
		o.Limit = min(limit, queue.MaxPageSize)
		ctx := c.Context() // --timeout applies to each page, not to the whole listing
		return s.printMessages(ctx, s.client.PeekAll(ctx, args[0], o), limit)
	})
	c.Example = "  spillway peek orders --from 1h --max 100 --include-delayed"
	fs := c.Flags()
	fs.StringVar(&segment, "segment", "", "`id` of the segment to read")
	fs.Uint64Var(&offset, "offset", 0, "offset in the segment to start at")
	fs.StringVar(&from, "from", "", "start with messages created at this `time`, or this long ago")
	fs.StringVar(&o.Subscription, "subscription", "", "show only messages that match the filter of the subscription with this `name`")
	fs.BoolVar(&o.IncludeDelayed, "include-delayed", false, "include messages that are not visible yet")
	fs.IntVar(&limit, "max", limit, "maximum number of messages to show")
	return c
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

// printMessages prints at most limit messages. JSON is streamed with one message per line, as consume prints it.
func (s *connection) printMessages(ctx context.Context, all iter.Seq2[*client.Received, error], limit int) error {
	if !s.json {
		list, err := collect(all, limit)
		if err != nil {
			return err
		}
		return printList(s, list, []string{"ID", "KEY", "CREATED", "VISIBLE", "SIZE", "BODY"}, func(m *client.Received) []any {
			return []any{idOf(m), string(m.Key), timeOf(m.Created), timeOf(m.Visible), m.Size, listedBody(m)}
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
		if limit--; limit == 0 {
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
