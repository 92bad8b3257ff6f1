package cli

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/pkg/client"
)

// queueCommands returns pause, resume and purge. They act on a topic with one argument, and on a subscription with two.
func (a *app) queueCommands(arguments, what string) []*cobra.Command {
	purge := a.apiCommand("purge "+arguments, "Drop all messages of "+what, a.purge)
	purge.Long = purge.Short + `.

Purging a topic permanently removes its stored and delayed messages, for all subscriptions. Purging a subscription
only skips its unfinished messages: the topic keeps them, and delayed messages still arrive when they are due.`
	return []*cobra.Command{
		a.apiCommand("pause "+arguments, "Pause the deliveries of "+what+"; producers are not affected",
			a.pause("paused", (*client.Client).PauseTopic, (*client.Client).PauseSubscription)),
		a.apiCommand("resume "+arguments, "Resume the deliveries of "+what,
			a.pause("resumed", (*client.Client).ResumeTopic, (*client.Client).ResumeSubscription)),
		a.destructive(purge, purgeLoss),
	}
}

// subject describes the topic or subscription that the arguments TOPIC [SUBSCRIPTION] name.
func subject(args ...string) string {
	if len(args) == 1 {
		return "topic " + args[0]
	}
	return "subscription " + args[1] + " of topic " + args[0]
}

func (a *app) pause(
	verb string,
	topic func(*client.Client, context.Context, string) (*client.Topic, error),
	subscription func(*client.Client, context.Context, string, string) (*client.Subscription, error),
) func(context.Context, *connection, []string) error {
	return func(ctx context.Context, s *connection, args []string) error {
		if len(args) == 1 {
			t, err := topic(s.client, ctx, args[0])
			if err != nil {
				return err
			}
			for sub, err := range s.client.ListSubscriptions(ctx, args[0]) {
				if err == nil && sub.Paused && !t.Paused {
					a.stillPaused(args[0], sub.Name)
				}
			}
			return s.printLine(t, "%s %s", verb, subject(t.Name))
		}
		sub, err := subscription(s.client, ctx, args[0], args[1])
		if err != nil {
			return err
		}
		if topicPaused(sub) && !sub.Paused {
			a.stillPaused(args[0])
		}
		return s.printLine(sub, "%s %s", verb, subject(args...))
	}
}

func (a *app) stillPaused(args ...string) {
	a.notify("%s is still paused; to resume it: spillway resume %s", subject(args...), strings.Join(args, " "))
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

// onPause returns a callback that prints a notice when the subscription is paused or resumed, so that the user of
// consume knows why no messages arrive.
func (a *app) onPause(topic, subscription string) func(bool) {
	return func(paused bool) {
		if paused {
			a.notify("%s is paused; see: spillway status %s %s", subject(topic, subscription), topic, subscription)
		} else {
			a.notify("%s was resumed", subject(topic, subscription))
		}
	}
}

func (a *app) purge(ctx context.Context, s *connection, args []string) (err error) {
	var out client.Purge
	if len(args) == 1 {
		out, err = s.client.PurgeTopic(ctx, args[0])
	} else {
		out, err = s.client.PurgeSubscription(ctx, args[0], args[1])
	}
	if errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
		a.notify("%s may have been purged; check before you retry: spillway status %s", subject(args...), strings.Join(args, " "))
	}
	if err != nil {
		return err
	}
	count := messageCount(out.Purged)
	if out.More {
		count = "at least " + count
	}
	return s.printLine(out, "purged %s from %s", count, subject(args...))
}
