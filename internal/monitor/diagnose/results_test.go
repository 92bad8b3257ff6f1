package diagnose_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// withResultTopics gives the subscription a config that may name the topic "out".
func withResultTopics(t *testing.T, config topics.SubscriptionConfig, test func(f *fixture)) {
	setup{}.run(t, func(f *fixture) {
		f.CreateTopic("out", topics.Config{})
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.Subscribe("orders", "worker", config)
		test(f)
	})
}

func TestUnusableResultTopic(t *testing.T) {
	withResultTopics(t, topics.SubscriptionConfig{ResultTopic: "out"}, func(f *fixture) {
		ctx := f.T.Context()
		f.want()
		f.Must(f.Topics.Fence(ctx, "out", "writer", nil))
		f.wantCause("warning result_topic_unusable 0", "The result topic is fenced")

		// The consumers are not to blame for the messages that wait.
		f.send("a", "b")
		f.Advance(time.Minute)
		f.Must(f.Topics.Delete(ctx, "out"))
		f.wantCause("error result_topic_unusable 2", "The result topic was deleted")

		f.CreateTopic("out", topics.Config{})
		f.want("info no_consumer 2")
	})
}

func TestRulesForResultTopics(t *testing.T) {
	const (
		full = "The result topic has reached its backlog limit, so the subscription delivers nothing. $ spillway subscription show shop.t s"
		late = "A message has taken 20 minutes, which exceeds the default max_latency of 15 minutes. "
	)
	blocked := func(reason string) func(*facts) { return func(f *facts) { f.ResultBlock = reason } }
	checkRules(t,
		row("full", "warning result_topic_unusable: "+full, idle, blocked(wire.ResultTopicFull)),
		row("full for long", "error result_topic_unusable: "+late+full, idle, blocked(wire.ResultTopicFull),
			func(f *facts) { f.ClaimableSince, f.LastClaim = now-20*minute, now-20*minute }),
		row("completion topic deleted after the announcement", "", func(f *facts) {
			f.End, f.CompletionBlock = true, topics.DeadLetterDeleted
			f.Subscription.Round = record.Round{ID: "round", Announced: now - minute}
		}),
		row("sealed after the end", "", blocked(wire.DeadLetterSealed), func(f *facts) { f.End = true }),
	)
}

func TestUnusableCompletionTopic(t *testing.T) {
	withResultTopics(t, topics.SubscriptionConfig{CompletionTopic: "out"}, func(f *fixture) {
		ctx := f.T.Context()
		f.Must(f.Topics.Delete(ctx, "out"))
		f.wantCause("warning completion_topic_unusable 0", "the end will not be announced")
		f.Must(f.Topics.MarkSealed(ctx, "orders", false))
		f.wantCause("error completion_topic_unusable 0", "the end has not been announced")
		f.CreateTopic("out", topics.Config{})
		f.want()
	})
}
