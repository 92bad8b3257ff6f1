package topiccmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func purgeLoss(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
	if len(args) == 1 {
		return topicLoss(ctx, s, "permanently purge", args[0])
	}
	e, err := s.Client.DryRunSubscription(ctx, args[0], args[1], client.SubscriptionChange{Purge: true})
	if err != nil {
		return app.Loss{}, err
	}
	if !e.Deletes {
		return skippedLoss("purge", args[0], args[1], e), nil
	}
	loss := skippedLoss("permanently purge", args[0], args[1], e)
	if e.TopicDelayed > 0 {
		loss.Messages, loss.More = loss.Messages+e.TopicDelayed, e.TopicDelayedMore
		loss.Effect += ", and " + render.Plural(e.TopicDelayed, "delayed message")
	}
	if e.TopicDelayedMore {
		loss.Effect += " or more"
	}
	return loss, nil
}

// topicLoss counts all messages of a topic. verb says what happens to the topic.
func topicLoss(ctx context.Context, s *app.Connection, verb, topic string) (app.Loss, error) {
	e, err := s.Client.DryRunTopic(ctx, topic, client.TopicChange{Purge: true})
	if err != nil {
		return app.Loss{}, err
	}
	contents := contentsOf(ctx, s, topic, &wire.MessageCounts{Stored: e.Stored, Bytes: e.Bytes, Delayed: e.Delayed, DelayedMore: e.More})
	return app.Loss{Messages: e.Stored + e.Delayed, More: e.More, Effect: verb + " topic " + contents.text()}, nil
}

// subscriptionLoss counts the unfinished messages of a subscription. verb says what happens to the subscription.
func subscriptionLoss(ctx context.Context, s *app.Connection, verb, topic, name string) (app.Loss, error) {
	e, err := s.Client.DryRunSubscription(ctx, topic, name, client.SubscriptionChange{Purge: true})
	if err != nil {
		return app.Loss{}, err
	}
	return skippedLoss(verb, topic, name, e), nil
}

func skippedLoss(verb, topic, name string, e *wire.SubscriptionEffect) app.Loss {
	return app.Loss{Messages: e.Skipped, Effect: fmt.Sprintf("%s %s with %s", verb, render.Subject(topic, name), skippedCount(e))}
}

func seekLoss(ctx context.Context, s *app.Connection, topic, name string, to client.Position) (app.Loss, error) {
	e, err := s.Client.DryRunSubscription(ctx, topic, name, client.SubscriptionChange{Seek: &wire.SeekRequest{To: &to}})
	if err != nil {
		return app.Loss{}, err
	}
	effect := fmt.Sprintf("move %s, skip %s, and deliver %s", render.Subject(topic, name), skippedCount(e), remainingCount(e))
	return app.Loss{Messages: e.Skipped, Effect: effect}, nil
}

// seekCountTimeout limits how long counting may delay a seek.
const seekCountTimeout = 5 * time.Second

// seekOutcome returns a clause that says how many messages a seek will deliver, or "" if they cannot be counted. It must be
// called before the seek, because running consumers take the messages at once.
func seekOutcome(ctx context.Context, s *app.Connection, topic, name string, to client.Position) string {
	limit := seekCountTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	e, err := s.Client.DryRunSubscription(ctx, topic, name, client.SubscriptionChange{Seek: &wire.SeekRequest{To: &to}})
	if err != nil {
		return ""
	}
	return "; " + remainingCount(e) + " will be delivered"
}

func remainingCount(e *client.SubscriptionEffect) string {
	if e.UpperBound {
		return render.UpTo(e.Remaining, "message")
	}
	return render.MessageCount(e.Remaining)
}

func skippedCount(e *client.SubscriptionEffect) string {
	if e.UpperBound {
		return render.UpTo(e.Skipped, "unfinished message")
	}
	return render.Plural(e.Skipped, "unfinished message")
}

func truncationLoss(ctx context.Context, s *app.Connection, topic string, before client.Position) (app.Loss, error) {
	e, err := s.Client.DryRunTopic(ctx, topic, client.TopicChange{Truncate: &wire.TruncateRequest{Before: &before}})
	if err != nil {
		return app.Loss{}, err
	}
	effect := fmt.Sprintf("permanently drop %s of topic %s, for all subscriptions", render.MessageCount(e.Stored), topic)
	return app.Loss{Messages: e.Stored, Effect: effect}, nil
}

// UpdateLoss counts the stored messages that a stricter retention or compaction would drop.
func UpdateLoss(ctx context.Context, s *app.Connection, topic string, patch client.TopicPatch) (app.Loss, error) {
	e, err := s.Client.DryRunTopic(ctx, topic, client.TopicChange{Update: &patch})
	if err != nil {
		return app.Loss{}, err
	}
	count := render.Plural(e.Stored, "stored message")
	switch {
	case e.Compacts:
		count = render.UpTo(e.Stored, "stored message") + " (compaction keeps only the newest of each key)"
	case e.More:
		count = "at least " + count + " (there are too many to count)"
	}
	return app.Loss{Messages: e.Stored, More: e.More, Effect: fmt.Sprintf("update topic %s and drop %s", topic, count)}, nil
}
