package snsapi

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// KeepUndelivered is how long a topic keeps a message that a subscriber has not received. The subscription's status
	// counts the messages that it loses after that time.
	KeepUndelivered = 14 * 24 * time.Hour
	// KeepDelivered is how long a topic keeps the other messages.
	KeepDelivered = time.Hour
	dedupWindow   = 5 * time.Minute
)

func (c *request) createTopic() error {
	if c.in.DataProtection != "" {
		return invalid("DataProtectionPolicy Reason: Spillway does not support data protection policies")
	}
	want, err := newTopic(c.in.Name, c.in.Attributes, c.in.Tags)
	if err != nil {
		return err
	}
	m, err := c.openTopic()
	if isNotFound(err) {
		m, err = c.create(want)
	}
	if err != nil {
		return err
	}
	// Attributes and tags that the request omits are not compared.
	for name := range c.in.Attributes {
		if !hasAttribute(c.at, m, name, want.Attributes[name]) {
			return invalid("Attributes Reason: Topic already exists with different attributes")
		}
	}
	for key, value := range want.Tags {
		if stored, ok := m.Topic.Config.SNS.Tags[key]; !ok || stored != value {
			return invalid("Tags Reason: Topic already exists with different tags")
		}
	}
	c.out.Text("TopicArn", c.at.arn)
	return nil
}

// newTopic validates the parameters of CreateTopic.
func newTopic(name string, attributes map[string]string, tags []tag) (*record.SNSTopic, error) {
	t := &record.SNSTopic{Attributes: make(map[string]string), Tags: make(map[string]string)}
	fifo, err := parseBool(attrFIFO, cmp.Or(attributes[attrFIFO], "false"))
	switch {
	case err != nil:
		return nil, inAttributes(err)
	case fifo != strings.HasSuffix(name, fifoSuffix):
		return nil, invalid("Topic Name")
	case fifo:
		t.Attributes[attrFIFO] = "true"
	}
	for _, attribute := range slices.Sorted(maps.Keys(attributes)) {
		if attribute == attrFIFO {
			continue
		}
		if err := setTopicAttribute(t, attribute, attributes[attribute]); err != nil {
			return nil, inAttributes(err)
		}
	}
	return t, addTags(t, tags)
}

// checkNewName applies SNS's rule for names. A topic that was renamed or linked natively may have dots in its name.
func checkNewName(name string) error {
	if !awsapi.IsWord(strings.TrimSuffix(name, fifoSuffix)) || len(name) > maxNameBytes {
		return invalid("Topic Name")
	}
	return nil
}

// create creates the request's topic and returns it, or the topic that a concurrent request has created first.
func (c *request) create(settings *record.SNSTopic) (*catalog.Map, error) {
	if err := cmp.Or(c.token.Authorize(c.at.topic), checkNewName(c.in.Name), c.checkTopicGuards(nil, settings.Attributes)); err != nil {
		return nil, err
	}
	if len(c.in.Name) > maxPlainNameBytes {
		settings.Attributes[attrFullName] = c.in.Name
	}
	config := topics.Defaults()
	config.SNS = settings
	config.Attributes = map[string]string{topics.OriginAttribute: "sns"}
	config.Retention = topics.Retention{Age: KeepUndelivered, Consumed: KeepDelivered}
	if settings.Attributes[attrFIFO] != "" {
		config.DedupWindow = dedupWindow
	}
	if _, _, err := c.Topics.Create(c.ctx, c.at.topic, config); err != nil && !queue.Is(err, queue.KindExists) {
		return nil, err
	}
	m, err := c.openTopic()
	if isNotFound(err) {
		return nil, invalid("Topic Name Reason: The name %s belongs to a native topic or link", c.at.topic)
	}
	if err == nil {
		c.LogNotices(c.x, c.token, c.at.topic, diagnose.NoticesOfChange(nil, settings.Attributes))
	}
	return m, err
}

func (c *request) deleteTopic() error {
	m, err := c.openTopic()
	if err != nil {
		return ignoreNotFound(err)
	}
	subs := subscribers(m)
	switch {
	case m.Via != "":
		return invalid("TopicArn Reason: %s is a link; delete the topic by its own name", c.at.topic)
	case len(subs) < len(m.Subscriptions):
		return invalid("TopicArn Reason: The topic %s has native subscriptions, which would lose their messages; delete them first", c.at.topic)
	}
	warning := c.TopicSpaceWarning(c.ctx, c.at.topic)
	err = c.removeAfterDrain(m, subs, func() error { return c.Topics.Delete(c.ctx, c.at.topic) })
	if err == nil {
		rest.AddWarning(c.x.Writer, warning)
	}
	return ignoreNotFound(err)
}

// editTopic changes the settings of the request's topic. edit may run more than once.
func (c *request) editTopic(edit func(*record.SNSTopic) error) error {
	m, err := c.openTopic()
	if err != nil {
		return err
	}
	if c.denied != nil {
		return c.repeatEdit(m, edit)
	}
	return c.Topics.UpdateSNS(c.ctx, m, edit)
}
