package snsapi

import (
	"cmp"
	"errors"
	"log/slog"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const protocolSQS, protocolLambda = "sqs", "lambda"

func (c *request) subscribe() error {
	name := SubscriptionName(c.in.Protocol, c.in.Endpoint)
	c.x.SetSubject(rest.Subject{Topic: c.at.topic, Subscription: name})
	m, err := c.openTopicFor(name)
	if err != nil {
		return err
	}
	if err := c.checkQueueAccounts(m.Subscriptions[name]); err != nil {
		return err
	}
	want := record.SNSSubscription{
		Protocol: c.in.Protocol, Endpoint: c.in.Endpoint, TopicARN: c.at.arn, BaseURL: strings.TrimSuffix(c.x.URL("/"), "/"),
	}
	if m, err = c.applyDeclaration(m, &want); err != nil {
		return err
	}
	if err := c.validateEndpoint(m, &want); err != nil {
		return err
	}
	if err := setSubscriptionAttributes(&want, c.in.Attributes); err != nil {
		return inAttributes(err)
	}
	if c.denied != nil {
		return c.repeatSubscribe(m.Subscriptions[name], &want)
	}
	if err := c.authorizeDestinations(&want); err != nil {
		return err
	}
	sub, created := m.Subscriptions[name], false
	if sub == nil {
		if sub, created, err = c.createSubscription(m, name, want); err != nil {
			return err
		}
	}
	if !created {
		if sub, err = c.resubscribe(m, sub, want); err != nil {
			return err
		}
		if sub, err = c.updateLinks(m, sub, want.BaseURL); err != nil {
			return err
		}
	}
	if err := c.announce(m, sub); err != nil {
		return err
	}
	if want.IsUndeliverable() {
		message := "test mode accepts subscribers with the protocol " + want.Protocol + ", but delivers nothing to them"
		c.log(slog.LevelWarn, message, m, sub.Name)
		c.x.Writer.Header().Set(wire.HeaderWarning, message)
	}
	return c.finishSubscribe(m, sub)
}

// SubscriptionName returns the name of an endpoint's subscription, which has the form of a UUID. It ignores the region
// and account of a queue, which would otherwise receive each message twice, and a URL's password, which it would expose to
// guessing.
func SubscriptionName(protocol, endpoint string) string {
	subscriber := cmp.Or(nameInARN("sqs", endpoint), hidePassword(endpoint), endpoint)
	return string(sqsmsg.Identity{Source: protocol + " " + subscriber}.AppendMessageID(nil))
}

// createSubscription returns the new subscription, or the one that a concurrent request has created first.
func (c *request) createSubscription(m *catalog.Map, name string, want record.SNSSubscription) (*record.Subscription, bool, error) {
	t, err := c.Triggers.Prepare(c.ctx, trigger.Config{SNS: want})
	if err != nil {
		return nil, false, err
	}
	n := topics.NewSubscription{Name: name, Start: topics.Start{Kind: topics.StartLatest}, Trigger: t}
	if isFIFO(m) {
		n.Config.Ordering = record.OrderingKey
	}
	sub, created, err := c.Topics.CreateSubscriptionWith(c.ctx, m.Name, n, nil)
	if e, ok := errors.AsType[*queue.Error](err); ok && e.Field == "subscription" { // the name is valid, so this is the limit
		err = errSubscriptionLimit.with("A topic can have at most %d subscriptions.", queue.MaxSubscriptions)
	}
	return sub, created, err
}

// announce waits until all publishers know a subscription, and then has the messages delivered that woke no dispatcher.
func (c *request) announce(m *catalog.Map, sub *record.Subscription) error {
	defer c.Triggers.WakeSubscriber(c.ctx, m, sub)
	return c.Topics.AwaitTrigger(c.ctx, m, sub)
}

// resubscribe handles Subscribe for an existing subscription. Attributes that the request omits are not compared.
func (c *request) resubscribe(m *catalog.Map, sub *record.Subscription, want record.SNSSubscription) (*record.Subscription, error) {
	if !isSubscriber(sub) {
		return nil, invalid("Endpoint Reason: The native subscription %s has lost its SNS trigger; delete it and subscribe again", sub.Name)
	}
	have := sub.Trigger.SNS
	if differingAttribute(&have, &want, c.in.Attributes) != "" {
		return nil, invalid("Attributes Reason: Subscription already exists with different attributes")
	}
	renamed := m.Via == "" && nameInARN("sns", have.TopicARN) != nameInARN("sns", want.TopicARN)
	newPassword := want.IsHTTP() && have.Endpoint != want.Endpoint
	if !renamed && !newPassword && !topics.SendingScopeOf(c.ctx).TakesOver(sub.Trigger.Scope, m.Name) {
		return sub, nil
	}
	return c.editSubscription(m, sub.Name, func(s *record.SNSSubscription) error {
		s.TopicARN, s.Endpoint = want.TopicARN, want.Endpoint
		return c.authorizeDestinations(s)
	})
}

// editSubscription changes a subscription by compare-and-swap, so edit may run more than once. The subscription then
// delivers with the caller's scope.
func (c *request) editSubscription(m *catalog.Map, name string, edit func(*record.SNSSubscription) error) (*record.Subscription, error) {
	sub, err := c.Topics.EditTrigger(c.ctx, m, name, func(sub *record.Subscription) error {
		if !isSubscriber(sub) {
			return noSubscription(name)
		}
		t := *sub.Trigger
		t.Modified = max(c.Clock.Millis(), t.Modified+1)
		t.Scope = topics.SendingScopeOf(c.ctx)
		sub.Trigger = &t
		return edit(&t.SNS)
	})
	if sub != nil {
		c.Triggers.WakeSubscriber(c.ctx, m, sub)
	}
	return sub, err
}

// changeSubscription applies edit unless it changes nothing. It first waits for earlier messages, except for a change of
// the concurrency, which is meant for them.
func (c *request) changeSubscription(m *catalog.Map, sub *record.Subscription, edit func(*record.SNSSubscription) error) (changed bool, _ error) {
	next := sub.Trigger.SNS
	if err := edit(&next); err != nil || next == sub.Trigger.SNS {
		return false, err
	}
	change := func() error {
		_, err := c.editSubscription(m, sub.Name, edit)
		return err
	}
	next.MaxConcurrency = sub.Trigger.SNS.MaxConcurrency
	if next == sub.Trigger.SNS {
		return true, change()
	}
	return true, c.changeAfterDrain(m, []*record.Subscription{sub}, change)
}
