package outboxcmd

import (
	"context"
	"fmt"
	"math"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/store/pgoutbox"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rejectedRow is an entry of the JSON output of `spillway outbox rejected`.
type rejectedRow struct {
	ID         int64     `json:"id"`
	Topic      string    `json:"topic"`
	Key        string    `json:"key,omitempty"`
	Size       int64     `json:"size"`
	Code       string    `json:"code"`
	Reason     string    `json:"reason"`
	EnqueuedAt wire.Time `json:"enqueued_at"`
	RejectedAt wire.Time `json:"rejected_at"`
	Function   string    `json:"function"`
	Name       string    `json:"name,omitempty"`
}

// rejectedCommand returns a command that works on the rejected rows that its flags select.
func rejectedCommand(
	env *app.Env, name, short string, do func(context.Context, *app.Connection, *pgoutbox.DB, pgoutbox.Filter) error,
) *cobra.Command {
	var filter pgoutbox.Filter
	var c *cobra.Command
	c = databaseCommand(env, name, short, func(ctx context.Context, s *app.Connection, db *pgoutbox.DB) error {
		if err := app.RejectEmpty(c.Flags(), "topic"); err != nil {
			return err
		}
		return do(ctx, s, db, filter)
	})
	c.Flags().Int64SliceVar(&filter.IDs, "id", nil, "only the row with this `ID`; may be repeated")
	c.Flags().StringVar(&filter.Topic, "topic", "", "only the rows for this `topic`")
	return c
}

// eachRejected calls visit for up to limit rejected rows, oldest first.
func eachRejected(
	ctx context.Context, s *app.Connection, db *pgoutbox.DB, f pgoutbox.Filter, limit int, visit func(pgoutbox.Rejected),
) error {
	for after := int64(math.MinInt64); limit > 0; {
		page, err := within(ctx, s, func(ctx context.Context) ([]pgoutbox.Rejected, error) {
			return db.ListRejected(ctx, f, after, min(limit, queue.MaxPageSize))
		})
		if err != nil || len(page) == 0 {
			return err
		}
		for _, row := range page {
			visit(row)
		}
		after, limit = page[len(page)-1].ID, limit-len(page)
	}
	return nil
}

func outboxRejectedCommand(env *app.Env) *cobra.Command {
	var limit int
	list := func(ctx context.Context, s *app.Connection, db *pgoutbox.DB, filter pgoutbox.Filter) error {
		if err := app.CheckRange("--limit", limit, 1, 1_000_000); err != nil {
			return err
		}
		rows := []rejectedRow{}
		err := eachRejected(ctx, s, db, filter, limit+1, func(r pgoutbox.Rejected) {
			rows = append(rows, rejectedRow{
				r.ID, r.Topic, r.Key, r.Size, r.Code, r.Reason, render.TimeOf(r.EnqueuedAt), render.TimeOf(r.RejectedAt), r.Function, r.Name,
			})
		})
		if err != nil {
			return err
		}
		if len(rows) > limit {
			rows = rows[:limit]
			defer env.Notify("there are more rejected rows; raise --limit to list them")
		}
		columns := []string{"ID", "TOPIC", "KEY", "BYTES", "FUNCTION", "NAME", "REJECTED", "CODE", "REASON"}
		return app.PrintList(s, rows, columns, func(r rejectedRow) []any {
			return []any{r.ID, r.Topic, render.KeyCell(r.Key), r.Size, r.Function, render.KeyCell(r.Name), render.TimeAndAge(r.RejectedAt), r.Code, r.Reason}
		})
	}
	c := rejectedCommand(env, "rejected", "List the rows that could not be sent, with their reasons", list)
	c.Long = c.Short + `. A row with the code "held" waits behind a rejected row
with the same topic and key, because order matters on that topic. One with "held_name" waits behind a rejected
replace or cancel. The bodies are in the table spillway.outbox_rejected.`
	c.Flags().IntVar(&limit, "limit", 100, "list at most this `number` of rows")
	return c
}

func outboxRetryCommand(env *app.Env) *cobra.Command {
	retry := func(ctx context.Context, s *app.Connection, db *pgoutbox.DB, filter pgoutbox.Filter) error {
		n, err := within(ctx, s, func(ctx context.Context) (int64, error) { return db.Retry(ctx, filter) })
		if err != nil {
			return err
		}
		if n == 0 {
			return s.PrintLine(map[string]int64{"retried": 0}, "no rejected row matches")
		}
		return s.PrintLine(map[string]int64{"retried": n}, "marked %s for another attempt, which a running server makes",
			render.Plural(uint64(n), "rejected row"))
	}
	c := rejectedCommand(env, "retry", "Try to send rejected rows again", retry)
	c.Long = c.Short + `: all of them, unless --id or --topic selects some.
A row that still cannot be sent is rejected again. A server retries rows by itself when their topic appears or changes.`
	return c
}

func outboxDiscardCommand(env *app.Env) *cobra.Command {
	var dryRun, yes bool
	discard := func(ctx context.Context, s *app.Connection, db *pgoutbox.DB, filter pgoutbox.Filter) error {
		// Only the counted rows are deleted, and not those that are rejected while the question is open.
		var counted pgoutbox.Filter
		err := eachRejected(ctx, s, db, filter, math.MaxInt, func(r pgoutbox.Rejected) { counted.IDs = append(counted.IDs, r.ID) })
		if err != nil {
			return err
		}
		count := uint64(len(counted.IDs))
		effect := fmt.Sprintf("permanently delete %s from the outbox in %s", render.Plural(count, "rejected row"), db.Name())
		switch {
		case dryRun:
			return s.PrintLine(app.Loss{DryRun: true, Messages: count, Effect: effect}, "would %s", effect)
		case count == 0: // an empty filter would select every row
			return s.PrintLine(map[string]int64{"discarded": 0}, "no rejected row matches")
		case !yes:
			if err := env.Confirm(ctx, effect); err != nil {
				return err
			}
		}
		n, err := within(ctx, s, func(ctx context.Context) (int64, error) { return db.Discard(ctx, counted) })
		if err != nil {
			return err
		}
		return s.PrintLine(map[string]int64{"discarded": n}, "discarded %s", render.Plural(uint64(n), "rejected row"))
	}
	c := rejectedCommand(env, "discard", "Delete rejected rows", discard)
	c.Long = c.Short + `: all of them, including held rows, unless --id or --topic selects some.
To drop one row and send the rows that are held behind it, select it with --id.`
	c.Flags().BoolVar(&dryRun, "dry-run", false, "count the rows that would be deleted, and change nothing")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}
