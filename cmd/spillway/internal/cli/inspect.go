package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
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
			err = writeLine(out, input.MakeMessage(m, body, time.Now()))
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

func (a *app) delayedCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "delayed", Short: "List, change and cancel messages that are not visible yet"})
	c.AddCommand(a.delayedList(), a.delayedEdit(), a.delayedCancel())
	return c
}

func (a *app) delayedList() *cobra.Command {
	limit := 100
	var c *cobra.Command
	c = a.apiCommand("list TOPIC", "List delayed messages in the order in which they are due", func(_ context.Context, s *connection, args []string) error {
		if limit < 1 {
			return exit.Usagef("--max: must be at least 1")
		}
		ctx := c.Context() // see peek
		return s.printMessages(ctx, s.client.ListDelayed(ctx, args[0]), limit)
	})
	c.Flags().IntVar(&limit, "max", limit, "maximum number of messages to show")
	return c
}

func (a *app) delayedEdit() *cobra.Command {
	var body, file string
	var headers []string
	var delay units.Duration
	var c *cobra.Command
	var edit client.DelayedEdit
	c = a.apiCommand("edit TOPIC ID", "Change the body, headers or delay of a delayed message", func(ctx context.Context, s *connection, args []string) (err error) {
		switch fs := c.Flags(); {
		case fs.Changed("body") && fs.Changed("body-file"):
			return exit.Usagef("--body cannot be used with --body-file")
		case fs.Changed("body"):
			edit.Body = append([]byte{}, body...)
		case fs.Changed("body-file") && edit.Body == nil: // a retry cannot read standard input again
			if edit.Body, err = a.readBody(file); err != nil {
				return err
			}
		}
		if edit.Headers, err = pairs("--header", headers); err != nil {
			return err
		}
		if delay.Given {
			edit.Delay = &delay.D
		}
		m, err := s.client.EditDelayed(ctx, args[0], args[1], edit)
		if err != nil {
			return err
		}
		m.Body = edit.Body // the response omits the body
		return s.printMessages(ctx, func(yield func(*client.Received, error) bool) { yield(m, nil) }, 1)
	})
	c.Example = "  spillway delayed edit orders 1767225600000-0123456789abcdef-0 --delay 5m --body '{\"n\":2}'"
	fs := c.Flags()
	fs.StringVar(&body, "body", "", "new body")
	fs.StringVar(&file, "body-file", "", "`file` with the new body; - for standard input")
	fs.StringArrayVar(&headers, "header", nil, "header as `name=value`; may be repeated; replaces all existing headers")
	fs.Var(&delay, "delay", "new delay, counted from when the message was produced")
	return asUpdate(c)
}

// readBody reads a message body from a file, or from standard input if path is "-".
func (a *app) readBody(path string) ([]byte, error) {
	r := a.Stdin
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

func (a *app) delayedCancel() *cobra.Command {
	return a.apiCommand("cancel TOPIC ID...", "Cancel delayed messages", func(ctx context.Context, s *connection, args []string) error {
		ids := args[1:]
		var failed uint64
		var first error
		for _, id := range ids {
			if err := a.notifyOnSuccess(s.client.CancelDelayed(ctx, args[0], id), "cancelled delayed message %s", id); err != nil {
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
