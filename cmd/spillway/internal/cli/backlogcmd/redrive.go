package backlogcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type redriveFlags struct {
	app.ProgressFlags
	req         client.RedriveRequest
	from, until string
	headers     []string
	noWait      bool
	dryRun      bool

	sourceTopic, sourceSubscription string
}

// RedriveCommand returns `spillway redrive`.
func RedriveCommand(env *app.Env) *cobra.Command {
	var f redriveFlags
	c := withRedriveFlags(env, &f, &cobra.Command{
		Use: "redrive TOPIC", Short: "Send dead letters back to the subscriptions they failed in",
		Long: `Send each message of a dead-letter topic back to the subscription it failed in. Other subscriptions do not
receive it again.

The server does the work, and this command waits for it. If the command is interrupted, the redrive continues.
The command exits with 3 if its selection matches nothing.`,
		Example: `  spillway redrive shop.failed
  spillway redrive shop.failed --pattern 'Timeout: order *'
  spillway redrive shop.failed --from 2h --filter kind=refund --rate 50
  spillway redrive shop.failed --id 0123456789abcdef-7`,
	})
	c.Flags().StringVar(&f.req.To, "to", "", "move the messages to this `topic` instead, for all of its subscriptions")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "count the selected messages, and change nothing")
	c.AddCommand(
		env.APICommand("list TOPIC", "List the redrives of a topic, newest first", listRedrives),
		env.APICommand("show TOPIC ID", "Show the progress of a redrive", onRedrive((*client.Client).GetRedrive)),
		env.APICommand("cancel TOPIC ID", "Cancel a redrive; messages that were already moved are not moved back",
			onRedrive((*client.Client).CancelRedrive)),
	)
	return c
}

// withRedriveFlags completes the commands redrive and discard, which select messages in the same way.
func withRedriveFlags(env *app.Env, f *redriveFlags, c *cobra.Command) *cobra.Command {
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		err := app.RejectEmpty(c.Flags(), "reason", "pattern", "search", "key", "id", "from", "until", "source-topic", "source-subscription", "up-to")
		if !f.req.Discard {
			err = cmp.Or(err, app.RejectEmpty(c.Flags(), "to"))
		}
		return cmp.Or(err, parseRedriveFilter(env, f))
	}
	c.RunE = func(c *cobra.Command, args []string) error { return runRedrive(c.Context(), env, args[0], f) }
	flags := c.Flags()
	flags.StringVar(&f.req.Filter.Pattern, "pattern", "", patternUsage)
	flags.StringVar(&f.req.Filter.Search, "search", "", searchUsage)
	flags.StringVar(&f.sourceTopic, "source-topic", "", "only messages that failed in this `topic`")
	flags.StringVar(&f.sourceSubscription, "source-subscription", "", "only messages that failed in a subscription with this `name`")
	flags.StringVar(&f.req.Subscription, "subscription", "",
		"`name` of the subscription of TOPIC to take the messages from, if it has several")
	flags.StringVar(&f.req.Filter.Reason, "reason", "", "only messages with this `reason` in their header spillway-dead-letter-reason")
	flags.StringVar(&f.req.Filter.Key, "key", "", "only messages with this `key`")
	flags.StringArrayVar(&f.req.Filter.IDs, "id", nil, "only the message with this `id` in TOPIC, as dead-letters prints it, or of this job; may be repeated")
	flags.StringArrayVar(&f.headers, "filter", nil, "only messages whose headers match this `condition`, such as kind=new; may be repeated")
	flags.StringVar(&f.from, "from", "", "only messages that failed since this `time`, or this long ago")
	flags.StringVar(&f.until, "until", "", "only messages that failed before this `time`, or this long ago")
	flags.StringVar(&f.req.UpTo, "up-to", "", "only the messages that had arrived at an earlier count, which this `mark` from the console identifies")
	flags.IntVar(&f.req.Rate, "rate", 0, "process at most this `number` of messages per second")
	flags.BoolVar(&f.noWait, "no-wait", false, "return as soon as the server has started")
	f.Register(c)
	return env.WithArgs(c)
}

// parseRedriveFilter completes the filter of f.req.
func parseRedriveFilter(env *app.Env, f *redriveFlags) error {
	filter, err := queue.ParseFilter(f.headers)
	if err != nil {
		return exit.Usagef("--filter: %w", err)
	}
	for _, term := range f.headers {
		if one, err := queue.ParseFilter([]string{term}); err == nil && len(one.Headers) == 0 && f.req.Discard {
			return exit.Usagef("--filter is empty")
		}
	}
	headers := queue.HeaderFilter{}
	maps.Copy(headers, filter.Headers)
	for name, value := range map[string]string{queue.HeaderDeadSourceTopic: f.sourceTopic, queue.HeaderDeadSubscription: f.sourceSubscription} {
		if value == "" {
			continue
		}
		if headers[name] != nil {
			return exit.Usagef("--filter: a --source flag already selects by the header %s", name)
		}
		headers[name] = queue.Conditions{{Equals: &value}}
	}
	f.req.Filter.Headers = headers
	return cmp.Or(parseTimeBound(env, "--from", f.from, &f.req.Filter.From), parseTimeBound(env, "--until", f.until, &f.req.Filter.Until))
}

func runRedrive(ctx context.Context, env *app.Env, topic string, f *redriveFlags) error {
	s, err := env.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	if f.dryRun {
		return env.Request(ctx, s, func(ctx context.Context) error { return previewRedrive(ctx, s, topic, &f.req) })
	}
	var r *client.Redrive
	err = s.WithTimeout(ctx, func(ctx context.Context) (err error) {
		r, err = s.Client.StartRedrive(ctx, topic, f.req)
		return err
	})
	if err == nil && r.To != "" {
		warnWithoutSubscriptions(ctx, env, s, r.To)
	}
	if err == nil && !f.noWait {
		r, err = awaitRedrive(ctx, env, s, topic, r, f.Shown(env, false))
	}
	if err != nil || r.State == wire.RedriveDone && r.Moved+r.Discarded == 0 {
		notifyDeadLetterHint(ctx, env, s, topic, err)
	}
	if err != nil {
		return err
	}
	switch err := printRedrive(s, topic, r); {
	case err != nil || f.noWait:
		return err
	case r.MatchedNothing():
		return nothingMatches(topic, &r.Filter)
	case r.State != wire.RedriveDone || r.Skipped > 0:
		return fmt.Errorf("not all messages were %s: %s", redriveVerb(r), cmp.Or(r.Reason, "the "+redriveNoun(r)+" was cancelled"))
	}
	return nil
}

// previewRedrive prints how many messages a redrive would move and skip.
func previewRedrive(ctx context.Context, s *app.Connection, topic string, req *client.RedriveRequest) error {
	e, err := dryRunRedrive(ctx, s, topic, req)
	if err != nil {
		return err
	}
	effect := fmt.Sprintf("redrive %s from %s to %s%s", render.MessageCount(e.Messages), topic, cmp.Or(req.To, "where they failed"), skippedNote(e))
	return s.PrintLine(app.Loss{DryRun: true, Messages: e.Messages, Effect: effect}, "would %s", effect)
}

// dryRunRedrive requests the effect of a redrive or discard. A filter that leaves nothing to move is an error.
func dryRunRedrive(ctx context.Context, s *app.Connection, topic string, req *client.RedriveRequest) (*client.RedriveEffect, error) {
	e, err := s.Client.DryRunRedrive(ctx, topic, *req)
	if err != nil || e.Messages > 0 {
		return e, err
	}
	hint := deadLetterHint(ctx, s, topic)
	if e.Reason != "" && hint != "" {
		e.Reason += "; "
	}
	e.Reason += hint
	switch {
	case req.Filter.SelectsAll():
		return e, nil
	case e.Skipped > 0:
		return nil, &queue.Error{Op: "select dead letters", Subject: topic, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound, Message: e.Reason}
	case hint != "":
		return nil, fmt.Errorf("%w; %s", nothingMatches(topic, &req.Filter), hint)
	}
	return nil, nothingMatches(topic, &req.Filter)
}

func skippedNote(e *client.RedriveEffect) string {
	switch {
	case e.Skipped > 0:
		return fmt.Sprintf(", and skip %s (%s)", render.MessageCount(e.Skipped), e.Reason)
	case e.Reason != "": // see deadLetterHint
		return " (" + e.Reason + ")"
	}
	return ""
}

func nothingMatches(topic string, f *client.RedriveFilter) error {
	text := "no dead letter matches the selection"
	if f.Reason != "" || f.Pattern != "" {
		text += "; --reason and --pattern must match whole: use --search for a part, or pass --pattern a line of: spillway dead-letters " +
			topic + " --by-pattern"
	}
	return &queue.Error{Op: "select dead letters", Subject: topic, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound, Message: text}
}

func redriveNoun(r *client.Redrive) string {
	if r.Discard {
		return "discard"
	}
	return "redrive"
}

func redriveVerb(r *client.Redrive) string {
	if r.Discard {
		return "discarded"
	}
	return "moved"
}

// warnWithoutSubscriptions warns if redriven messages go to a topic that has no subscription to consume them.
func warnWithoutSubscriptions(ctx context.Context, env *app.Env, s *app.Connection, topic string) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	// The redrive is running, so a listing that fails must not fail the command.
	if found, err := app.Collect(s.Client.ListSubscriptions(ctx, topic), 1); err == nil && len(found) == 0 {
		env.Notify("topic %s has no subscription: the messages are stored there, but no consumer gets them until you create one that starts at earliest", topic)
	}
}

// parseTimeBound parses --from or --until. "--from earliest" and "--until latest" leave the range open.
func parseTimeBound(env *app.Env, flag, text string, into *wire.Time) error {
	if text == "" {
		return nil
	}
	at, err := env.ParseTimePosition(flag, text)
	*into = at.Time
	if at.Word != "" && (at.Word == client.Earliest) != (flag == "--from") {
		return exit.Usagef("%s %s selects nothing", flag, text)
	}
	return err
}

func awaitRedrive(
	ctx context.Context, env *app.Env, s *app.Connection, topic string, started *client.Redrive, shown bool,
) (r *client.Redrive, err error) {
	var last atomic.Pointer[client.Redrive]
	var bar *app.Progress
	last.Store(started)
	if shown && started.Left > 0 {
		bar = app.StartProgress(env.Stderr, int64(started.Left), false, func() (int64, string) {
			now := last.Load()
			return int64(started.Left - now.Left), render.MessageCount(now.Moved+now.Discarded) + " " + redriveVerb(now)
		})
	}
	err = env.RetryUnavailable(ctx, s, true, func() (err error) {
		r, err = s.Client.WaitForRedrive(ctx, topic, started.ID, last.Store)
		return err
	})
	bar.End()
	if err != nil {
		env.Notify("the %s continues; to stop it: spillway redrive cancel %s %s", redriveNoun(started), topic, started.ID)
	}
	return r, err
}

func onRedrive(
	do func(*client.Client, context.Context, string, string) (*client.Redrive, error)) func(context.Context, *app.Connection, []string,
) error {
	return func(ctx context.Context, s *app.Connection, args []string) error {
		r, err := do(s.Client, ctx, args[0], args[1])
		if err != nil {
			return err
		}
		return printRedrive(s, args[0], r)
	}
}

// printRedrive prints the progress of a redrive or discard. The text omits the secondary counts that are zero.
func printRedrive(s *app.Connection, topic string, r *client.Redrive) error {
	done := render.MessageCount(r.Moved + r.Discarded)
	switch {
	case r.Discard:
	case r.To != "":
		done += " to topic " + r.To
	case r.Moved == 1:
		done += " back to the subscription in which it failed"
	case r.Moved > 1:
		done += " back to the subscriptions in which they failed"
	}
	rows := [][2]any{{"id", r.ID}, {"state", r.State}, {"from", render.Subject(topic, r.Subscription)}, {redriveVerb(r), done}}
	if source := selectedSource(&r.Filter); source != "" {
		rows = append(rows, [2]any{"source", source})
	}
	if r.Left > 0 {
		rows = append(rows, [2]any{"left", render.MessageCount(r.Left) + ", not examined yet"})
	}
	if r.Unmatched > 0 {
		rows = append(rows, [2]any{"unmatched", render.MessageCount(r.Unmatched) + ", not selected"})
	}
	if r.Skipped > 0 {
		rows = append(rows, [2]any{"skipped", render.MessageCount(r.Skipped)})
	}
	if len(r.SkippedIDs) > 0 {
		rows = append(rows, [2]any{"not " + redriveVerb(r), strings.Join(r.SkippedIDs, " ")})
	}
	if r.Reason != "" {
		rows = append(rows, [2]any{"reason", r.Reason})
	}
	return s.Print(r, rows)
}

// selectedSource returns the topic and the subscription to whose dead letters a filter is limited, or "" if it takes those of any.
func selectedSource(f *client.RedriveFilter) string {
	var names []string
	for _, header := range []string{queue.HeaderDeadSourceTopic, queue.HeaderDeadSubscription} {
		if conditions := f.Headers[header]; len(conditions) == 1 && conditions[0].Equals != nil {
			names = append(names, *conditions[0].Equals)
		}
	}
	return strings.Join(names, "/")
}

func listRedrives(ctx context.Context, s *app.Connection, args []string) error {
	return app.PrintAll(s, s.Client.ListRedrives(ctx, args[0]),
		[]string{"ID", "STATE", "MOVED", "LEFT", "SKIPPED", "STARTED", "DISCARDED", "SOURCE"}, func(r *client.Redrive) []any {
			return []any{r.ID, r.State, r.Moved, r.Left, r.Skipped, r.CreatedAt, r.Discarded, selectedSource(&r.Filter)}
		})
}
