package snsapi

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var (
	mailAddress = regexp.MustCompile(`^[^@\s]+@[^@\s]+$`)
	phoneNumber = regexp.MustCompile(`^\+?\d+([-./]\d+)*$`)
)

// validateEndpoint validates the protocol and the endpoint of Subscribe.
func (c *request) validateEndpoint(m *catalog.Map, s *record.SNSSubscription) error {
	switch {
	case !c.AcceptUndeliverable || !s.IsUndeliverable():
		return checkEndpoint(isFIFO(m), s.Protocol, s.Endpoint)
	case isFIFO(m):
		return invalid("Invalid protocol type: %s", s.Protocol)
	case !sqsmsg.IsText([]byte(s.Endpoint)):
		return invalid("Endpoint")
	}
	switch s.Protocol {
	case "email", "email-json":
		if !mailAddress.MatchString(s.Endpoint) {
			return invalid("Email address")
		}
	case "sms":
		if !phoneNumber.MatchString(s.Endpoint) {
			return invalid("Invalid SMS endpoint: %s", s.Endpoint)
		}
	default:
		if !strings.HasPrefix(s.Endpoint, "arn:") {
			return invalid("Endpoint Reason: must be an ARN")
		}
	}
	return nil
}

func checkEndpoint(fifoTopic bool, protocol, endpoint string) error {
	switch protocol {
	case protocolSQS:
		if nameInARN("sqs", endpoint) == "" {
			return invalid("SQS endpoint ARN")
		}
		if strings.HasSuffix(endpoint, fifoSuffix) && !fifoTopic {
			return invalid("Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics")
		}
		return nil
	case protocolLambda:
		if fifoTopic {
			return invalid("Invalid protocol type: %s", protocol)
		}
		if !awsarn.IsFunction(endpoint) || len(endpoint) > maxARNBytes {
			return invalid("Lambda endpoint ARN")
		}
		return nil
	case "http", "https":
		switch u, err := url.Parse(endpoint); {
		case fifoTopic:
			return invalid("Invalid protocol type: %s", protocol)
		case !strings.HasPrefix(endpoint, protocol+"://"):
			return invalid("Endpoint must match the specified protocol")
		case err != nil, u.Host == "", !sqsmsg.IsText([]byte(endpoint)):
			return invalid("Endpoint")
		}
		return nil
	}
	if s := (record.SNSSubscription{Protocol: protocol}); s.IsUndeliverable() {
		return invalid("Protocol Reason: Spillway does not support the protocol %s; use sqs, lambda, http or https", protocol)
	}
	return invalid("Amazon SNS does not support this protocol string: %s", protocol)
}

// authorizeDestinations rejects a subscription that would deliver to a place that the caller may not use. A queue need
// not exist yet, so every delivery checks again what its name leads to.
func (c *request) authorizeDestinations(s *record.SNSSubscription) error {
	if catalog.ScopeOf(c.ctx) == "" {
		return nil
	}
	for _, name := range queuesOf(s) {
		if !catalog.CallerOf(c.ctx).Destinations.Covers(name) { // the error omits the name, which the caller may not know
			return errAuthorization.with("The subscription's queue or dead-letter queue is outside the prefixes to which this key may send.")
		}
		m, err := c.Catalog.Reload(c.ctx, name)
		if err == nil {
			err = topics.CheckDestination(c.ctx, "a subscription", m)
		}
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	switch {
	case s.Protocol == protocolSQS, s.IsUndeliverable():
		return nil
	case s.Protocol == protocolLambda:
		return c.token.AuthorizeFunction(s.Endpoint)
	}
	return c.token.AuthorizeWebhook(s.Endpoint)
}

// queuesOf returns the names of a subscription's queue and dead-letter queue, if it has them.
func queuesOf(s *record.SNSSubscription) []string {
	names := []string{nameInARN("sqs", s.Endpoint), nameInARN("sqs", awsarn.RedriveTarget(s.RedrivePolicy))}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// visibleEndpoint returns an endpoint as the caller may see it. The path and query of a URL often contain a
// secret, so only the admins of the topic see them.
func (c *request) visibleEndpoint(m *catalog.Map, endpoint string) string {
	if name := nameInARN("sqs", endpoint); name != "" {
		return strings.TrimSuffix(endpoint, name) + catalog.CallerOf(c.ctx).Visible.Redact(name)
	}
	if !strings.HasPrefix(endpoint, "http://") && !strings.HasPrefix(endpoint, "https://") {
		return endpoint
	}
	if u, err := url.Parse(endpoint); err == nil && c.token.Authorize(m.Name) != nil {
		return u.Scheme + "://" + u.Host
	}
	return hidePassword(endpoint)
}

// hidePassword replaces a URL's password as SNS does.
func hidePassword(endpoint string) string {
	u, err := url.Parse(endpoint)
	if err != nil {
		return ""
	}
	if _, ok := u.User.Password(); !ok {
		return endpoint
	}
	return strings.Replace(u.Redacted(), ":xxxxx@", ":****@", 1)
}
