package sqsapi

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

// SQS's limits on a policy and on each statement.
const (
	maxPolicyBytes = 8192
	maxStatements  = 20
	maxPrincipals  = 50
	maxActions     = 7
	maxConditions  = 10
)

// object is a policy, or a part of one. Policies are stored and returned, but grant nothing.
type object = map[string]any

func checkPolicy(text string) (string, error) {
	var compact bytes.Buffer
	policy := decodePolicy[object](text)
	if policy == nil || json.Compact(&compact, []byte(text)) != nil {
		return "", badValue(attrPolicy, "")
	}
	statements := awsapi.ListIn(policy, "Statement")
	switch {
	case compact.Len() > maxPolicyBytes:
		return "", errOverLimit.with("Submitted policy is over max allowed size.")
	case len(statements) > maxStatements:
		return "", errOverLimit.with("%d statements were found in the submitted policy, max allowed is %d", len(statements), maxStatements)
	}
	for _, s := range statements {
		if err := checkStatement(s); err != nil {
			return "", err
		}
	}
	return compact.String(), nil
}

// membersIn returns an object's member if that is itself an object, and nil otherwise.
func membersIn(v any, name string) object {
	o, _ := v.(object)
	members, _ := o[name].(object)
	return members
}

func checkStatement(s any) error {
	const found = "%d %s were found in a statement from the submitted policy, max allowed is %d"
	principals, conditions, operators := map[string]bool{}, 0, membersIn(s, "Condition")
	for _, p := range awsapi.ListIn(membersIn(s, "Principal"), "AWS") {
		principals[jsonText(p)] = true
	}
	for name := range operators {
		conditions += len(membersIn(operators, name))
	}
	switch actions := len(awsapi.ListIn(s, "Action")); {
	case actions > maxActions:
		return errOverLimit.with(found, actions, "actions", maxActions)
	case conditions > maxConditions:
		return errOverLimit.with(found, conditions, "conditions", maxConditions)
	case len(principals) > maxPrincipals:
		return errAttributeValue.with("Invalid value for the parameter "+found+".", len(principals), "principals", maxPrincipals)
	}
	return nil
}

func (c *request) addPermission() error {
	switch n := len(c.in.Actions); {
	case n == 0:
		return missing("Actions")
	case len(c.in.Accounts) == 0:
		return invalid("PrincipalId", "[]", "Unable to verify")
	case n > maxActions:
		return errOverLimit.with("%d Actions were found, maximum allowed is %d. ", n, maxActions)
	}
	var actions []string
	for _, account := range c.in.Accounts {
		if !awsapi.IsAccount(account) {
			return invalid("PrincipalId", "["+account+"]", "Unable to verify")
		}
	}
	for _, name := range c.in.Actions {
		switch name {
		case "*", "SendMessage", "ReceiveMessage", "DeleteMessage", "ChangeMessageVisibility", "PurgeQueue",
			"GetQueueAttributes", "GetQueueUrl", "ListDeadLetterSourceQueues", "ListQueueTags":
		default:
			if c.actions[name] != nil && !strings.HasSuffix(name, "Batch") {
				return invalid("ActionName", "SQS:"+name, "Only the queue owner is allowed to invoke this action")
			}
			return invalid("ActionName", "SQS:"+name, "Please refer to the appropriate WSDL for a list of valid actions")
		}
		actions = append(actions, "SQS:"+name)
	}
	return c.editPolicy(func(statements []any, labeled int) ([]any, error) {
		if labeled >= 0 {
			return nil, invalid("Label", c.in.Label, "Already exists")
		}
		if len(statements) >= maxStatements {
			return nil, errOverLimit.with("%d Statements were found, maximum allowed is %d. ", len(statements)+1, maxStatements)
		}
		return append(statements, awsapi.Grant(c.in.Label, c.in.Accounts, actions, c.arn(c.q.name))), nil
	})
}

func (c *request) removePermission() error {
	return c.editPolicy(func(statements []any, labeled int) ([]any, error) {
		if labeled < 0 {
			return nil, invalid("Label", c.in.Label, "can't find label")
		}
		return slices.Delete(statements, labeled, labeled+1), nil
	})
}

// editPolicy changes the statements of the queue's policy. labeled is the index of the statement with the request's
// label, or -1.
func (c *request) editPolicy(edit func(statements []any, labeled int) ([]any, error)) error {
	if c.in.Label == "" {
		return missing("Label")
	}
	if !isName(c.in.Label) {
		return invalid("Label", c.in.Label, "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length")
	}
	return c.updateSQSSettings(func(stored *record.SQSQueue) error {
		policy := decodePolicy[object](stored.Attributes[attrPolicy])
		if policy == nil {
			policy = object{"Version": "2008-10-17", "Id": c.arn(c.q.name) + "/SQSDefaultPolicy"}
		}
		statements := awsapi.ListIn(policy, "Statement")
		statements, err := edit(statements, awsapi.FindStatement(statements, c.in.Label))
		delete(stored.Attributes, attrPolicy)
		stored.Modified = c.Clock.Millis()
		if len(statements) > 0 {
			policy["Statement"] = statements
			stored.Attributes[attrPolicy], err = checkPolicy(jsonText(policy))
		}
		return err
	})
}
