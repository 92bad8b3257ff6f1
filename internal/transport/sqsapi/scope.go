package sqsapi

import "strings"

// shownRedriveAllow is a queue's RedriveAllowPolicy without the names of source queues that are outside the caller's prefixes.
func (c *call) shownRedriveAllow(q sqsQueue) string {
	text, scope := q.attribute(attrRedriveAllow), c.token.Scope()
	if text == "" || scope == "" {
		return text
	}
	policy := checked[redriveAllowPolicy](text)
	for i, arn := range policy.Sources {
		name := nameInARN(arn)
		policy.Sources[i] = strings.TrimSuffix(arn, name) + scope.Redact(name)
	}
	return jsonText(policy)
}
