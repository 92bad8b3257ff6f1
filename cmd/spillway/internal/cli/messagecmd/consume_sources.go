package messagecmd

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withSourceArgs makes a command validate and complete one or more pairs of TOPIC and SUBSCRIPTION.
func withSourceArgs(env *app.Env, c *cobra.Command) *cobra.Command {
	pair := env.WithArgs(&cobra.Command{Use: "consume TOPIC SUBSCRIPTION"})
	c.Args = func(c *cobra.Command, args []string) error {
		for ; len(args) > 2; args = args[2:] {
			if err := pair.Args(c, args[:2]); err != nil {
				return err
			}
		}
		return pair.Args(c, args)
	}
	c.ValidArgsFunction = func(c *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		return pair.ValidArgsFunction(c, args[len(args)-len(args)%2:], prefix)
	}
	return c
}

// consumeSources validates the arguments and --weights of consume, so that --create changes nothing if one is invalid.
func consumeSources(env *app.Env, args []string, weights []int) ([]client.Source, error) {
	if len(weights) > 0 && len(weights) != len(args)/2 {
		return nil, exit.Usagef("--weights: needs one weight for each subscription, but has %d for %d", len(weights), len(args)/2)
	}
	sources := make([]client.Source, len(args)/2)
	for i := range sources {
		topic, subscription := args[2*i], args[2*i+1]
		if err := cmp.Or(queue.ValidateTopicName("topic", topic), queue.ValidateSubscriptionName("subscription", subscription)); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(sources, func(s client.Source) bool { return s.Topic == topic && s.Subscription == subscription }) {
			return nil, exit.Usagef("%s is listed twice", render.Subject(topic, subscription))
		}
		sources[i] = client.Source{Topic: topic, Subscription: subscription, OnPause: onPause(env, topic, subscription)}
	}
	for i, weight := range weights {
		if err := app.CheckRange("--weights", weight, 1, client.MaxWeight); err != nil {
			return nil, err
		}
		sources[i].Weight = weight
	}
	return sources, nil
}

// newConsumer returns a priority consumer if there are several sources, and otherwise an ordinary one.
func newConsumer(c *client.Client, sources []client.Source, o client.ConsumerOptions) (*client.Consumer, error) {
	if len(sources) > 1 {
		return client.NewPriorityConsumer(c, sources, o)
	}
	o.OnPause = sources[0].OnPause
	return client.NewConsumer(c, sources[0].Topic, sources[0].Subscription, o)
}

// deliveryKey identifies a message in one subscription. Two subscriptions of a topic deliver the same IDs.
type deliveryKey struct {
	topic, subscription string
	id                  client.MessageID
}

func deliveryKeyOf(m *client.Received) deliveryKey { return deliveryKey{m.Topic, m.Subscription, m.ID} }

func sourceName(m *client.Received) string { return m.Topic + "/" + m.Subscription }

// onPause returns a callback that prints a notice when the subscription is paused or resumed, so that the user of
// consume knows why no messages arrive.
func onPause(env *app.Env, topic, subscription string) func(bool) {
	return func(paused bool) {
		if paused {
			env.Notify("%s is paused; see: spillway status %s %s", render.Subject(topic, subscription), topic, subscription)
		} else {
			env.Notify("%s was resumed", render.Subject(topic, subscription))
		}
	}
}
