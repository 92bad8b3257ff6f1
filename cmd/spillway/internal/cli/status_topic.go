package cli

import (
	"context"
	"strings"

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
func (a *app) showTopicStatus(ctx context.Context, s *connection, topic string, check *healthCheck) error {
	t, err := s.client.GetTopic(ctx, topic)
	if err != nil {
		return err
	}
	all, err := collect(s.client.ListSubscriptions(ctx, topic), 0)
	if err != nil {
		a.notify("the subscriptions were not checked: %s", exit.Line(err, s.endpoint))
		check.incomplete = true
	}
	a.addCounts(ctx, s, all)
	var problems strings.Builder
	rows := topicRows(t)
	if atBacklogLimit(t) { // there may be no subscription to report it
		check.failed = true
	}
	for _, sub := range all {
		check.addSubscription(sub)
		counts := "not checked"
		if st := sub.Status; st != nil {
			counts = statusCounts(st)
			for i := range st.Problems {
				problems.WriteString(problemSection(&st.Problems[i], " in subscription "+withEndpoint(sub.Name, sub.SNS),
					[2]string{"more", commandOn("status", topic, sub.Name)}) + "\n")
			}
		}
		if sub.SNS != nil {
			counts = subscriberText(sub.SNS) + "; " + counts
		}
		rows = append(rows, [2]any{"subscription " + sub.Name, counts})
	}
	return s.printResult(s.out, topicDetails{t, all}, func() string { return problems.String() + rowsText(rows) })
}
