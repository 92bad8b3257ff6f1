package cli

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// subscriberText names the endpoint of an SNS subscription, whose own name is only a UUID.
func subscriberText(s *wire.SNSSubscriber) string {
	text := "SNS to " + endpointText(s)
	if s.PendingConfirmation {
		text += " (unconfirmed)"
	}
	return text
}

func endpointText(s *wire.SNSSubscriber) string {
	if s.Protocol == "sqs" {
		return "sqs:" + s.Endpoint
	}
	return s.Endpoint
}

// withEndpoint returns a subscription's name, followed by its SNS endpoint if it has one.
func withEndpoint(name string, s *wire.SNSSubscriber) string {
	if s == nil {
		return name
	}
	return name + " (" + endpointText(s) + ")"
}

// withEndpointColumn adds a column to a table that has SNS subscriptions. It comes last, because scripts read the others.
func withEndpointColumn[T any](rows []T, columns []string, cells func(T) []any, subscriber func(T) *wire.SNSSubscriber) ([]string, func(T) []any) {
	if !slices.ContainsFunc(rows, func(row T) bool { return subscriber(row) != nil }) {
		return columns, cells
	}
	return append(slices.Clip(columns), "SNS ENDPOINT"), func(row T) []any {
		return append(cells(row), endpointText(cmp.Or(subscriber(row), &wire.SNSSubscriber{})))
	}
}

func subscriberRows(s *wire.SNSSubscriber) [][2]any {
	if s == nil {
		return nil
	}
	rows := [][2]any{{"target", subscriberText(s)}, {"raw message delivery", s.RawMessageDelivery}, {"dead letter queue", s.DeadLetterQueue}}
	if s.FilterPolicy != "" {
		rows = append(rows, [2]any{"filter policy", s.FilterPolicy + " on " + cmp.Or(s.FilterPolicyScope, "MessageAttributes")})
	}
	return rows
}

// notifyOfDrops names the triggers that have dropped messages, because their state is "active" all the same.
func (a *app) notifyOfDrops(all []*wire.Trigger) {
	for _, t := range all {
		if h := &t.Health; h.Dropped > 0 {
			a.notify("%s of %s has dropped %s, most recently at %s: %s",
				printable(withEndpoint(t.Subscription, t.SNS)), t.Topic, plural(h.Dropped, "message"), h.LastDropAt, printable(h.LastDropReason))
		}
	}
}
