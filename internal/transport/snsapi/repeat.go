package snsapi

import (
	"fmt"
	"maps"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Frameworks set up their topics and subscriptions at each start. A sender or consumer may make those calls if they would
// change nothing, so that it needs no right to delete another team's topic.

// isRepeatable reports whether the action honors request.denied.
func (a *action) isRepeatable() bool {
	switch a.name {
	case "Subscribe", "SetSubscriptionAttributes", "SetTopicAttributes", "TagResource", "UntagResource":
		return true
	}
	return false
}

// executeOrRepeat executes a management action. If the caller may not make the change, the action runs again without
// writing, and succeeds if everything already is as requested.
func (c *request) executeOrRepeat() error {
	err := c.executeChange()
	if err == nil || !c.action.isRepeatable() || c.errorOf(err).Code != errAuthorization.code {
		return err
	}
	repeat := *c.action
	repeat.rights = []rest.Right{rest.RightProduce, rest.RightSend, rest.RightConsume}
	c.action, c.denied = &repeat, err
	if c.at.topic != "" && c.token.Authorize(c.at.topic, repeat.rights...) != nil {
		return c.explainDenial("To repeat the current settings, the right send or consume on the topic is enough")
	}
	c.out.Buf = c.out.Buf[:0]
	if err := c.authorizeAndExecute(); err == nil || !c.errorOf(err).SenderFault() || queue.Is(err, queue.KindThrottled) {
		return err
	}
	return c.denied
}

// refuseChange adds the difference that a repeated call has found to its error.
func (c *request) refuseChange(what string) error {
	return c.explainDenial("The key may only repeat the current settings, and this call would change " + what)
}

// explainDenial adds a sentence to the error of a repeated call.
func (c *request) explainDenial(sentence string) error {
	c.denied = errAuthorization.with("%s. %s.", strings.TrimSuffix(c.errorOf(c.denied).Message, "."), sentence)
	return c.denied
}

// repeatSubscribe succeeds if the subscription exists as requested. Unlike an admin's call, it sends no new confirmation,
// and leaves a suspended subscription suspended.
func (c *request) repeatSubscribe(sub *record.Subscription, want *record.SNSSubscription) error {
	if err := c.refuseHiddenQueue(want); err != nil {
		return err
	}
	if !isSubscriber(sub) || want.IsHTTP() && want.Endpoint != sub.Trigger.SNS.Endpoint { // the name ignores a URL's password
		return c.refuseChange("the topic's subscribers")
	}
	if name := differingAttribute(&sub.Trigger.SNS, want, c.in.Attributes); name != "" {
		return c.refuseChange(name)
	}
	c.renderSubscribed(sub)
	return nil
}

func (c *request) repeatSubscriptionAttribute(have *record.SNSSubscription) error {
	want, given := *have, map[string]string{c.in.AttributeName: c.in.AttributeValue}
	if err := setSubscriptionAttributes(&want, given); err != nil {
		return err
	}
	if c.in.AttributeName == attrRedrivePolicy {
		if err := c.refuseHiddenQueue(&record.SNSSubscription{RedrivePolicy: want.RedrivePolicy}); err != nil {
			return err
		}
	}
	if name := differingAttribute(have, &want, given); name != "" {
		return c.refuseChange(name)
	}
	return nil
}

// refuseHiddenQueue refuses a request that names a queue which the caller may not see. A comparison would confirm a guess.
func (c *request) refuseHiddenQueue(s *record.SNSSubscription) error {
	for _, name := range queuesOf(s) {
		if !catalog.CallerOf(c.ctx).Visible.Covers(name) {
			return c.explainDenial(fmt.Sprintf("To repeat the current settings, the key needs some right on the queue %q", name))
		}
	}
	return nil
}

func (c *request) repeatTopicAttribute(m *catalog.Map, name, value string) error {
	if hasAttribute(c.at, m, name, value) {
		return nil
	}
	return c.refuseChange(name)
}

// repeatEdit applies an edit of the tags to a copy, and compares the result.
func (c *request) repeatEdit(m *catalog.Map, edit func(*record.SNSTopic) error) error {
	next := m.Topic.Config.SNS.Clone()
	if err := edit(next); err != nil {
		return err
	}
	if !maps.Equal(next.Tags, m.Topic.Config.SNS.Tags) {
		return c.refuseChange("the topic's tags")
	}
	return nil
}
