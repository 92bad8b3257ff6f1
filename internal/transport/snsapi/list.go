package snsapi

import (
	"encoding/base64"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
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
	return c.renderPage("Topics", func(p *page) error { return p.eachChunk(meta.MaxGetKeys, p.addTopics) })
}

func (p *page) addTopics(names []*record.Name) error {
	listed, err := p.Topics.ReadListed(p.ctx, names)
	if err != nil {
		return err
	}
	for _, l := range listed {
		switch {
		case p.more:
			return nil
		case l.Err != nil:
			return l.Err
		case l.Topic.Config.SNS != nil:
			at := p.addressOf(snsName(l.Name, l.Topic.Config.SNS))
			p.add(at.topic, "", func() { p.out.Text("TopicArn", at.arn) })
		}
	}
	return nil
}

// listReaders is how many topics ListSubscriptions reads concurrently.
const listReaders = 16

func (c *request) listSubscriptions() error {
	return c.renderPage("Subscriptions", func(p *page) error {
		if p.mayList(p.topic) { // the previous page's last topic may have more subscriptions
			m, err := requireSNS(p.Catalog.Reload(p.ctx, p.topic))
			if err == nil && m.Via == "" {
				p.addSubscriptions(p.addressOf(snsName(p.topic, m.Topic.Config.SNS)), m)
			}
			if err := ignoreNotFound(err); err != nil || p.more {
				return err
			}
		}
		return p.eachChunk(listReaders, p.addSubscriptionsOfTopics)
	})
}

// addSubscriptionsOfTopics takes one query for each topic, because subscriptions are stored in their topic's partition.
func (p *page) addSubscriptionsOfTopics(names []*record.Name) error {
	found, errs := make([]*catalog.Map, len(names)), make([]error, len(names))
	parallel.For(len(names), func(i int) { found[i], errs[i] = requireSNS(p.Catalog.OpenID(p.ctx, names[i].Name, names[i].Topic)) })
	for i, m := range found {
		if errs[i] == nil && m.Name == names[i].Name {
			p.addSubscriptions(p.addressOf(snsName(m.Name, m.Topic.Config.SNS)), m)
		}
		if err := ignoreNotFound(errs[i]); err != nil || p.more {
			return err
		}
	}
	return nil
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

func (p *page) addSubscriptions(at address, m *catalog.Map) {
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

// eachChunk visits the topic names that mayList accepts, up to size at a time. It begins after the page's position, and
// stops when the page is full.
func (p *page) eachChunk(size int, visit func([]*record.Name) error) error {
	for cursor, more := p.topic, true; more; more = cursor != "" {
		names, next, err := p.Topics.List(p.ctx, "", cursor, queue.MaxPageSize)
		if err != nil {
			return err
		}
		names = slices.DeleteFunc(names, func(name *record.Name) bool { return name.IsLink() || !p.mayList(name.Name) })
		for chunk := range slices.Chunk(names, size) {
			if err := visit(chunk); err != nil || p.more {
				return err
			}
		}
		cursor = next
	}
	return nil
}

// mayList reports whether a name can be that of an SNS topic, and the caller may see it.
func (p *page) mayList(name string) bool {
	return strings.HasSuffix(name, record.SNSSuffix) && catalog.ScopeOf(p.ctx).Covers(name)
}
