package statuscmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StatusCommand returns `spillway status`.
func StatusCommand(env *app.Env) *cobra.Command {
	wait := units.NewDuration(defaultOverviewWait)
	var check HealthCheck
	var selection client.OverviewOptions
	var c *cobra.Command
	all := env.ConnectedCommand("status", "", func(ctx context.Context, s *app.Connection, _ []string) error {
		w := overviewWait{wait: wait.D}
		switch {
		case c.Flags().Changed("timeout"): // a health check may rely on ending in that time
			w.wait = min(w.wait, s.Timeout/2)
		case !c.Flags().Changed("wait"):
			w.limit = maxOverviewWait
		}
		return showOverview(ctx, env, s, selection, w, &check)
	})
	topic := env.APICommand("status TOPIC", "", func(ctx context.Context, s *app.Connection, args []string) error {
		defer checkDisk(ctx, env, s, &check)
		return showTopicStatus(ctx, env, s, args[0], &check)
	})
	subscription := env.APICommand("status TOPIC SUBSCRIPTION", "", func(ctx context.Context, s *app.Connection, args []string) error {
		defer checkDisk(ctx, env, s, &check)
		sub, err := s.Client.GetSubscription(ctx, args[0], args[1])
		if err != nil {
			return err
		}
		check.addSubscription(sub)
		defer notifyOfDelayedInTopic(ctx, env, s, sub)
		return topiccmd.PrintSubscriptionStatus(s, sub)
	})
	c = app.ByArguments("status [TOPIC] [SUBSCRIPTION]", "Show all subscriptions, worst first, or the details of a topic or subscription",
		all, topic, subscription)
	AddFailOn(env, c, &check)
	c.Long = `Without arguments, list all subscriptions with their problems, worst first. WAITING counts the messages that wait for a
retry. The rows come from the server's cache, and CHECKED gives their age. With --output json, the result is the list of
topics by name, and each topic that the server has checked has its rows in "subscriptions". Problems of the server
follow on standard error: its certificate, a full disk, outboxes, messages lost in a failover, and a closed deletion gate.

With a topic or an SQS queue, show the problems of its subscriptions and what to do about them, then each subscription's
message counts, then a summary of the topic. With a subscription too, show that subscription's problems, oldest unfinished
message, counts, main settings and consumers. "topic show" and "subscription show" print every setting, and so does
--output json.

The exit code is 0 even if there are problems. With --fail-on, it is 7 if there is a problem of at least that severity,
and otherwise 5 if some subscriptions could not be checked. Rows that --filter or --search omit do not count.
Problems of the server count whatever those flags select. With a topic, only those of the disk and the deletion gate
do; with a subscription, only those of the disk.
Notices, which name the attributes of SQS queues and SNS topics that have no effect, never count.
Nor do explanations, such as a backoff or a pause: they have the severity info
until messages take longer than the subscription's --max-latency.`
	c.Example = `  spillway status
  spillway status --filter problems --sort oldest_age
  spillway status orders billing`
	c.Flags().Var(&wait, "wait", "without arguments: how long to wait for the server to check all topics; unless set, up to 2m while it makes progress")
	addSelectionFlags(c, &selection)
	return c
}

func showOverview(
	ctx context.Context, env *app.Env, s *app.Connection, selection client.OverviewOptions, wait overviewWait, check *HealthCheck,
) error {
	overview, err := readOverview(ctx, env, s, selection, wait)
	if err != nil && hasSelection(selection) {
		return err // the topic list cannot replace a selection
	}
	if ctx.Err() != nil && err != nil || errors.Is(err, context.DeadlineExceeded) || queue.Is(err, queue.KindUnavailable) {
		return err
	}
	check.addOverview(overview)
	if err == nil {
		defer notifyOfServerProblems(env, overview.Problems)
	}
	if err == nil && !s.JSON {
		columns, cells := overviewTable(overview.Rows)
		columns, cells = render.WithEndpointColumn(overview.Rows, columns, cells,
			func(row wire.OverviewRow) *wire.SNSSubscriber { return row.SNS })
		if err := app.PrintList(s, overview.Rows, columns, cells); err != nil {
			return err
		}
		env.NotifyAll(noticeSummary(overview.Rows))
		notifyOfDelayedInOverview(env, overview.Rows)
		env.NotifyAll(overviewSummary(overview, selection))
		return nil
	}
	// The topic list needs no further right, and is what scripts read from the JSON.
	var topics []*client.TopicEntry
	listErr := env.Request(ctx, s, func(ctx context.Context) (err error) {
		topics, err = app.Collect(s.Client.ListTopics(ctx, ""), 0)
		return err
	})
	if listErr != nil {
		return listErr
	}
	if err != nil {
		env.Notify("listing only the topics: %s", exit.Line(err, s.Endpoint))
		return topiccmd.PrintTopics(s, topics)
	}
	if hasSelection(selection) {
		topics = topicsOfRows(topics, overview.Rows)
	}
	return s.PrintResult(s.Out, withSubscriptions(topics, overview.Rows), nil)
}

// notifyOfServerProblems uses standard error, because scripts expect only subscriptions in the table and the JSON.
func notifyOfServerProblems(env *app.Env, problems []wire.Problem) {
	for i := range problems {
		env.Notify("%s", strings.TrimSpace(render.ProblemSection(&problems[i], "")))
	}
}

// readOverview returns all pages of the overview, after waiting for the server to check every topic.
func readOverview(ctx context.Context, env *app.Env, s *app.Connection, o client.OverviewOptions, wait overviewWait) (*wire.Overview, error) {
	o.Limit = queue.MaxPageSize
	request := func() (page *wire.Overview, err error) {
		err = env.Request(ctx, s, func(ctx context.Context) (err error) {
			page, err = s.Client.Overview(ctx, o)
			return err
		})
		return page, err
	}
	overview, err := wait.poll(ctx, env.Notify, request)
	if err != nil {
		return nil, err
	}
	for o.Cursor = overview.NextCursor; o.Cursor != ""; {
		page, err := request()
		if err != nil {
			return nil, err
		}
		overview.Rows, o.Cursor = append(overview.Rows, page.Rows...), page.NextCursor
	}
	// A refresh between two pages can move a row to a later page.
	seen := make(map[[2]string]bool, len(overview.Rows))
	overview.Rows = slices.DeleteFunc(overview.Rows, func(row wire.OverviewRow) bool {
		name := [2]string{row.Topic, row.Subscription}
		repeated := seen[name]
		seen[name] = true
		return repeated
	})
	return overview, nil
}

var overviewColumns = []string{"TOPIC", "SUBSCRIPTION", "PROBLEMS", "READY", "IN FLIGHT", "WAITING", "DEAD LETTERS", "OLDEST", "CHECKED"}

// overviewTable adds the column SEVERITY if a row has an error or a warning. It follows the others, because scripts read those.
func overviewTable(rows []wire.OverviewRow) ([]string, func(wire.OverviewRow) []any) {
	if !slices.ContainsFunc(rows, func(row wire.OverviewRow) bool { return worstSeverity(row) != "" }) {
		return overviewColumns, overviewCells
	}
	return append(slices.Clip(overviewColumns), "SEVERITY"), func(row wire.OverviewRow) []any {
		return append(overviewCells(row), worstSeverity(row))
	}
}

// worstSeverity returns "" if the row has neither an error nor a warning.
func worstSeverity(row wire.OverviewRow) string {
	for _, severity := range []string{wire.SeverityError, wire.SeverityWarning} {
		if slices.ContainsFunc(row.Problems, func(p wire.Problem) bool { return p.Severity == severity }) {
			return severity
		}
	}
	return ""
}

func overviewCells(row wire.OverviewRow) []any {
	var problems []string
	for i, label := range render.ProblemLabels(row.Problems) {
		if !row.Problems[i].Harmful() {
			label = "(" + label + ")"
		}
		if !slices.Contains(problems, label) { // a topic has a problem for each of its schedules and reader groups
			problems = append(problems, label)
		}
	}
	if row.Error != nil {
		problems = append(problems, "check_failed")
	}
	checked := ""
	if row.CheckedAt != 0 {
		checked = render.WholeSeconds(&row.Age)
	}
	if row.Subscription == "" || row.CheckedAt == 0 {
		return []any{row.Topic, row.Subscription, strings.Join(problems, ","), "", "", "", "", "", checked}
	}
	return []any{
		row.Topic, row.Subscription, strings.Join(problems, ","), topiccmd.ReadyCell(row.Ready, row.ReadyIsUpperBound), row.InFlight, row.Delayed,
		deadLettersCell(&row), render.WholeSeconds(row.OldestAge), checked,
	}
}

// deadLettersCell also names the dead-letter topic, which the commands for dead letters need.
func deadLettersCell(row *wire.OverviewRow) any {
	if row.DeadLetters == nil || *row.DeadLetters == 0 {
		return render.Optional(row.DeadLetters)
	}
	return fmt.Sprintf("%v in %s", topiccmd.ReadyCell(*row.DeadLetters, row.DeadLettersIsUpperBound), row.DeadLetterTopic)
}

// overviewSummary returns the notices that follow the table. The last one is the command that explains the worst problem.
func overviewSummary(o *wire.Overview, selection client.OverviewOptions) []string {
	t := &o.Totals
	if t.Topics == 0 && !t.MoreTopics {
		if selection.Search != "" {
			return []string{"no name matches --search"}
		}
		return []string{"there are no topics; create one with: spillway topic create NAME"}
	}
	lines := []string{fmt.Sprintf("%s in %s, %s with problems%s; the oldest row was checked %s ago",
		render.Plural(uint64(t.Subscriptions), "subscription"), render.Plural(uint64(t.Topics), "topic"),
		problemCount(o), waitingCount(o.Rows), render.WholeSeconds(&t.Age))}
	if t.Unchecked > 0 || t.MoreTopics {
		count := render.Plural(uint64(t.Unchecked), "topic")
		if t.MoreTopics {
			count = "more than " + count
		}
		lines = append(lines, "not checked yet: "+count+"; run the command again, or raise --wait")
	}
	if i := slices.IndexFunc(o.Rows, hasProblem); i >= 0 {
		which := "worst"
		if selection.Sort != "" {
			which = "first"
		}
		lines = append(lines, "to see the cause of the "+which+" problem: "+render.CommandOn("status", o.Rows[i].Topic, o.Rows[i].Subscription))
	} else if i := slices.IndexFunc(o.Rows, func(row wire.OverviewRow) bool { return len(row.Problems) > 0 }); i >= 0 {
		lines = append(lines, "codes in parentheses only explain why messages wait; for details: "+
			render.CommandOn("status", o.Rows[i].Topic, o.Rows[i].Subscription))
	}
	return lines
}

func hasProblem(row wire.OverviewRow) bool {
	return slices.ContainsFunc(row.Problems, wire.Problem.Harmful) || row.Error != nil
}

// problemCount says how many subscriptions and topics have problems. The server's total counts only subscriptions, but a
// topic without any has a row of its own.
func problemCount(o *wire.Overview) string {
	subscriptions := uint64(o.Totals.WithProblems)
	var topics uint64
	for _, row := range o.Rows {
		if row.Subscription == "" && hasProblem(row) {
			topics++
		}
	}
	switch {
	case topics == 0:
		return units.Group(subscriptions)
	case subscriptions == 0:
		return render.Plural(topics, "topic")
	}
	return render.Plural(subscriptions, "subscription") + " and " + render.Plural(topics, "topic")
}

// waitingCount returns a clause that counts the rows whose messages wait for a reason that does no harm yet, if there are any.
func waitingCount(rows []wire.OverviewRow) string {
	var n uint64
	for _, row := range rows {
		if len(row.Problems) > 0 && !hasProblem(row) && row.Ready+row.InFlight+row.Delayed > 0 {
			n++
		}
	}
	if n == 0 {
		return ""
	}
	return ", " + units.Group(n) + " with waiting messages"
}

// topicStatus is an entry of the JSON that status prints without arguments. It extends an entry of the topic list.
type topicStatus struct {
	*client.TopicEntry
	// Subscriptions is absent for a link, and for a topic that the server has not checked yet.
	Subscriptions []wire.OverviewRow `json:"subscriptions,omitzero"`
}

func withSubscriptions(topics []*client.TopicEntry, rows []wire.OverviewRow) []topicStatus {
	byTopic := make(map[string][]wire.OverviewRow)
	for _, row := range rows {
		switch {
		case row.Subscription != "":
			byTopic[row.Topic] = append(byTopic[row.Topic], row)
		case row.Error == nil:
			byTopic[row.Topic] = []wire.OverviewRow{}
		}
	}
	list := make([]topicStatus, len(topics))
	for i, t := range topics {
		list[i] = topicStatus{t, byTopic[t.Name]}
	}
	return list
}
