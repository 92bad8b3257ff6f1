package sqsapi

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// originAttribute marks a topic that CreateQueue created. Only such a topic is deleted with its queue.
const originAttribute = topics.OriginAttribute

// creation is a validated CreateQueue request.
type creation struct {
	change
	fifo   bool
	config topics.SubscriptionConfig
}

func newCreation(name string, given, tags map[string]string) (spec creation, err error) {
	spec.name, spec.tags, given = name, tags, maps.Clone(given)
	if text, ok := given[attrFIFO]; ok {
		if text, err = ruleOf(attrFIFO, true)(attrFIFO, strings.TrimSpace(text)); err != nil {
			return spec, err
		}
		spec.fifo = text == "true"
		if !spec.fifo {
			delete(given, attrFIFO)
		}
	}
	if spec.set, err = checkAttributes(given, spec.fifo); err != nil {
		if e, ok := errors.AsType[*Error](err); ok && e.Code == errOverLimit.code { // CreateQueue does not declare OverLimit
			err = errParameter.with("%s", e.Message)
		}
		return spec, err
	}
	spec.config = topics.SubscriptionConfig{MaxInFlight: maxInFlight, Fair: true, KeepFirstDelivery: true, NoIsolation: true}
	if spec.fifo {
		spec.config.Ordering = record.OrderingKey
	}
	err = spec.apply(&spec.config, 0)
	return spec, err
}

// maxInFlight is SQS's limit on the messages in flight per queue.
const maxInFlight = 120_000

// checkName validates the name by SQS's rules. The name of an existing topic may contain dots and be longer.
func (spec *creation) checkName(topicExists bool) error {
	base, suffixed := strings.CutSuffix(spec.name, ".fifo")
	switch {
	case suffixed == spec.fifo && (topicExists || awsapi.IsWord(base) && len(spec.name) <= maxNameBytes):
		return nil
	case spec.fifo:
		return errParameter.with("The name of a FIFO queue can only include alphanumeric characters, hyphens, or underscores, must end with .fifo suffix and be 1 to 80 in length.")
	}
	return errParameter.with("Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length")
}

// CheckQueue returns the *Error with which CreateQueue would reject a new queue regardless of the stored state.
func CheckQueue(name string, attributes, tags map[string]string) error {
	spec, err := newCreation(name, attributes, tags)
	return cmp.Or(err, spec.checkName(false))
}

func (c *request) createQueue() error {
	name := c.in.QueueName
	spec, err := newCreation(name, c.in.Attributes, c.in.FirstTags)
	if err := cmp.Or(c.token.Authorize(name, c.action.rights...), err); err != nil {
		return err
	}
	q, err := c.open(c.ctx, name, fresh)
	if isNoQueue(err) {
		if err := cmp.Or(c.token.Authorize(name), c.authorizeRedrive(spec.set), c.checkGuards(q, spec.set)); err != nil {
			return err
		}
		if q.m != nil && spec.set.topicPatch(&q.m.Topic.Config, spec.fifo) != nil {
			if err := topics.CheckScope(c.ctx, "a change of its settings", q.m); err != nil {
				return err
			}
		}
		if err := c.checkNotJustDeleted(name); err != nil {
			return err
		}
		if err := c.create(c.ctx, q.m, &spec); err != nil {
			return err
		}
		c.LogNotices(c.x, c.token, name, diagnose.NoticesOfChange(nil, spec.set))
		q, err = c.open(c.ctx, name, fresh) // a concurrent request may have created the queue first
	}
	if err != nil {
		return err
	}
	c.out.text("QueueUrl", c.url(name))
	return cmp.Or(spec.checkName(true), c.checkMatches(q, spec.set, spec.tags), c.awaitDelay(q))
}

// checkMatches rejects attributes and tags that differ from the queue's. Those that the request omits are not compared.
func (c *request) checkMatches(q sqsQueue, want attributes, tags map[string]string) error {
	switch name, err := c.firstDifference(q, want); {
	case err != nil:
		return err
	case name != "":
		return errNameExists.with("A queue already exists with the same name and a different value for attribute %s", c.describeDifference(name, want))
	}
	for key, value := range tags {
		if stored, ok := sqsSettings(&q.sub.SubscriptionConfig).Tags[key]; !ok || stored != value {
			return errNameExists.with("A queue already exists with the same name and a different value for tags ")
		}
	}
	return nil
}

// firstDifference returns the name of an attribute whose value differs from the queue's, or "".
func (c *request) firstDifference(q sqsQueue, want attributes) (string, error) {
	have, err := c.settings(q)
	if err != nil {
		return "", err
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if awsarn.WithoutAccounts(have[name]) != awsarn.WithoutAccounts(want[name]) && (name != attrRedrive || !sameRedrive(have[name], want[name])) {
			return name, nil
		}
	}
	return "", nil
}

// create creates a queue on the topic m, or on a new topic if m is nil. The subscription and the topic's settings are
// written in one transaction, so the settings of concurrent requests never mix. Losing to a concurrent request is not
// an error.
func (a *API) create(ctx context.Context, m *catalog.Map, spec *creation) error {
	if err := spec.checkName(m != nil); err != nil {
		return err
	}
	if err := a.checkDeadLetterQueue(ctx, spec.change, spec.fifo); err != nil {
		return err
	}
	set := attributes{attrDelay: "0", attrMaxBytes: strconv.Itoa(maxMessageBytes), attrRetention: strconv.Itoa(defaultRetention)}
	maps.Copy(set, spec.set)
	var start topics.Start
	if m == nil {
		config := topics.Defaults()
		config.Attributes = map[string]string{originAttribute: Subscription}
		config, err := topics.PatchConfig(config, *set.topicPatch(&config, spec.fifo))
		if err == nil {
			_, _, err = a.Topics.Create(ctx, spec.name, config)
		}
		if err != nil && !queue.Is(err, queue.KindExists) {
			return err
		}
	} else if sqsqueue.CreatedAsQueue(&m.Topic.Config) && len(m.Subscriptions) > 0 {
		start.Kind = topics.StartLatest // the topic's messages belonged to a deleted queue
		if spec.fifo {
			if err := sqsqueue.ForgetDedupIDs(a.Clock)(&spec.config); err != nil {
				return err
			}
		}
	}
	sub := topics.NewSubscription{Name: Subscription, Config: spec.config, Start: start}
	_, _, err := a.Topics.CreateSubscriptionWith(ctx, spec.name, sub, func(current *catalog.Map) *wire.TopicPatch {
		config := current.Topic.Config
		if hasDeclaredTopic(ctx) {
			config.Attributes = nil // without originAttribute, no default replaces a declared setting
		}
		if sqsqueue.CreatedAsQueue(&config) && len(current.Subscriptions) == 0 { // a new topic, possibly from a concurrent request
			return set.topicPatch(&config, spec.fifo)
		}
		return spec.set.topicPatch(&config, spec.fifo) // SQS's defaults could drop messages that others need
	})
	if isNoQueue(err) {
		return errUnavailable.with("The topic %s was just deleted, or is a link that leads nowhere.", spec.name)
	}
	return ignoreCode(err, queue.CodeSubscriptionExists)
}
