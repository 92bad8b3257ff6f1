package statuscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// topicDetails is the JSON that status prints for a topic. It extends that of topic show.
type topicDetails struct {
	*client.Topic
	// Subscriptions is absent if they could not be listed.
	Subscriptions []*client.Subscription `json:"subscriptions,omitzero"`
	// Problems are those that belong to no subscription.
	Problems []wire.Problem `json:"problems,omitempty"`
}

// showTopicStatus prints the problems and counts of a topic's subscriptions, and then a summary of the topic. A token
// that may read only the topic still gets the summary.
func showTopicStatus(ctx context.Context, env *app.Env, s *app.Connection, topic string, check *HealthCheck) error {
	t, err := s.Client.GetTopic(ctx, topic)
	if errors.Is(err, client.ErrTopicNotFound) {
		return suggestSNSTopic(ctx, s, topic, err)
	}
	if err != nil {
		return err
	}
	all, err := app.Collect(s.Client.ListSubscriptions(ctx, topic), 0)
	if err != nil {
		env.Notify("the subscriptions were not checked: %s", exit.Line(err, s.Endpoint))
		check.incomplete = true
	}
	topiccmd.AddCounts(ctx, env, s, all)
	if topiccmd.AtBacklogLimit(t) { // there may be no subscription to report it
		check.failed = true
	}
	for _, sub := range all {
		check.addSubscription(sub)
	}
	own := ownProblems(ctx, s, t)
	check.AddProblems(own)
	return s.PrintResult(s.Out, topicDetails{t, all, own}, func() string {
		text := problemsText(t, all, own) + render.NoticesText(t.Notices)
		if err == nil {
			text += render.RowsText(append(delayedRows(t), subscriptionRows(all)...)) + "\n"
		}
		return text + render.RowsText(topiccmd.TopicSummary(t))
	})
}

// ownProblems returns the problems in the topic's own row of the overview, such as those of reader groups and schedules,
// and the deletion gate. It omits backlog_full, for which t is more recent.
func ownProblems(ctx context.Context, s *app.Connection, t *client.Topic) []wire.Problem {
	overview, err := s.Client.Overview(ctx, client.OverviewOptions{Topic: t.Name, Sort: "name", Limit: 1})
	if err != nil {
		return nil // the command must keep working with a token that may read only the topic
	}
	problems := overview.Problems
	if len(overview.Rows) > 0 && overview.Rows[0].Subscription == "" {
		problems = slices.Concat(overview.Rows[0].Problems, problems)
	}
	return slices.DeleteFunc(problems, func(p wire.Problem) bool { return p.Code == wire.ProblemBacklogFull })
}

// problemsText formats the problems of a topic and its subscriptions, errors first, each followed by an empty line.
func problemsText(t *client.Topic, all []*client.Subscription, own []wire.Problem) string {
	var errorsText, warnings, explanations strings.Builder
	for i := range own {
		out := &warnings
		if own[i].Severity == wire.SeverityError {
			out = &errorsText
		}
		out.WriteString(render.ProblemSection(&own[i], "") + "\n")
	}
	backlogReported := false
	for _, sub := range all {
		if sub.Status == nil {
			continue
		}
		for i := range sub.Status.Problems {
			p := &sub.Status.Problems[i]
			if p.Code == wire.ProblemBacklogFull {
				backlogReported = true
			}
			out := &errorsText
			switch p.Severity {
			case wire.SeverityWarning:
				out = &warnings
			case wire.SeverityInfo:
				out = &explanations
			}
			out.WriteString(render.ProblemSection(p, " in subscription "+render.WithEndpoint(sub.Name, sub.SNS),
				[2]string{"reason", failureReason(p, sub.Status)},
				[2]string{"hint", misspellingHint(p, sub, all)}, [2]string{"more", render.CommandOn("status", sub.Topic, sub.Name)}) + "\n")
		}
	}
	if topiccmd.AtBacklogLimit(t) && !backlogReported {
		errorsText.WriteString(render.ProblemSection(&wire.Problem{
			Code: wire.ProblemBacklogFull, Severity: wire.SeverityError, Command: "spillway help topic update",
			Cause: "The backlog has reached the topic's limit, so sends are refused.",
			Action: "Raise --max-backlog-bytes, or let the consumers catch up. If they send follow-up jobs to this topic, " +
				"send those to a separate topic.",
		}, "") + "\n")
	}
	return errorsText.String() + warnings.String() + explanations.String()
}

// failureReason returns the worker's error for a problem that failing messages cause, or "" if it is not known.
func failureReason(p *wire.Problem, st *wire.SubscriptionStatus) string {
	message := cmp.Or(p.Message, st.Oldest)
	if message == nil || p.Code != wire.ProblemBackoff && p.Code != wire.ProblemKeyBlocked {
		return ""
	}
	return message.Reason
}

// subscriptionRows returns the message counts of each subscription.
func subscriptionRows(all []*client.Subscription) (rows [][2]any) {
	if len(all) == 0 {
		return [][2]any{{"subscriptions", "none"}}
	}
	for _, sub := range all {
		counts := "not checked"
		if st := sub.Status; st != nil {
			counts = topiccmd.StatusCounts(st)
			if st.OldestAge != nil {
				counts += "; oldest " + render.WholeSeconds(st.OldestAge)
			}
		}
		if sub.SNS != nil {
			counts = render.SubscriberText(sub.SNS) + "; " + counts
		}
		rows = append(rows, [2]any{"subscription " + sub.Name, counts})
		for _, row := range append(topiccmd.StartRows(sub), topiccmd.FilterRows(&sub.Config)...) {
			rows = append(rows, [2]any{fmt.Sprint("  ", row[0]), row[1]})
		}
	}
	return rows
}

// suggestSNSTopic returns notFound, unless an SNS topic has that name. The usual advice to create the topic would then mislead.
func suggestSNSTopic(ctx context.Context, s *app.Connection, name string, notFound error) error {
	native := snsapi.NativeName(name)
	if _, err := s.Client.GetTopic(ctx, native); err != nil {
		return notFound
	}
	return &queue.Error{Kind: queue.KindNotFound, Message: "the SNS topic " + name + " is stored as " + native + "; run: " + render.CommandOn("status", native, "")}
}
