package rest

import (
	"net/url"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// snsSubscriber returns what the client may see of a topic's SNS subscriber, or nil if the trigger has another target.
func (c *requestContext) snsSubscriber(topic string, s *record.SNSSubscription, pending bool) *wire.SNSSubscriber {
	if s.Protocol == "" {
		return nil
	}
	out := &wire.SNSSubscriber{
		Protocol: s.Protocol, Endpoint: redactedValue, PendingConfirmation: pending, RawMessageDelivery: s.RawMessageDelivery,
	}
	switch {
	case s.Protocol == "sqs":
		out.Endpoint = c.queueInARN(s.Endpoint)
	case s.Protocol == "lambda", s.IsUndeliverable():
		out.Endpoint = s.Endpoint
	default:
		if u, err := url.Parse(s.Endpoint); err == nil {
			u.User = nil // the user name may be a secret too
			out.Endpoint = c.redactWebhookURL(topic, u.String())
		}
	}
	if s.FilterPolicy != "" {
		out.FilterPolicy, out.FilterPolicyScope = s.FilterPolicy, s.FilterPolicyScope
		if !c.token().mayReadMessages(topic) {
			out.FilterPolicy = redactedValue // it quotes values of messages
		}
	}
	if arn := awsarn.RedriveTarget(s.RedrivePolicy); arn != "" {
		out.DeadLetterQueue = c.queueInARN(arn)
	}
	return out
}

func (c *requestContext) queueInARN(arn string) string {
	return c.visible().Redact(awsarn.QueueName(arn))
}
