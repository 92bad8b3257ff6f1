package snsapi

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

// SNS's limits on a topic's policy. Policies are stored and returned, but grant nothing.
const (
	maxPolicyBytes = 30 << 10
	maxStatements  = 100
)

func defaultPolicy(at address) string {
	return `{"Version":"2008-10-17","Id":"__default_policy_ID","Statement":[{"Sid":"__default_statement_ID","Effect":"Allow",` +
		`"Principal":{"AWS":"*"},"Action":["SNS:GetTopicAttributes","SNS:SetTopicAttributes","SNS:AddPermission","SNS:RemovePermission",` +
		`"SNS:DeleteTopic","SNS:Subscribe","SNS:ListSubscriptionsByTopic","SNS:Publish"],"Resource":"` + at.arn +
		`","Condition":{"StringEquals":{"AWS:SourceOwner":"` + at.account + `"}}}]}`
}

func checkPolicy(text string) (string, error) {
	text, err := compactObject(attrPolicy, text, maxPolicyBytes)
	if text == "" {
		return "", err
	}
	var policy map[string]any
	switch {
	case json.Unmarshal([]byte(text), &policy) != nil, policy["Statement"] == nil:
		return "", invalid("Policy Error: null")
	case len(awsapi.ListIn(policy, "Statement")) > maxStatements:
		return "", invalid("Policy contains too many statements!")
	}
	return text, nil
}

func (c *request) addPermission() error {
	switch {
	case len(c.in.Accounts) == 0:
		return missing("aWSAccountId")
	case len(c.in.Actions) == 0:
		return missing("actionName")
	case slices.ContainsFunc(c.in.Accounts, func(id string) bool { return !awsapi.IsAccount(id) }):
		return invalid("A provided account ID is not valid")
	}
	var actions []string
	for _, name := range c.in.Actions {
		switch name {
		case "Publish", "Subscribe", "Receive", "GetTopicAttributes", "SetTopicAttributes", "AddPermission", "RemovePermission", "DeleteTopic",
			"ListSubscriptionsByTopic", "ListTagsForResource", "GetDataProtectionPolicy", "PutDataProtectionPolicy":
			actions = append(actions, "SNS:"+name)
		default:
			return invalid("Policy statement action out of service scope!")
		}
	}
	return c.editPolicy(func(statements []any, labeled int) ([]any, error) {
		if labeled >= 0 {
			return nil, invalid("Statement already exists")
		}
		return append(statements, awsapi.Grant(c.in.Label, c.in.Accounts, actions, c.at.arn)), nil
	})
}

func (c *request) removePermission() error {
	return c.editPolicy(func(statements []any, labeled int) ([]any, error) {
		if labeled < 0 {
			return statements, nil
		}
		return slices.Delete(statements, labeled, labeled+1), nil
	})
}

// editPolicy changes the statements of the topic's policy. labeled is the index of the statement with the request's
// label, or -1.
func (c *request) editPolicy(edit func(statements []any, labeled int) ([]any, error)) error {
	if c.in.Label == "" {
		return missing("label")
	}
	return c.editTopic(func(t *record.SNSTopic) error {
		var policy map[string]any
		err := json.Unmarshal([]byte(cmp.Or(t.Attributes[attrPolicy], defaultPolicy(c.at))), &policy)
		if err != nil {
			return err
		}
		statements := awsapi.ListIn(policy, "Statement")
		if policy["Statement"], err = edit(statements, awsapi.FindStatement(statements, c.in.Label)); err != nil {
			return err
		}
		text, err := json.Marshal(policy)
		if err != nil {
			return err
		}
		if sameValue(string(text), defaultPolicy(c.at)) { // the default follows the ARN in each request
			text = nil
		}
		return setTopicAttribute(t, attrPolicy, string(text))
	})
}
