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

// queueCommands are pause, resume and purge. With one argument they mean a topic, with two a subscription.
func (a *app) queueCommands(arguments, what string) []*cobra.Command {
	purge := a.action("purge "+arguments, "Drop all messages of "+what, a.purge)
	purge.Long = purge.Short + `.

A topic loses its stored and its delayed messages, for good and for all subscriptions. A subscription only skips
what it has not finished: the topic keeps that, and delayed messages still come when they are due.`
	return []*cobra.Command{
		a.action("pause "+arguments, "Stop the deliveries of "+what+"; producers go on", a.pause("paused", (*client.Client).PauseTopic, (*client.Client).PauseSubscription)),
		a.action("resume "+arguments, "End the pause of "+what, a.pause("resumed", (*client.Client).ResumeTopic, (*client.Client).ResumeSubscription)),
		purge,
	}
}

// subject is what the arguments TOPIC [SUBSCRIPTION] name.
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
	a.say("%s is still paused; to end that: spillway resume %s", subject(words...), strings.Join(words, " "))
}

func topicPaused(sub *client.Subscription) bool { return sub.Status != nil && sub.Status.TopicPaused }

// pausedText says what keeps a subscription from getting messages; empty if nothing does.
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

// onPause tells a consumer's user why nothing comes.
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
		a.say("%s may have been purged; look before you try again: spillway status %s", subject(words...), strings.Join(words, " "))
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
	c.Flags().BoolVar(&ifEmpty, "if-empty", false, "refuse if the topic has stored or delayed messages, also consumed ones")
	return c
}

// deletedTopic is the JSON form of `spillway topic delete`. It has only the name if the topic could not be read.
type deletedTopic struct {
	Name          string              `json:"name"`
	Messages      *wire.MessageCounts `json:"messages,omitempty"`
	Subscriptions []string            `json:"subscriptions,omitempty"`
}

// contents is what a topic has, as far as that can be read: one that is damaged must still be deleted.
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
