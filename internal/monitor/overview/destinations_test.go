package overview_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

func (f *fixture) createQueues(names ...string) {
	for _, name := range names {
		f.other.CreateTopic(name, topics.Config{})
		f.other.Subscribe(name, record.SQSSubscription, topics.SubscriptionConfig{})
	}
}

// subscribeQueue gives the topic z an SNS subscriber with the dead-letter queue "dead".
func (f *fixture) subscribeQueue(name string) {
	const arn = "arn:aws:sqs:us-east-1:000000000000:"
	f.other.Subscribe("z", name, topics.SubscriptionConfig{})
	f.Must(f.other.Triggers.Put(f.t.Context(), "z", name, trigger.Config{SNS: record.SNSSubscription{
		Protocol: "sqs", Endpoint: arn + name, RedrivePolicy: `{"deadLetterTargetArn":"` + arn + `dead"}`,
	}}))
}

func TestAnUnusableDestinationOfAQuietTopicShowsAtTheNextScrape(t *testing.T) {
	const noQueue, noDestination = "forward=0 q=0 trigger_failing", "forward=0 trigger_failing q=0"
	for name, tc := range map[string]struct {
		change func(ctx context.Context, f *fixture)
		want   string
	}{
		"deleted queue":        {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Delete(ctx, "q")) }, noQueue},
		"renamed queue":        {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Rename(ctx, "q", "r", false)) }, noQueue},
		"no longer a queue":    {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.DeleteSubscription(ctx, "q", "sqs")) }, noQueue},
		"no dead-letter queue": {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Delete(ctx, "dead")) }, "forward=0 q=0 dead_letter_unusable"},
		"fenced destination":   {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Fence(ctx, "copy", "writer", nil)) }, noDestination},
		"removed link":         {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Unlink(ctx, "link")) }, noDestination},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutIndex(t, func(f *fixture) {
				ctx := f.t.Context()
				f.create(numbered("a", 20)...) // these take up the audit
				f.createQueues("q", "dead", "copy")
				f.Must(f.other.Topics.Link(ctx, "link", "copy"))
				f.other.CreateTopic("z", topics.Config{})
				f.subscribeQueue("q")
				f.other.Subscribe("z", "forward", topics.SubscriptionConfig{Ordering: record.OrderingKey})
				f.Must(f.other.Triggers.Put(ctx, "z", "forward", trigger.Config{Topic: "link"}))
				wantEqual(f.t, "before", series(f.settle(), "z"), "forward=0 q=0")
				tc.change(ctx, f)
				f.Advance(time.Minute)
				wantEqual(f.t, "after", series(f.scrape(), "z"), tc.want)
			})
		})
	}
}

func TestQuietSubscribersStoreCalls(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		f.create(numbered("a", 20)...)
		f.createQueues("dead")
		f.other.CreateTopic("z", topics.Config{})
		for _, name := range numbered("q", 70) {
			f.createQueues(name)
			f.subscribeQueue(name)
		}
		f.settle()
		f.send("q0000", 1) // traffic in a queue does not concern the topic that feeds it
		f.Advance(15 * time.Second)
		// One listing, an audit of 20 topics, the index, and a check of that queue.
		wantEqual(f.t, "calls", f.Count(func() { f.scrape() }).Calls(), 1+20*5+1+5)
	})
}
