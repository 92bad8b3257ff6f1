package backlogcmd

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	patternUsage = "only messages whose reason has this `pattern`, exactly as dead-letters --by-pattern prints it"
	searchUsage  = "only messages with this `text` in their reason, stack trace, key or body, ignoring case, or with this ID, source ID, job ID or SQS MessageId"
)

// DeadLettersCommand returns `spillway dead-letters`.
func DeadLettersCommand(env *app.Env) *cobra.Command {
	var o client.DeadLetterOptions
	var f searchFlags
	var byReason, byPattern bool
	var c *cobra.Command
	c = env.APICommand("dead-letters TOPIC", "List the dead letters that have not been redriven, or count them by reason",
		func(_ context.Context, s *app.Connection, args []string) error {
			if err := cmp.Or(f.validate(), app.RejectEmpty(c.Flags(), "reason", "pattern", "search", "source-topic", "source-subscription")); err != nil {
				return err
			}
			ctx := c.Context() // see peek
			found := &search{searchFlags: f}
			var err error
			defer func() { // after the summary
				if !found.hasDeadLetters {
					notifyDeadLetterHint(ctx, env, s, args[0], err)
				}
			}()
			if byReason || byPattern {
				err = listDeadLetterReasons(ctx, s, args[0], o, found, byPattern)
			} else {
				err = listDeadLetters(ctx, s, args[0], o, found)
			}
			searched := cmp.Or(o.Search, o.Pattern, o.Reason, o.SourceTopic, o.SourceSubscription, f.cursor) != ""
			if !searched && found.cursor == "" { // a complete listing needs no summary
				return err
			}
			return env.NotifyOnSuccess(err, "%s", found.summary())
		})
	c.Long = c.Short + `.

TOPIC is the dead-letter topic. The list omits the messages that its subscription has finished, so it shows what
"spillway redrive" would consider. With --output json, it has the complete reasons and bodies.

A pattern has two kinds of placeholder. * stands only for one number, ID or email address. <value1>, <value2> and so on
stand for a whole quoted value, path, URL or network address, whatever it contains.`
	c.Example = `  spillway dead-letters shop.failed --by-pattern
  spillway dead-letters shop.failed --pattern 'Timeout: order *' --search customer-7
  spillway dead-letters shop.failed --reason 'card declined' --source-subscription billing`
	fs := c.Flags()
	fs.StringVar(&o.Subscription, "subscription", "", "`name` of the subscription of TOPIC whose position to use, if it has several")
	fs.StringVar(&o.SourceTopic, "source-topic", "", "only messages that failed in this `topic`")
	fs.StringVar(&o.SourceSubscription, "source-subscription", "", "only messages that failed in a subscription with this `name`")
	fs.StringVar(&o.Reason, "reason", "", "only messages with this `reason`")
	fs.BoolVar(&byReason, "by-reason", false, "count the messages of each reason instead of listing them")
	fs.BoolVar(&byPattern, "by-pattern", false, "like --by-reason, but ignore the numbers, IDs, quoted values, paths and addresses in reasons")
	fs.StringVar(&o.Pattern, "pattern", "", patternUsage)
	fs.StringVar(&o.Search, "search", "", searchUsage)
	f.register(fs, 100)
	app.NotWith(c, "by-reason", "max", "reason")
	app.NotWith(c, "by-pattern", "max", "reason", "by-reason")
	return c
}

func listDeadLetters(ctx context.Context, s *app.Connection, topic string, o client.DeadLetterOptions, found *search) error {
	all := found.messages(func(cursor string, limit, budget int) (*client.Page, error) {
		o.Cursor, o.Limit, o.Budget = cursor, limit, budget
		page, err := s.Client.DeadLetters(ctx, topic, o)
		if err != nil {
			return nil, err
		}
		for _, m := range page.Messages {
			found.hasDeadLetters = found.hasDeadLetters || m.Headers()[queue.HeaderDeadSourceTopic] != ""
		}
		return &page.Page, nil
	})
	if s.JSON {
		return printMessages(ctx, s, all, 0)
	}
	list, err := app.Collect(all, 0)
	if err != nil {
		return err
	}
	jobID := func(m *client.Received) string { return m.Headers()[queue.HeaderJobID] }
	return printWithJobs(s, list, []string{"ID", "KEY", "FAILED", "SOURCE", "ATTEMPTS", "REASON", "BODY"}, jobID, func(m *client.Received) []any {
		h := m.Headers()
		source := h[queue.HeaderDeadSourceTopic]
		if name := h[queue.HeaderDeadSubscription]; name != "" {
			source += "/" + name
		}
		reason := render.Shorten(h[queue.HeaderDeadReason], shownReason)
		return []any{m.ID, render.KeyCell(string(m.Key)), h[queue.HeaderDeadMoved], source, h[queue.HeaderDeadAttempts], reason, listedBody(m)}
	})
}

func listDeadLetterReasons(
	ctx context.Context, s *app.Connection, topic string, o client.DeadLetterOptions, found *search, byPattern bool,
) error {
	group, heading := s.Client.DeadLetterReasons, "REASON"
	if byPattern {
		group, heading = s.Client.DeadLetterPatterns, "PATTERN"
	}
	groups, index := []wire.DeadLetterReason{}, make(map[string]int)
	for more := true; more; {
		o.Cursor, o.Budget = found.cursor, found.remainingBudget()
		page, err := group(ctx, topic, o.DeadLetterSelection)
		if err != nil {
			return err
		}
		var messages uint64
		for _, r := range page.Reasons {
			messages += r.Messages
			found.hasDeadLetters = found.hasDeadLetters || r.Reason != ""
			if i, ok := index[r.Reason]; ok {
				g := &groups[i]
				g.Messages, g.FirstAt, g.LastAt = g.Messages+r.Messages, min(g.FirstAt, r.FirstAt), max(g.LastAt, r.LastAt)
				continue
			}
			index[r.Reason], groups = len(groups), append(groups, r)
		}
		more = found.advance(messages, page.Examined, page.NextCursor)
	}
	slices.SortStableFunc(groups, func(a, b wire.DeadLetterReason) int { return cmp.Compare(b.Messages, a.Messages) })
	// The reason is not shortened, so that it can be passed to --reason or --pattern.
	return app.PrintList(s, groups, []string{"MESSAGES", "FIRST", "LAST", heading}, func(r wire.DeadLetterReason) []any {
		return []any{r.Messages, r.FirstAt, r.LastAt, r.Reason}
	})
}
