package snsapi

import (
	"cmp"
	"maps"
	"regexp"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

const (
	attrFIFO             = "FifoTopic"
	attrContentDedup     = "ContentBasedDeduplication"
	attrThroughputScope  = "FifoThroughputScope"
	attrMaxSize          = "MaximumMessageSize"
	attrPolicy           = "Policy"
	attrSignatureVersion = "SignatureVersion"
	attrDeliveryPolicy   = "DeliveryPolicy"

	scopeGroup = "MessageGroup"
)

// hiddenDefaults are the defaults that SNS does not return.
var hiddenDefaults = map[string]string{attrSignatureVersion: "1", "TracingConfig": "PassThrough", attrThroughputScope: "Topic", attrMaxSize: "262144"}

func attributeOf(m *catalog.Map, name string) string { return m.Topic.Config.SNS.Attributes[name] }

// maxMessageBytes returns the limit for a message with its attributes, and also for the total of a batch.
func maxMessageBytes(m *catalog.Map) int {
	limit, _ := strconv.Atoi(cmp.Or(attributeOf(m, attrMaxSize), hiddenDefaults[attrMaxSize])) // validated when it was set
	return limit
}

func isFIFO(m *catalog.Map) bool { return attributeOf(m, attrFIFO) != "" }

func (c *request) getTopicAttributes() error {
	m, err := c.openTopic()
	if err != nil {
		return err
	}
	c.renderAttributes(topicAttributes(c.at, m))
	return nil
}

// topicAttributes returns the attributes that were set, and the defaults that SNS shows.
func topicAttributes(at address, m *catalog.Map) map[string]string {
	subs, pending := subscribers(m), 0
	for _, sub := range subs {
		if sub.Trigger.PendingConfirmation() {
			pending++
		}
	}
	all := map[string]string{
		"TopicArn": at.arn, "Owner": at.account, "DisplayName": "", attrPolicy: defaultPolicy(at),
		"SubscriptionsConfirmed": strconv.Itoa(len(subs) - pending), "SubscriptionsPending": strconv.Itoa(pending), "SubscriptionsDeleted": "0",
		attrEffectivePolicy: effectivePolicy(m, nil),
	}
	if isFIFO(m) {
		all[attrContentDedup] = "false"
	}
	maps.Copy(all, m.Topic.Config.SNS.Attributes)
	delete(all, attrFullName)
	return all
}

// hasAttribute reports whether a validated value is the one that a topic has stored, or the default that applies to it.
func hasAttribute(at address, m *catalog.Map, name, value string) bool {
	return sameValue(value, attributeOf(m, name)) || sameValue(value, cmp.Or(topicAttributes(at, m)[name], hiddenDefaults[name]))
}

func (c *request) setTopicAttributes() error {
	m, err := c.openTopic()
	if err != nil {
		return err
	}
	name := c.in.AttributeName
	edit := func(t *record.SNSTopic) error { return setTopicAttribute(t, name, c.in.AttributeValue) }
	next := m.Topic.Config.SNS.Clone()
	if err := edit(next); err != nil || next.Attributes[name] == attributeOf(m, name) {
		return err
	}
	if c.denied != nil {
		return c.repeatTopicAttribute(m, name, next.Attributes[name])
	}
	if err := c.checkTopicGuards(m.Topic.Config.SNS.Attributes, next.Attributes); err != nil {
		return err
	}
	var affected []*record.Subscription
	if name == attrSignatureVersion || name == attrDeliveryPolicy {
		affected = subscribers(m)
	}
	notices := diagnose.NoticesOfChange(m.Topic.Config.SNS.Attributes, next.Attributes)
	if err := c.changeAfterDrain(m, affected, func() error { return c.Topics.UpdateSNS(c.ctx, m, edit) }); err != nil {
		return err
	}
	c.LogNotices(c.x, c.token, c.at.topic, notices)
	return nil
}

// feedbackAttribute matches the settings of delivery status logging, which are stored without effect.
var feedbackAttribute = regexp.MustCompile(`^(HTTP|SQS|Lambda|Application|Firehose)(SuccessFeedbackSampleRate|(Success|Failure)FeedbackRoleArn)$`)

// setTopicAttribute validates and sets an attribute. An empty value removes an attribute that is optional.
func setTopicAttribute(t *record.SNSTopic, name, value string) (err error) {
	fifo, valid := t.Attributes[attrFIFO] != "", true
	switch {
	case name == attrPolicy:
		value, err = checkPolicy(value)
	case name == attrDeliveryPolicy:
		value, err = checkTopicDeliveryPolicy(value)
	case name == attrMaxSize:
		size, _ := strconv.Atoi(value)
		valid = size >= 1<<10 && size <= 1<<20 && value == strconv.Itoa(size)
	case name == "DisplayName":
		valid = value == "" || isLine(value)
	case name == attrSignatureVersion:
		valid = value == "1" || value == "2"
	case name == "TracingConfig":
		valid = value == "" || value == "PassThrough" || value == "Active"
	case name == attrContentDedup:
		var enabled bool
		enabled, err = parseBool(name, value)
		if enabled && !fifo {
			return invalid("%s: Content-based deduplication can only be set for FIFO topics", name)
		}
		value = ""
		if enabled {
			value = "true"
		}
	case name == attrThroughputScope && fifo:
		if t.Attributes[name] == scopeGroup && value != scopeGroup {
			return invalid("%s: The value %s cannot be changed", name, scopeGroup)
		}
		valid = value == "Topic" || value == scopeGroup
	case name == "ArchivePolicy":
		if value != "" && value != "{}" {
			return invalid("ArchivePolicy: Spillway does not support archives; set the retention of the native topic instead")
		}
		value = ""
	case feedbackAttribute.MatchString(name) && strings.HasSuffix(name, "Rate"):
		percent, err := strconv.ParseUint(value, 10, 8)
		valid = value == "" || err == nil && percent <= 100 && len(value) <= len("100")
	case feedbackAttribute.MatchString(name), name == "KmsMasterKeyId":
		valid = len(value) <= maxValueBytes && sqsmsg.IsText([]byte(value))
	default:
		return invalid("AttributeName")
	}
	switch {
	case err != nil:
		return err
	case !valid:
		return invalid("%s: Invalid value [%s].", name, orNull(value))
	case value == "":
		delete(t.Attributes, name)
	default:
		t.Attributes[name] = value
	}
	return nil
}
