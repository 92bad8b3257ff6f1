package topiccmd

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// leftBehind describes what does not move with a link that was switched from one topic to another.
func leftBehind(ctx context.Context, s *app.Connection, from, to string) []string {
	if from == record.HiddenName {
		return []string{"it led to a topic outside the token's prefixes, which keeps its subscriptions, triggers and schedules"}
	}
	return dependentsOf(ctx, s, from).AfterSwitch(ctx, s.Client, to)
}

// dependentsOf calls dependents.Find with a quarter of --timeout, to leave most of it for the change itself.
func dependentsOf(ctx context.Context, s *app.Connection, topic string) *dependents.List {
	return dependents.Find(ctx, s.Client, topic, s.Timeout/4)
}

// deadLetterRows returns the status row that explains why a subscription's failed messages are stuck, if they are.
func deadLetterRows(sub *client.Subscription) [][2]any {
	if sub.Status.DeadLetterBlocked == "" {
		return nil
	}
	dead := render.Optional(sub.Config.DeadLetterTopic)
	remedy := fmt.Sprintf("spillway subscription update %s %s --dead-letter-topic OTHER", sub.Topic, sub.Name)
	if dead != record.HiddenName {
		switch sub.Status.DeadLetterBlocked {
		case wire.DeadLetterFenced:
			remedy = "spillway topic fence " + dead + " --lift"
		case wire.DeadLetterDeleted:
			remedy = "spillway topic create " + dead
		}
	}
	effect := "messages that have used up their deliveries stay in the subscription"
	if render.Optional(sub.Config.Ordering) == client.OrderingKey {
		effect += " and block their keys"
	}
	return [][2]any{{"dead letters stuck", fmt.Sprintf("the dead-letter topic is %s, so %s; to fix it: %s", sub.Status.DeadLetterBlocked, effect, remedy)}}
}

// deadLetterCell returns the dead-letter topic for a list of subscriptions, marked if it does not accept messages.
func deadLetterCell(sub *client.Subscription) string {
	name := render.Optional(sub.Config.DeadLetterTopic)
	if sub.Status != nil && sub.Status.DeadLetterBlocked != "" {
		return name + " (" + sub.Status.DeadLetterBlocked + ")"
	}
	return name
}
