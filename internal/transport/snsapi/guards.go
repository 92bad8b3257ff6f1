package snsapi

import (
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file applies sqsapi.Guards to SNS.

// checkTopicAccount exempts declarations, which name their topic without an account.
func (c *request) checkTopicAccount() error {
	if g := c.GuardsFor(c.ctx); g.RefusesAccount(c.at.account) && !c.isDeclaration() {
		return errAuthorization.with(
			"User is not authorized to perform: SNS:%[1]s on resource: %[2]s because no resource-based policy allows the SNS:%[1]s action. %[3]s.",
			c.action.name, c.at.arn, g.AccountAdvice())
	}
	return nil
}

// checkQueueAccounts checks the queues that a request names for a subscription, which is nil if it is new. The ARN of a
// function is exempt, because it names a real function in that account.
func (c *request) checkQueueAccounts(sub *record.Subscription) error {
	g := c.GuardsFor(c.ctx)
	var stored record.SNSSubscription
	if isSubscriber(sub) {
		stored = sub.Trigger.SNS
	}
	refuses := func(arn, stored string) bool {
		return g.RefusesQueue(arn) && arn != stored && (!c.isDeclaration() || !strings.HasPrefix(arn, LocalQueue))
	}
	if c.in.Protocol == protocolSQS && refuses(c.in.Endpoint, stored.Endpoint) {
		return invalid("SQS endpoint ARN. %s.", g.AccountAdvice())
	}
	policy := c.in.Attributes[attrRedrivePolicy]
	if c.in.AttributeName == attrRedrivePolicy {
		policy = c.in.AttributeValue
	}
	if refuses(awsarn.RedriveTarget(policy), awsarn.RedriveTarget(stored.RedrivePolicy)) {
		return invalid("RedrivePolicy: deadLetterTargetArn must be in the same account as the subscription. %s.", g.AccountAdvice())
	}
	return nil
}

// checkTopicGuards checks a change of a topic's validated attributes.
func (c *request) checkTopicGuards(stored, next map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(next)) {
		if reason := c.GuardsFor(c.ctx).Refusal(name, stored[name], next[name]); reason != "" {
			return invalid("%s: %s.", name, reason)
		}
	}
	return nil
}
