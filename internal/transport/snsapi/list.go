package snsapi

import (
	"encoding/base64"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pageSize is SNS's fixed page size.
const pageSize = 100

// page renders the members of a listing. NextToken is the encoded position of its last member: the native names of the
// topic and the subscription.
type page struct {
	*request
	topic, subscription string
	members             int
	more                bool
}

// renderPage renders a list, which fill fills, and NextToken if there are more members.
func (c *request) renderPage(list string, fill func(*page) error) error {
	position, err := base64.RawURLEncoding.DecodeString(c.in.NextToken)
	topic, subscription, complete := strings.Cut(string(position), ":")
	if c.in.NextToken != "" && (err != nil || !complete || queue.ValidateTopicName("", topic) != nil) {
		return invalid("NextToken")
	}
	p := page{request: c, topic: topic, subscription: subscription}
	c.out.Parent(list, func() { err = fill(&p) })
	if p.more {
		c.out.Text("NextToken", base64.RawURLEncoding.EncodeToString([]byte(p.topic+":"+p.subscription)))
	}
	return err
}

// add renders a member, unless an earlier page had it or this page is full.
func (p *page) add(topic, subscription string, fields func()) {
	switch {
	case topic == p.topic && subscription <= p.subscription:
	case p.members == pageSize:
		p.more = true
	default:
		p.out.Parent("member", fields)
		p.members++
		p.topic, p.subscription = topic, subscription
	}
}

func (c *request) listTopics() error {
	return c.renderPage("Topics", func(p *page) error {
		return p.eachTopic(func(at address, _ *topics.Map) { p.add(at.topic, "", func() { c.out.Text("TopicArn", at.arn) }) })
	})
}

func (c *request) listSubscriptions() error {
	return c.renderPage("Subscriptions", func(p *page) error { return p.eachTopic(p.addSubscriptions) })
}

func (c *request) listSubscriptionsByTopic() error {
	return c.renderPage("Subscriptions", func(p *page) error {
		m, err := c.openTopic()
		if err == nil {
			p.addSubscriptions(c.at, m)
		}
		return err
	})
}

func (p *page) addSubscriptions(at address, m *topics.Map) {
	for _, sub := range subscribers(m) {
		p.add(at.topic, sub.Name, func() {
			attributes := p.subscriptionAttributes(at, m, sub)
			if sub.Trigger.PendingConfirmation() {
				attributes["SubscriptionArn"] = "PendingConfirmation"
			}
			for _, name := range []string{"SubscriptionArn", "Owner", "Protocol", "Endpoint", "TopicArn"} {
				p.out.Text(name, attributes[name])
			}
		})
	}
}

// eachTopic visits the SNS topics that the caller may see, from the page's position until the page is full.
func (p *page) eachTopic(visit func(address, *topics.Map)) error {
	names := []string{p.topic} // it may have more subscriptions
	for cursor := p.topic; ; names = nil {
		listed, next, err := p.Topics.List(p.ctx, "", cursor, queue.MaxPageSize)
		if err != nil {
			return err
		}
		for _, name := range listed {
			names = append(names, name.Name)
		}
		if err := p.visitNames(names, visit); err != nil || p.more || next == "" {
			return err
		}
		cursor = next
	}
}

// listReaders is how many topics a listing reads concurrently.
const listReaders = 16

func (p *page) visitNames(names []string, visit func(address, *topics.Map)) error {
	names = slices.DeleteFunc(names, func(name string) bool {
		return !strings.HasSuffix(name, record.SNSSuffix) || !topics.ScopeOf(p.ctx).Covers(name)
	})
	for chunk := range slices.Chunk(names, listReaders) {
		found, errs := make([]*topics.Map, len(chunk)), make([]error, len(chunk))
		parallel.For(len(chunk), func(i int) { found[i], errs[i] = requireSNS(p.Topics.Reload(p.ctx, chunk[i])) })
		for i, m := range found {
			if errs[i] == nil && m.Via == "" {
				visit(p.addressOf(chunk[i]), m)
			}
			if err := ignoreNotFound(errs[i]); err != nil || p.more {
				return err
			}
		}
	}
	return nil
}
