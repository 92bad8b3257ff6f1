package snsapi

import (
	"errors"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has Unsubscribe, the UnsubscribeConfirmation that follows it, and the request with which a subscriber undoes it.

func (c *request) unsubscribe() error {
	m, sub, err := c.openSubscription()
	if err == nil {
		err = c.removeAfterDrain(m, []*record.Subscription{sub}, func() error { return c.Topics.DeleteSubscription(c.ctx, m.Name, sub.Name) })
	}
	if err == nil && c.needsUnsubscribeConfirmation(m, sub.Trigger) {
		c.afterSuccess = func() { c.confirmUnsubscribe(m, sub) }
	}
	return ignoreNotFound(err)
}

// needsUnsubscribeConfirmation excludes endpoints that may get no messages from the topic. It also excludes removals by the
// configuration file, which are rehearsed in dry runs, and applied before the server can serve its certificate.
func (c *request) needsUnsubscribeConfirmation(m *catalog.Map, t *record.Trigger) bool {
	declared := c.ctx.Value(declaringKey{}) != nil
	return t.SNS.IsHTTP() && t.Confirmed && t.Scope.Covers(m.Name) && !declared && !c.NoDispatchers
}

// confirmUnsubscribe only warns about a failure, because the subscription is already gone.
func (c *request) confirmUnsubscribe(m *catalog.Map, sub *record.Subscription) {
	const warning = "the UnsubscribeConfirmation was not delivered"
	if err := target.SendUnsubscribeConfirmation(c.ctx, &c.Triggers.Deps, m, sub); err != nil {
		c.log(slog.LevelWarn, warning, m, sub.Name, slog.String("error", err.Error()))
		rest.AddWarning(c.x.Writer, warning+": "+err.Error())
	}
}

// serveRestore serves ConfirmSubscription with the token of an UnsubscribeConfirmation. It needs the same rights as
// Unsubscribe, because admins could otherwise never remove an endpoint that visits every SubscribeURL.
func (c *request) serveRestore() error {
	err := c.authenticate()
	if e, ok := errors.AsType[*awsapi.Error](err); ok && e.Code == "MissingAuthenticationToken" {
		return errAuthorization.with("An admin has removed this subscription. To restore it, call ConfirmSubscription with this token and an admin's key.")
	}
	if err != nil {
		return err
	}
	if err := c.token.Authorize(c.at.topic); err != nil {
		return err
	}
	c.beginAudit("restored")
	return c.executeChange()
}

// restoreSubscription creates the subscription in the request's token, and confirms it. If the endpoint has subscribed
// again meanwhile, it keeps its new settings. A retry completes an attempt that stopped between the steps.
func (c *request) restoreSubscription() error {
	m, want, err := c.openRestoreToken()
	if queue.Is(err, queue.KindNotFound) {
		return invalid("Token")
	}
	if err != nil {
		return err
	}
	if err := c.authorizeDestinations(&want); err != nil {
		return err
	}
	name := SubscriptionName(want.Protocol, want.Endpoint)
	c.x.SetSubject(rest.Subject{Topic: c.at.topic, Subscription: name})
	sub := m.Subscriptions[name]
	if sub == nil {
		if sub, _, err = c.createSubscription(m, name, want); err != nil {
			return err
		}
	}
	if !isSubscriber(sub) || sub.Trigger.SNS.Endpoint != want.Endpoint { // the password has changed
		return invalid("Token")
	}
	if err := c.announce(m, sub); err != nil {
		return err
	}
	if err := c.Topics.ConfirmTrigger(c.ctx, c.at.topic, name, sub.Trigger); err != nil {
		return err
	}
	c.out.Text("SubscriptionArn", c.at.arn+":"+name)
	return nil
}

func (c *request) openRestoreToken() (_ *catalog.Map, want record.SNSSubscription, _ error) {
	signer, err := c.keyring.Load(c.ctx, c.Meta, c.IDs)
	if err != nil {
		return nil, want, err
	}
	m, err := c.openTopic()
	if err != nil {
		return nil, want, err
	}
	want, ok := signer.OpenRestoreToken(m.ID(), c.in.Token, c.Clock.Millis())
	if !ok {
		return nil, want, invalid("Token")
	}
	return m, want, nil
}
