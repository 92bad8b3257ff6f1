package snsapi

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsfilter"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

const (
	attrRaw           = "RawMessageDelivery"
	attrFilterPolicy  = "FilterPolicy"
	attrFilterScope   = "FilterPolicyScope"
	attrRedrivePolicy = "RedrivePolicy"
	// attrMaxConcurrency is an extension of Spillway.
	attrMaxConcurrency = "MaxConcurrency"
)

func (c *request) getSubscriptionAttributes() error {
	m, sub, err := c.openSubscription()
	if err != nil {
		return err
	}
	c.renderAttributes(c.subscriptionAttributes(c.at, m, sub))
	return nil
}

// subscriptionAttributes returns the attributes of a subscription as the caller may see them.
func (c *request) subscriptionAttributes(at address, m *catalog.Map, sub *record.Subscription) map[string]string {
	s := &sub.Trigger.SNS
	all := map[string]string{
		"SubscriptionArn": at.arn + ":" + sub.Name, "TopicArn": at.arn, "Owner": at.account, "SubscriptionPrincipal": awsapi.RootARN(at.account),
		"Protocol": s.Protocol, "Endpoint": c.visibleEndpoint(m, s.Endpoint),
		"PendingConfirmation":          strconv.FormatBool(sub.Trigger.PendingConfirmation()),
		"ConfirmationWasAuthenticated": strconv.FormatBool(!s.IsHTTP()),
	}
	if s.IsHTTP() {
		all[attrEffectivePolicy] = effectivePolicy(m, s)
	}
	for name, value := range settableAttributes(s) {
		if value != "" && (name != attrFilterScope || s.FilterPolicy != "") {
			all[name] = value
		}
	}
	if arn := awsarn.RedriveTarget(s.RedrivePolicy); arn != "" && c.visibleEndpoint(m, arn) != arn {
		all[attrRedrivePolicy] = `{"deadLetterTargetArn":"` + c.visibleEndpoint(m, arn) + `"}`
	}
	return all
}

func settableAttributes(s *record.SNSSubscription) map[string]string {
	all := map[string]string{
		attrRaw: strconv.FormatBool(s.RawMessageDelivery), attrRedrivePolicy: s.RedrivePolicy, attrDeliveryPolicy: s.DeliveryPolicy,
		attrFilterPolicy: s.FilterPolicy, attrFilterScope: cmp.Or(s.FilterPolicyScope, snsfilter.ScopeAttributes),
	}
	if s.MaxConcurrency != 0 {
		all[attrMaxConcurrency] = strconv.Itoa(s.MaxConcurrency)
	}
	return all
}

// differingAttribute returns the name of one of a request's attributes in which two subscriptions differ, or "".
func differingAttribute(have, want *record.SNSSubscription, requested map[string]string) string {
	stored, given := settableAttributes(have), settableAttributes(want)
	for _, name := range slices.Sorted(maps.Keys(requested)) {
		if name == attrRedrivePolicy {
			stored[name], given[name] = awsarn.WithoutAccounts(stored[name]), awsarn.WithoutAccounts(given[name])
		}
		if !sameValue(stored[name], given[name]) {
			return name
		}
	}
	return ""
}

func (c *request) setSubscriptionAttributes() error {
	m, sub, err := c.openSubscription()
	if err != nil {
		return err
	}
	if err := c.checkQueueAccounts(sub); err != nil {
		return err
	}
	if c.denied != nil {
		return c.repeatSubscriptionAttribute(&sub.Trigger.SNS)
	}
	edit := func(s *record.SNSSubscription) error {
		if err := setSubscriptionAttributes(s, map[string]string{c.in.AttributeName: c.in.AttributeValue}); err != nil {
			return err
		}
		return c.authorizeDestinations(s)
	}
	if changed, err := c.changeSubscription(m, sub, edit); err != nil || changed {
		return err
	}
	return c.announce(m, sub) // an earlier attempt may have stopped after its write
}

// setSubscriptionAttributes validates and sets attributes. An empty value removes a policy.
func setSubscriptionAttributes(s *record.SNSSubscription, given map[string]string) (err error) {
	for _, name := range slices.Sorted(maps.Keys(given)) {
		switch value := given[name]; name {
		case attrRaw:
			s.RawMessageDelivery, err = parseBool(name, value)
		case attrFilterPolicy:
			s.FilterPolicy = value
		case attrFilterScope:
			s.FilterPolicyScope = orNull(value) // an empty scope would pass the validation below as the default
		case attrRedrivePolicy:
			s.RedrivePolicy, err = checkRedrivePolicy(s.Endpoint, value)
		case attrDeliveryPolicy:
			s.DeliveryPolicy, err = compactObject(name, value, maxValueBytes)
		case attrMaxConcurrency:
			s.MaxConcurrency, err = parseConcurrency(value)
		case "ReplayPolicy", "SubscriptionRoleArn":
			if value != "" && value != "{}" {
				err = invalid("%s: Spillway does not support this attribute", name)
			}
		default:
			err = invalid("AttributeName")
		}
		if err != nil {
			return err
		}
	}
	if s.RawMessageDelivery && (s.Protocol == protocolLambda || s.IsUndeliverable() && s.Protocol != "firehose") {
		return invalid("Delivery protocol [%s] does not support raw message delivery.", s.Protocol)
	}
	if _, err := snspolicy.Parse(s.DeliveryPolicy, s.RawMessageDelivery); err != nil {
		return invalid("DeliveryPolicy: %s", err.Error())
	}
	switch filter, err := snsfilter.Parse(s.FilterPolicy, s.FilterPolicyScope); {
	case err != nil:
		return invalid("%s", strings.TrimPrefix(err.Error(), invalidPrefix))
	case filter == nil:
		s.FilterPolicy = ""
	case !sqsmsg.IsText([]byte(s.FilterPolicy)):
		return invalid("FilterPolicy: failed to parse JSON.")
	}
	return nil
}

func parseConcurrency(text string) (int, error) {
	if text == "" {
		return 0, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > trigger.MaxConcurrency {
		return 0, invalid("%s: must be a whole number from 1 to %d, or empty for the default", attrMaxConcurrency, trigger.MaxConcurrency)
	}
	return n, nil
}

func checkRedrivePolicy(endpoint, text string) (string, error) {
	compact, err := compactObject(attrRedrivePolicy, text, maxValueBytes)
	if compact == "" || compact == "{}" {
		return "", err
	}
	dead := nameInARN("sqs", awsarn.RedriveTarget(text))
	switch fifo := strings.HasSuffix(nameInARN("sqs", endpoint), fifoSuffix); {
	case dead == "":
		return "", invalid("RedrivePolicy: deadLetterTargetArn is an invalid arn")
	case fifo && !strings.HasSuffix(dead, fifoSuffix):
		return "", invalid("RedrivePolicy: must use a FIFO queue as DLQ for a FIFO Subscription to a FIFO Topic.")
	case !fifo && strings.HasSuffix(dead, fifoSuffix):
		return "", invalid("RedrivePolicy: must use a standard queue as DLQ for a standard Subscription.")
	case len(text) > maxValueBytes:
		return compact, nil
	}
	return text, nil // clients compare the text with what they have set
}
