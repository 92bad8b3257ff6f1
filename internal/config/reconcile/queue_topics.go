package reconcile

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pairQueuesWithTopics handles the names that are under both "queues" and "topics", as that of a queue with a trigger
// is. The topic is created first, so it must get the defaults that CreateQueue would have given it. parts are the
// subscriptions, triggers and schedules of the topics.
//
// It also selects the queues whose retention is checked: those for which the file chooses none.
func pairQueuesWithTopics(queues, declaredTopics, parts []*resource) {
	topicOf := make(map[string]*resource)
	// settled has the names whose retention needs no further check.
	settled := make(map[string]bool)
	for _, t := range declaredTopics {
		topicOf[t.name] = t
		settled[t.name] = t.deleted || sqsapi.ChoosesRetention(t.topicConfig)
	}
	defaulted := make(map[string]bool)
	for _, q := range queues {
		defaulted[q.name] = !q.deleted && !settled[q.name] && q.attributes["MessageRetentionPeriod"] == ""
		q.checksRetention = defaulted[q.name]
		settled[q.name] = true
		if t := topicOf[q.name]; t != nil && !q.deleted {
			t.topicConfig = sqsapi.QueueTopic(t.topicConfig)
			create := q.create
			q.create = func(ctx context.Context, c apiClient) error { return create(sqsapi.WithDeclaredTopic(ctx), c) }
		}
	}
	for _, r := range parts {
		switch topic := r.topics[0]; {
		case r.kind != "subscription", r.deleted:
		case r.subscription == sqsapi.Subscription: // this entry alone makes the topic a queue
			r.checksRetention = !settled[topic]
		case defaulted[topic]:
			t := topicOf[topic]
			t.createConsequences = append(t.createConsequences, fmt.Sprintf("as an SQS queue, it drops messages after 4 days even if "+
				"its subscription %s has not read them; set retention-age to keep them longer", r.subscription))
		}
	}
}

// retentionWarning returns the warning for a queue whose topic did not get SQS's retention, or "". That retention is not
// applied later, because it would drop messages.
func (r *resource) retentionWarning(ctx context.Context, c *client.Client) (string, error) {
	name := r.topics[0]
	t, err := c.GetTopic(ctx, name)
	if queue.Is(err, queue.KindNotFound) { // a check without data skips the entries that it cannot apply
		return "", nil
	}
	if err != nil {
		return "", err
	}
	var retention client.Retention
	if t.Config.Retention != nil {
		retention = *t.Config.Retention
	}
	createdAsQueue := t.Config.Attributes[topics.OriginAttribute] == sqsapi.Subscription
	if createdAsQueue || isPositive(retention.Consumed) || orEmpty(t.Config.Compaction) == client.CompactionLatestPerKey {
		return "", nil
	}
	period := "without an age limit"
	if isPositive(retention.Age) {
		period = "for " + units.FormatPeriod(retention.Age)
	}
	return fmt.Sprintf("%s: the queue %s keeps its messages %s, even deleted ones, because it was created as a topic. "+
		"For SQS's defaults, which drop older messages, give %[2]s the settings retention-age: 4d and retention-consumed: 1h under topics. "+
		"Any other retention there, such as retention-age: forever, also ends this warning", r.Where(), name, period), nil
}
