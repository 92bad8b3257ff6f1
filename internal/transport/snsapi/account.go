package snsapi

import (
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// checkAccounts applies sqsapi.Deps.OtherAccounts to the topic and the queues that a request names. The ARN of a
// function is exempt, because it names a real function in that account.
func (c *request) checkAccounts() error {
	if c.refusesAccount(c.at.account, strings.TrimSuffix(c.at.topic, record.SNSSuffix)) {
		return errAuthorization.with("User is not authorized to perform: SNS:%[1]s on resource: %[2]s because no resource-based policy allows the SNS:%[1]s action",
			c.action.name, c.at.arn)
	}
	if c.in.Protocol == protocolSQS && c.refusesQueue(c.in.Endpoint) {
		return invalid("SQS endpoint ARN")
	}
	policy := c.in.Attributes[attrRedrivePolicy]
	if c.in.AttributeName == attrRedrivePolicy {
		policy = c.in.AttributeValue
	}
	if policy != "" && c.refusesQueue(awsarn.RedriveTarget(policy)) {
		return invalid("RedrivePolicy: deadLetterTargetArn must be in the same account as the subscription")
	}
	return nil
}

// refusesQueue accepts a text that is not a queue's ARN, which the action then validates.
func (c *request) refusesQueue(text string) bool {
	arn, _ := awsarn.Parse("sqs", text)
	return c.refusesAccount(arn.Account, arn.Name)
}

func (c *request) refusesAccount(account, name string) bool {
	return account != "" && account != c.Account && // saves the common case an allocation
		c.RefusesAccount(sqsapi.AccountUse{Exchange: c.x, Token: c.token, Action: "sns:" + c.action.name, Account: account, Name: name})
}
