package backlogcmd

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// This file helps a user who has named the topic in which messages fail, instead of its dead-letter topic.

// maxHintSubscriptions bounds the subscriptions that deadLetterHint examines.
const maxHintSubscriptions = 20

// deadLetterHint says where the dead letters of the topic's subscriptions are. It returns "" if none has a dead-letter
// topic, or if the subscriptions cannot be listed.
func deadLetterHint(ctx context.Context, s *app.Connection, topic string) string {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	subs, _ := app.Collect(s.Client.ListSubscriptions(ctx, topic), maxHintSubscriptions)
	var places []string
	for _, sub := range subs {
		if dead := sub.Config.DeadLetterTopic; dead != nil && *dead != "" {
			places = append(places, "the dead letters of "+topic+"/"+sub.Name+" are in "+*dead)
		}
	}
	return strings.Join(places, "; ")
}

// notifyDeadLetterHint prints the hint after a request that found nothing. That includes a usage error, because the
// server first asks for --subscription if the topic has several.
func notifyDeadLetterHint(ctx context.Context, env *app.Env, s *app.Connection, topic string, err error) {
	if err != nil && exit.CodeOf(err) != exit.Usage {
		return
	}
	if hint := deadLetterHint(ctx, s, topic); hint != "" {
		env.Notify("%s", hint)
	}
}
