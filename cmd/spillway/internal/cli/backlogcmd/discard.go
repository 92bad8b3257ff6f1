package backlogcmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DiscardCommand returns `spillway discard`.
func DiscardCommand(env *app.Env) *cobra.Command {
	f := &redriveFlags{req: client.RedriveRequest{Discard: true}}
	c := withRedriveFlags(env, f, &cobra.Command{
		Use: "discard TOPIC", Short: "Discard dead letters instead of redriving them",
		Long: `Acknowledge dead letters in a subscription of the dead-letter topic, so that they are no longer listed or redriven.
They stay stored until retention drops them. Messages that were sent to the topic directly are only discarded by --id.

A discard is a redrive without a destination: "spillway redrive list" shows it, and "spillway redrive cancel" stops it.
The command exits with 3 if its selection matches nothing.`,
		Example: `  spillway discard shop.failed --pattern 'Timeout: order *' --dry-run
  spillway discard shop.failed --search test-customer --until 7d`,
	})
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		n, err := countSelected(ctx, s, args[0], &f.req)
		return app.Loss{Messages: n, Effect: fmt.Sprintf("discard %s from the dead letters in %s", render.MessageCount(n), args[0])}, err
	})
}

// countSelected counts the messages that a redrive or discard selects. A filter that matches nothing is an error.
func countSelected(ctx context.Context, s *app.Connection, topic string, req *client.RedriveRequest) (uint64, error) {
	if err := queue.Whole("rate", req.Rate, 0, queue.MaxRedriveRate); err != nil {
		return 0, err
	}
	n, err := countMatches(ctx, s, topic, req)
	if err == nil && n == 0 && !req.Filter.SelectsAll() {
		err = nothingMatches(topic, &req.Filter)
	}
	return n, err
}

// countMatches lets the server count the messages if a listing can express the filter.
func countMatches(ctx context.Context, s *app.Connection, topic string, req *client.RedriveRequest) (n uint64, _ error) {
	f := &req.Filter
	selection := client.DeadLetterSelection{Subscription: req.Subscription, Pattern: f.Pattern, Search: f.Search}
	rest := *f
	rest.Pattern, rest.Search = "", ""
	if !rest.SelectsAll() {
		return countListed(ctx, s, topic, selection, req)
	}
	for more := true; more; more = selection.Cursor != "" {
		page, err := s.Client.DeadLetterPatterns(ctx, topic, selection)
		if err != nil {
			return 0, err
		}
		for _, group := range page.Reasons {
			if group.Reason != "" || req.To != "" {
				n += group.Messages
			}
		}
		selection.Cursor = page.NextCursor
	}
	return n, nil
}

// countListed lists a selection without its bodies, and counts the messages that meet the other conditions of req.
func countListed(
	ctx context.Context, s *app.Connection, topic string, selection client.DeadLetterSelection, req *client.RedriveRequest,
) (n uint64, _ error) {
	o := client.DeadLetterOptions{DeadLetterSelection: selection, Reason: req.Filter.Reason, BodyBytes: new(0), Limit: queue.MaxPageSize}
	for more := true; more; more = o.Cursor != "" {
		page, err := s.Client.DeadLetters(ctx, topic, o)
		if err != nil {
			return 0, err
		}
		for _, m := range page.Messages {
			if isSelected(m, req) {
				n++
			}
		}
		o.Cursor = page.NextCursor
	}
	return n, nil
}

func isSelected(m *client.Received, req *client.RedriveRequest) bool {
	f := &req.Filter
	headers := m.Headers()
	header := func(name string) (string, bool) {
		value, ok := headers[name]
		return value, ok
	}
	eligible := headers[queue.HeaderDeadReason] != "" || req.To != ""
	if f.IDs != nil {
		eligible = (eligible || req.Discard) && slices.Contains(f.IDs, m.ID.String())
	}
	failedAt := queue.Millis(m.Visible.UnixMilli())
	return eligible && failedAt >= f.From.Millis() && (f.Until == 0 || failedAt < f.Until.Millis()) &&
		(f.Key == "" || f.Key == string(m.Key)) && f.Headers.Match(header)
}
