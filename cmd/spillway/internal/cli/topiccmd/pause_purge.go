package topiccmd

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
)

// QueueCommands returns pause, resume and purge. They act on a topic with one argument, and on a subscription with two.
func QueueCommands(env *app.Env, arguments, what string) []*cobra.Command {
	purge := env.APICommand("purge "+arguments, "Drop all messages of "+what, func(ctx context.Context, s *app.Connection, args []string) error {
		return runPurge(ctx, env, s, args)
	})
	purge.Long = purge.Short + `.

Purging a topic permanently removes its stored and delayed messages, for all subscriptions. Purging a subscription
only skips its unfinished messages: the topic keeps them, and delayed messages still arrive when they are due.
For the subscription sqs, it is SQS's PurgeQueue, which deletes the messages of a topic that exists only for the queue.`
	return []*cobra.Command{
		env.APICommand("pause "+arguments, "Pause the deliveries of "+what+"; producers are not affected",
			pause(env, "paused", (*client.Client).PauseTopic, (*client.Client).PauseSubscription)),
		env.APICommand("resume "+arguments, "Resume the deliveries of "+what,
			pause(env, "resumed", (*client.Client).ResumeTopic, (*client.Client).ResumeSubscription)),
		env.Destructive(purge, purgeLoss),
	}
}

func pause(env *app.Env,
	verb string,
	topic func(*client.Client, context.Context, string) (*client.Topic, error),
	subscription func(*client.Client, context.Context, string, string) (*client.Subscription, error),
) func(context.Context, *app.Connection, []string) error {
	return func(ctx context.Context, s *app.Connection, args []string) error {
		if len(args) == 1 {
			t, err := topic(s.Client, ctx, args[0])
			if err != nil {
				return err
			}
			for sub, err := range s.Client.ListSubscriptions(ctx, args[0]) {
				if err == nil && sub.Paused && !t.Paused {
					stillPaused(env, args[0], sub.Name)
				}
			}
			return s.PrintLine(t, "%s %s", verb, render.Subject(t.Name))
		}
		sub, err := subscription(s.Client, ctx, args[0], args[1])
		if err != nil {
			return err
		}
		if topicPaused(sub) && !sub.Paused {
			stillPaused(env, args[0])
		}
		return s.PrintLine(sub, "%s %s", verb, render.Subject(args...))
	}
}

func stillPaused(env *app.Env, args ...string) {
	env.Notify("%s is still paused; to resume it: spillway resume %s", render.Subject(args...), strings.Join(args, " "))
}

func topicPaused(sub *client.Subscription) bool { return sub.Status != nil && sub.Status.TopicPaused }

// pausedText returns "subscription", "topic" or both, depending on what is paused, or "" if neither is.
func pausedText(sub *client.Subscription) string {
	var by []string
	if sub.Paused {
		by = append(by, "subscription")
	}
	if topicPaused(sub) {
		by = append(by, "topic")
	}
	return strings.Join(by, ",")
}

func runPurge(ctx context.Context, env *app.Env, s *app.Connection, args []string) (err error) {
	var out client.Purge
	if len(args) == 1 {
		out, err = s.Client.PurgeTopic(ctx, args[0])
	} else {
		out, err = s.Client.PurgeSubscription(ctx, args[0], args[1])
	}
	if errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
		env.Notify("%s may have been purged; check before you retry: spillway status %s", render.Subject(args...), strings.Join(args, " "))
	}
	if err != nil {
		return err
	}
	count := render.MessageCount(out.Purged)
	if out.More {
		count = "at least " + count
	}
	return s.PrintLine(out, "purged %s from %s", count, render.Subject(args...))
}
