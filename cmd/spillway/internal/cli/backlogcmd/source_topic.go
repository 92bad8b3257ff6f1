package backlogcmd

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file helps a user who has named the topic in which messages fail, instead of its dead-letter topic.

const (
	// notDeadLetter starts the server's reason for skipping an ordinary message. The rest of that reason advises moving or
	// purging the message, which in a source topic would take live messages from their consumers.
	notDeadLetter = "the message is not a dead letter"
	// maxHintSubscriptions bounds the subscriptions that deadLetterHint examines.
	maxHintSubscriptions = 20
)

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

// replaceAdvice replaces the advice in the reason for skipping an ordinary message with the hint, if there is one.
func replaceAdvice(reason, hint string) string {
	if hint == "" || !strings.HasPrefix(reason, notDeadLetter) {
		return reason
	}
	return notDeadLetter + "; " + hint
}

// explainEmptyRedrive gives the hint for a redrive or discard that was refused with err, or has finished without effect.
func explainEmptyRedrive(ctx context.Context, env *app.Env, s *app.Connection, topic string, r *client.Redrive, err error) {
	switch {
	case err != nil:
		notifyDeadLetterHint(ctx, env, s, topic, err)
	case r.State != wire.RedriveDone || r.Moved+r.Discarded > 0:
	case r.Skipped > 0:
		r.Reason = replaceAdvice(r.Reason, deadLetterHint(ctx, s, topic))
	default:
		notifyDeadLetterHint(ctx, env, s, topic, nil)
	}
}
