package snsapi

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	fifoSuffix = ".fifo"
	// arnElements is the number of elements in the ARN of a topic or queue.
	arnElements = 6
	maxARNBytes = 512
)

// address is the topic, and perhaps the subscription, that a request names.
type address struct {
	// arn is the topic's ARN. Any region, and any account that the guards accept, leads to the same topic, and responses repeat those of the request.
	arn, account string
	// topic and subscription are the native names.
	topic, subscription string
}

// addressOf returns the address of the SNS topic with this name, in the region for which the request was signed.
func (c *request) addressOf(name string) address {
	region, _ := awsapi.SigningScope(c.x.Request)
	return address{arn: "arn:aws:sns:" + region + ":" + c.Account + ":" + name, account: c.Account, topic: NativeName(name)}
}

func byName(c *request) (address, error) {
	if !isTopicName(c.in.Name) {
		return address{}, invalid("Topic Name")
	}
	return c.addressOf(c.in.Name), nil
}

func byTopicARN(c *request) (address, error) { return parseARN("TopicArn", c.in.TopicARN, arnElements) }

func byResourceARN(c *request) (address, error) {
	return parseARN("ResourceArn", c.in.ResourceARN, arnElements)
}

func bySubscriptionARN(c *request) (address, error) {
	if c.in.SubscriptionARN == "" {
		return address{}, invalid("SubscriptionArn Reason: no value for required parameter")
	}
	return parseARN("SubscriptionArn", c.in.SubscriptionARN, arnElements+1)
}

func byTargetARN(c *request) (address, error) {
	switch in := &c.in; {
	case in.PhoneNumber != "":
		return address{}, invalid("PhoneNumber Reason: Spillway does not support SMS")
	case strings.Contains(in.TargetARN, ":endpoint/"):
		return address{}, invalid("TargetArn Reason: Spillway does not support mobile push")
	case in.TopicARN == "" && in.TargetARN != "":
		return parseARN("TargetArn", in.TargetARN, arnElements)
	}
	return byTopicARN(c)
}

// parseARN parses the ARN of a topic, or that of a subscription, which has one more element.
func parseARN(parameter, arn string, elements int) (at address, _ error) {
	parts := strings.SplitN(arn, ":", elements)
	if len(parts) < arnElements {
		return at, invalid("%s Reason: An ARN must have at least 6 elements, not %d", parameter, len(parts))
	}
	at = address{arn: strings.Join(parts[:arnElements], ":"), account: parts[4], topic: NativeName(parts[5])}
	switch {
	case nameInARN("sns", at.arn) == "":
		return at, invalid("%s", parameter)
	case elements == arnElements:
		return at, nil
	case len(parts) < elements, queue.ValidateSubscriptionName("", parts[arnElements]) != nil:
		return at, invalid("SubscriptionId")
	}
	at.subscription = parts[arnElements]
	return at, nil
}

// nameInARN returns the name in the ARN of a service's topic or queue, or "" if the ARN is invalid.
func nameInARN(service, text string) string {
	arn, ok := awsarn.Parse(service, text)
	switch {
	case !ok, len(text) > maxARNBytes, !awsapi.IsWord(arn.Partition + arn.Region + arn.Account):
		return ""
	case service == "sns" && !isTopicName(arn.Name), service != "sns" && queue.ValidateTopicName("", arn.Name) != nil:
		return ""
	}
	return arn.Name
}

// openTopic reads the request's topic from the store, with all of its subscriptions.
func (c *request) openTopic() (*catalog.Map, error) { return c.openTopicFor("") }

// openTopicFor is like openTopic, but the Map may lack all subscriptions other than the given one.
func (c *request) openTopicFor(subscription string) (*catalog.Map, error) {
	m, err := requireSNS(c.Catalog.ReloadFor(c.ctx, c.at.topic, subscription))
	if err == nil && c.action.rights == nil { // admins must not leave their prefixes through a link
		err = topics.CheckScope(c.ctx, "this change", m)
	}
	return m, err
}

// requireSNS treats a topic that the SNS API has not created as missing.
func requireSNS(m *catalog.Map, err error) (*catalog.Map, error) {
	if err == nil && m.Topic.Config.SNS == nil {
		return nil, &queue.Error{Op: "open SNS topic", Subject: m.Name, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound}
	}
	return m, err
}

// openSubscription reads the request's topic and subscription from the store.
func (c *request) openSubscription() (*catalog.Map, *record.Subscription, error) {
	m, err := c.openTopicFor(c.at.subscription)
	if err != nil {
		return nil, nil, err
	}
	name := c.at.subscription
	if sub := m.Subscriptions[name]; isSubscriber(sub) {
		return m, sub, nil
	}
	return nil, nil, cmp.Or(m.DamagedSubscriptions[name], noSubscription(name))
}

func noSubscription(name string) error {
	return &queue.Error{Op: "open SNS subscription", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound}
}

func isSubscriber(sub *record.Subscription) bool {
	return sub != nil && sub.Trigger != nil && sub.Trigger.SNS.Protocol != ""
}

// subscribers returns the SNS subscriptions of a topic, sorted by name.
func subscribers(m *catalog.Map) []*record.Subscription {
	return slices.DeleteFunc(m.Triggered(), func(sub *record.Subscription) bool { return !isSubscriber(sub) })
}
