package statuscmd

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

// topicDetails is the JSON that status prints for a topic. It extends that of topic show.
type topicDetails struct {
	*client.Topic
	// Subscriptions is absent if they could not be listed.
	Subscriptions []*client.Subscription `json:"subscriptions,omitzero"`
}

// showTopicStatus prints a topic with the problems and counts of its subscriptions. A token that may read only the
// topic still gets the topic.
func showTopicStatus(ctx context.Context, env *app.Env, s *app.Connection, topic string, check *HealthCheck) error {
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return err
	}
	all, err := app.Collect(s.Client.ListSubscriptions(ctx, topic), 0)
	if err != nil {
		env.Notify("the subscriptions were not checked: %s", exit.Line(err, s.Endpoint))
		check.incomplete = true
	}
	topiccmd.AddCounts(ctx, env, s, all)
	var problems strings.Builder
	rows := topiccmd.TopicRows(t)
	if topiccmd.AtBacklogLimit(t) { // there may be no subscription to report it
		check.failed = true
	}
	for _, sub := range all {
		check.addSubscription(sub)
		counts := "not checked"
		if st := sub.Status; st != nil {
			counts = topiccmd.StatusCounts(st)
			for i := range st.Problems {
				problems.WriteString(render.ProblemSection(&st.Problems[i], " in subscription "+render.WithEndpoint(sub.Name, sub.SNS),
					[2]string{"more", render.CommandOn("status", topic, sub.Name)}) + "\n")
			}
		}
		if sub.SNS != nil {
			counts = render.SubscriberText(sub.SNS) + "; " + counts
		}
		rows = append(rows, [2]any{"subscription " + sub.Name, counts})
	}
	return s.PrintResult(s.Out, topicDetails{t, all}, func() string {
		return problems.String() + render.NoticesText(t.Notices) + render.RowsText(rows)
	})
}
