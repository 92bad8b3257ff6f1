package snsapi

import (
	"cmp"
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file has what the configuration file needs beyond the actions of SNS.

// LocalQueue precedes a queue's name in a declaration, and stands for the region and account of the topic.
const LocalQueue = "arn:aws:sqs:local:local:"

type declaringKey struct{}

// Declaring returns a context for in-process requests in which Subscribe also updates an existing subscription. It does so
// in one write, because no order of separate changes to a filter policy and its scope is safe. An empty region keeps that of
// an existing subscription.
func Declaring(ctx context.Context, region string) context.Context {
	return context.WithValue(ctx, declaringKey{}, region)
}

func (c *request) isDeclaration() bool { return c.ctx.Value(declaringKey{}) != nil }

type discardKey struct{}

// Removing returns a context for in-process removals. If a subscription still has undelivered messages after the usual wait,
// the removal discards them if discard is set, and otherwise fails, whatever the state of the subscriber.
func Removing(ctx context.Context, discard bool) context.Context {
	return context.WithValue(ctx, discardKey{}, discard)
}

// applyDeclaration completes the ARNs of a declared subscription, and updates the subscription if it exists. It does
// nothing for other requests.
func (c *request) applyDeclaration(m *catalog.Map, want *record.SNSSubscription) (*catalog.Map, error) {
	region, declared := c.ctx.Value(declaringKey{}).(string)
	if !declared {
		return m, nil
	}
	sub := m.Subscriptions[SubscriptionName(want.Protocol, want.Endpoint)]
	arn := strings.Split(c.addressOf(nameInARN("sns", c.at.arn)).arn, ":")
	if isSubscriber(sub) {
		copy(arn[:arnElements-1], strings.Split(sub.Trigger.SNS.TopicARN, ":"))
	}
	arn[3] = cmp.Or(region, arn[3])
	complete := strings.NewReplacer(LocalQueue, "arn:"+arn[1]+":sqs:"+arn[3]+":"+arn[4]+":").Replace
	want.TopicARN, want.Endpoint = strings.Join(arn, ":"), complete(want.Endpoint)
	want.BaseURL = "" // an in-process request has no address, so each dispatcher uses that of its server
	if policy, ok := c.in.Attributes[attrRedrivePolicy]; ok {
		c.in.Attributes[attrRedrivePolicy] = complete(policy)
	}
	if !isSubscriber(sub) {
		return m, nil
	}
	edit := func(s *record.SNSSubscription) error {
		s.TopicARN = want.TopicARN
		if s.Protocol == protocolSQS { // resubscribe handles the new password of a URL
			s.Endpoint = want.Endpoint
		}
		return setSubscriptionAttributes(s, c.in.Attributes)
	}
	if changed, err := c.changeSubscription(m, sub, edit); err != nil || !changed {
		return m, err
	}
	return c.openTopicFor(sub.Name)
}

// CheckTopic validates the parameters of CreateTopic.
func CheckTopic(name string, attributes, tags map[string]string) error {
	var list []tag
	for key, value := range tags {
		list = append(list, tag{key, value})
	}
	_, err := newTopic(name, attributes, list)
	return cmp.Or(checkNewName(name), err)
}

// CheckSubscription validates the parameters of Subscribe, as far as that needs no stored data.
func CheckSubscription(topic string, s record.SNSSubscription, attributes map[string]string) error {
	if err := checkEndpoint(strings.HasSuffix(topic, fifoSuffix), s.Protocol, s.Endpoint); err != nil {
		return err
	}
	return setSubscriptionAttributes(&s, attributes)
}
