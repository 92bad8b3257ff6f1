package awsarn

import (
	"encoding/json"
	"strings"
)

// RedrivePolicy is the RedrivePolicy attribute of an SQS queue. Its count may be a JSON number or a string.
type RedrivePolicy struct {
	Target string      `json:"deadLetterTargetArn"`
	Count  json.Number `json:"maxReceiveCount"`
}

// ParseRedrivePolicy parses the policy of an SQS queue. Missing fields stay empty.
func ParseRedrivePolicy(text string) (RedrivePolicy, error) {
	var policy RedrivePolicy
	err := json.Unmarshal([]byte(text), &policy)
	return policy, err
}

// RedriveTarget returns the target in the policy of an SNS subscription, or "" if the policy is empty or invalid.
func RedriveTarget(text string) string {
	var policy struct {
		RedrivePolicy
		Count json.RawMessage `json:"maxReceiveCount"` // SNS has no count, and ignores even an invalid one
	}
	if json.Unmarshal([]byte(text), &policy) != nil {
		return ""
	}
	return policy.Target
}

// ExpandRedriveTarget puts a prefix before a policy's target if that is a plain queue name, as the configuration file
// allows. It also returns the queue's name. Other fields and invalid policies stay as they are, for the API to validate.
func ExpandRedriveTarget(text, prefix string) (expanded, name string) {
	const field = "deadLetterTargetArn"
	var fields map[string]any
	_ = json.Unmarshal([]byte(text), &fields)
	target, _ := fields[field].(string)
	if target == "" || strings.Contains(target, ":") {
		return text, QueueName(target)
	}
	fields[field] = prefix + target
	encoded, _ := json.Marshal(fields) // cannot fail: fields was decoded from JSON
	return string(encoded), target
}

// RedriveSources returns the source queues in a queue's RedriveAllowPolicy, or nil if the policy is empty or invalid.
func RedriveSources(text string) []string {
	var policy struct {
		Sources []string `json:"sourceQueueArns"`
	}
	if json.Unmarshal([]byte(text), &policy) != nil {
		return nil
	}
	return policy.Sources
}
