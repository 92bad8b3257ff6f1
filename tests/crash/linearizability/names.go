package linearizability

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// namer creates, deletes, gets and lists names that no other kind of client uses.
type namer struct{}

func (*namer) call(ctx context.Context, u *user) {
	op := history.Name{
		Span: history.Span{Client: u.number}, Kind: history.NameKind(u.rng.IntN(4)),
		Name: fmt.Sprintf("history.name%d", time.Since(u.began)/u.o.NameLifetime), Config: fmt.Sprint(1 + u.rng.IntN(2)),
	}
	pending := u.rec.Name(op)
	var id queue.TopicID
	var err error
	what := [...]string{"create", "delete", "get", "list"}[op.Kind]
	switch op.Kind {
	case history.Create:
		var made *client.Topic
		made, err = u.client().CreateTopic(ctx, op.Name, configOf(int(op.Config[0]-'0')))
		id = made.ID
	case history.Delete:
		err = u.client().DeleteTopic(ctx, op.Name)
	case history.Get:
		var found *client.Topic
		found, err = u.client().GetTopic(ctx, op.Name)
		id = found.ID
	case history.List:
		for entry, lerr := range u.client().ListTopics(ctx, op.Name) {
			if err = lerr; err == nil && entry.Name == op.Name {
				id = entry.ID
			}
		}
	}
	u.noteError(what, err)
	a := history.OutcomeOf(err, queue.CodeTopicExists, queue.CodeTopicNotFound)
	u.count(what, a)
	pending.End(func(op *history.Name) { op.Outcome, op.ID = a, string(id) })
}

// subscriber creates, deletes, gets and lists a dedicated subscription, and creates and deletes its topic.
type subscriber struct {
	// made counts the create requests. config is the configuration of the last one.
	made, config int
}

// perSubscriber is the number of distinct configurations that one client uses.
const perSubscriber = 1000

func (s *subscriber) call(ctx context.Context, u *user) {
	topic := fmt.Sprintf("history.subs%d", time.Since(u.began)/u.o.NameLifetime)
	op := history.Name{Span: history.Span{Client: u.number}, Name: topic + "/s", Kind: history.NameKind(u.rng.IntN(4))}
	switch u.rng.IntN(12) {
	case 0:
		op.Kind = history.Clear
	case 1, 2:
		_ = s.topic(ctx, u, history.Name{Span: op.Span, Name: topic, Kind: history.Create, Config: "1"}) // the history records the outcome
		return
	}
	if op.Kind == history.Create && (s.made == 0 || u.rng.IntN(3) > 0) {
		s.made++
		s.config = 1 + u.number*perSubscriber + s.made%perSubscriber
	}
	op.Config = fmt.Sprint(s.config)
	pending := u.rec.Name(op)
	var id string
	var err error
	what := [...]string{"create", "delete", "get", "list", "clear"}[op.Kind]
	missing := []queue.Code{queue.CodeSubscriptionNotFound, queue.CodeTopicNotFound}
	switch op.Kind {
	case history.Create:
		var made *client.Subscription
		made, err = u.client().CreateSubscription(ctx, topic, "s", client.SubscriptionConfig{MaxInFlight: &s.config})
		id, missing = identity(made), []queue.Code{queue.CodeSubscriptionExists}
	case history.Delete:
		err = u.client().DeleteSubscription(ctx, topic, "s")
	case history.Get:
		var found *client.Subscription
		found, err = u.client().GetSubscription(ctx, topic, "s")
		id = identity(found)
	case history.List:
		for entry, lerr := range u.client().ListSubscriptions(ctx, topic) {
			if err = lerr; err == nil && entry.Name == "s" {
				id = identity(entry)
			}
		}
		if errors.Is(err, client.CodeError(queue.CodeTopicNotFound)) {
			err = nil // a missing topic counts as an empty list
		}
	case history.Clear:
		err = s.topic(ctx, u, history.Name{Span: op.Span, Name: topic, Kind: history.Delete})
	}
	u.noteError(what+" subscription", err)
	a := history.OutcomeOf(err, missing...)
	u.count(what+" subscription", a)
	pending.End(func(op *history.Name) { op.Outcome, op.ID = a, id })
}

// identity distinguishes subscriptions with the same name, since the API exposes no ID. Subscriptions with the same
// configuration are created by one client, at least milliseconds apart.
func identity(s *client.Subscription) string {
	if s == nil || s.Config.MaxInFlight == nil {
		return ""
	}
	return fmt.Sprintf("%d/%d", s.CreatedAt, *s.Config.MaxInFlight)
}

// topic creates or deletes a subscriber's topic, and records it like any other name operation.
func (*subscriber) topic(ctx context.Context, u *user, op history.Name) error {
	pending := u.rec.Name(op)
	var id queue.TopicID
	var err error
	if op.Kind == history.Create {
		var made *client.Topic
		made, err = u.client().CreateTopic(ctx, op.Name, configOf(1))
		id = made.ID
	} else {
		err = u.client().DeleteTopic(ctx, op.Name)
	}
	u.noteError("topic of subscriptions", err)
	pending.End(func(op *history.Name) {
		op.Outcome, op.ID = history.OutcomeOf(err, queue.CodeTopicExists, queue.CodeTopicNotFound), string(id)
	})
	return err
}
