package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// queueCommands returns pause, resume and purge. They act on a topic with one argument, and on a subscription with two.
func (a *app) queueCommands(arguments, what string) []*cobra.Command {
	purge := a.action("purge "+arguments, "Drop all messages of "+what, a.purge)
	purge.Long = purge.Short + `.

Purging a topic permanently removes its stored and delayed messages, for all subscriptions. Purging a subscription
only skips its unfinished messages: the topic keeps them, and delayed messages still arrive when they are due.`
	return []*cobra.Command{
		a.action("pause "+arguments, "Pause the deliveries of "+what+"; producers are not affected", a.pause("paused", (*client.Client).PauseTopic, (*client.Client).PauseSubscription)),
		a.action("resume "+arguments, "Resume the deliveries of "+what, a.pause("resumed", (*client.Client).ResumeTopic, (*client.Client).ResumeSubscription)),
		purge,
	}
}

// subject describes the topic or subscription that the arguments TOPIC [SUBSCRIPTION] name.
func subject(words ...string) string {
	if len(words) == 1 {
		return "topic " + words[0]
	}
	return "subscription " + words[1] + " of topic " + words[0]
}

func (a *app) pause(
	verb string,
	topic func(*client.Client, context.Context, string) (*client.Topic, error),
	subscription func(*client.Client, context.Context, string, string) (*client.Subscription, error),
) func(context.Context, *connection, []string) error {
	return func(ctx context.Context, s *connection, words []string) error {
		if len(words) == 1 {
			t, err := topic(s.client, ctx, words[0])
			if err != nil {
				return err
			}
			for sub, err := range s.client.ListSubscriptions(ctx, words[0]) {
				if err == nil && sub.Paused && !t.Paused {
					a.stillPaused(words[0], sub.Name)
				}
			}
			return s.tell(t, "%s %s", verb, subject(t.Name))
		}
		sub, err := subscription(s.client, ctx, words[0], words[1])
		if err != nil {
			return err
		}
		if topicPaused(sub) && !sub.Paused {
			a.stillPaused(words[0])
		}
		return s.tell(sub, "%s %s", verb, subject(words...))
	}
}

func (a *app) stillPaused(words ...string) {
	a.say("%s is still paused; to resume it: spillway resume %s", subject(words...), strings.Join(words, " "))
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

// onPause returns a callback that tells the user of consume why no messages arrive.
func (a *app) onPause(topic, subscription string) func(bool) {
	return func(paused bool) {
		if paused {
			a.say("%s is paused; see: spillway status %s %s", subject(topic, subscription), topic, subscription)
		} else {
			a.say("%s was resumed", subject(topic, subscription))
		}
	}
}

func (a *app) purge(ctx context.Context, s *connection, words []string) (err error) {
	var out client.Purge
	if len(words) == 1 {
		out, err = s.client.PurgeTopic(ctx, words[0])
	} else {
		out, err = s.client.PurgeSubscription(ctx, words[0], words[1])
	}
	if errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
		a.say("%s may have been purged; check before you retry: spillway status %s", subject(words...), strings.Join(words, " "))
	}
	if err != nil {
		return err
	}
	count := countOf(out.Purged)
	if out.More {
		count = "at least " + count
	}
	return s.tell(out, "purged %s from %s", count, subject(words...))
}

func (a *app) topicDelete() *cobra.Command {
	var ifEmpty bool
	c := a.action("delete TOPIC", "Delete a topic with its messages and subscriptions", func(ctx context.Context, s *connection, words []string) error {
		remove, had := s.client.DeleteTopic, s.contents(ctx, words[0])
		if ifEmpty {
			remove = s.client.DeleteTopicIfEmpty
		}
		dependents := s.dependents(ctx, words[0])
		if err := remove(ctx, words[0]); err != nil {
			return err
		}
		defer a.sayAll(dependents.afterDelete())
		if !s.json {
			return a.done(nil, "deleted topic %s", had.text())
		}
		return s.print(had, nil)
	})
	c.Flags().BoolVar(&ifEmpty, "if-empty", false, "fail if the topic has stored or delayed messages, even consumed ones")
	return c
}

// deletedTopic is the JSON output of `spillway topic delete`. Only Name is set if the topic could not be read.
type deletedTopic struct {
	Name          string              `json:"name"`
	Messages      *wire.MessageCounts `json:"messages,omitempty"`
	Subscriptions []string            `json:"subscriptions,omitempty"`
}

// contents returns what a topic contains. It ignores errors, because a damaged topic must still be deletable.
func (s *connection) contents(ctx context.Context, topic string) deletedTopic {
	ctx, cancel := context.WithTimeout(ctx, s.timeout/4)
	defer cancel()
	t, err := s.client.GetTopic(ctx, topic)
	if err != nil {
		return deletedTopic{Name: topic}
	}
	return deletedTopic{topic, &t.Messages, each(s.client.ListSubscriptions(ctx, topic), func(sub *client.Subscription) string { return sub.Name })}
}

func (t deletedTopic) text() string {
	m := t.Messages
	if m == nil {
		return t.Name
	}
	text := fmt.Sprintf("%s with %s (%s)", t.Name, countOf(m.Ready), units.FormatBytes(float64(m.Bytes)))
	if m.DelayedMore {
		text += " and at least " + units.Group(m.Delayed) + " delayed"
	} else if m.Delayed > 0 {
		text += " and " + units.Group(m.Delayed) + " delayed"
	}
	if len(t.Subscriptions) > 0 {
		text += "; subscriptions: " + strings.Join(t.Subscriptions, ", ")
	}
	return text
}
