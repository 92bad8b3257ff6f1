package sqsapi

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type redriveAllowPolicy struct {
	Permission string   `json:"redrivePermission"`
	Sources    []string `json:"sourceQueueArns,omitempty"`
}

// jsonText encodes a value that cannot fail to encode: a string, or a value that was decoded from JSON.
func jsonText(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// decodePolicy decodes a policy that has passed its rule. It returns the zero value for an empty text.
func decodePolicy[T any](text string) (policy T) {
	_ = json.Unmarshal([]byte(text), &policy)
	return policy
}

func checkRedrive(text string) (string, error) {
	p, err := awsarn.ParseRedrivePolicy(text)
	count, _ := strconv.Atoi(string(p.Count))
	switch {
	case err != nil:
		return "", invalid(attrRedrive, text, "Redrive policy is not a valid JSON map")
	case p.Target == "":
		return "", invalid(attrRedrive, text, "Redrive policy does not contain mandatory attribute: deadLetterTargetArn")
	case p.Count == "":
		return "", invalid(attrRedrive, text, "Redrive policy does not contain mandatory attribute: maxReceiveCount")
	case awsarn.QueueName(p.Target) == "":
		return "", invalid(attrRedrive, text, "Invalid value for deadLetterTargetArn")
	case count < 1 || count > queue.MaxDeliveries:
		return "", invalid(attrRedrive, text, "Invalid value for maxReceiveCount: "+string(p.Count)+", valid values are from 1 to 1000 both inclusive")
	}
	p.Count = json.Number(strconv.Itoa(count))
	return jsonText(p), nil
}

func parseRedrive(text string) (target string, count int) {
	p, _ := awsarn.ParseRedrivePolicy(text) // checkRedrive has validated it
	count, _ = strconv.Atoi(string(p.Count))
	return awsarn.QueueName(p.Target), count
}

// sameRedrive reports whether two redrive policies are equal, ignoring accounts and regions.
func sameRedrive(a, b string) bool {
	targetA, countA := parseRedrive(a)
	targetB, countB := parseRedrive(b)
	return targetA == targetB && countA == countB
}

// shownRedrive returns the redrive policy that the subscription follows. While that matches the policy that was set, it
// returns the original ARN, because Terraform compares the two.
func (c *request) shownRedrive(q sqsQueue) (string, error) {
	if !q.sub.DeadLetters() {
		return "", nil
	}
	name := q.sub.DeadLetterTopic
	if dead, err := c.Catalog.DeadLetterTopic(c.ctx, q.m, q.sub); err == nil {
		name = dead.Name
	} else if !isNoQueue(err) {
		return "", err
	}
	text := jsonText(awsarn.RedrivePolicy{Target: c.arn(c.token.Scope().Redact(name)), Count: json.Number(strconv.Itoa(q.sub.MaxDeliveries))})
	given := q.attribute(attrRedrive)
	if c.guards().RefusesQueue(awsarn.RedriveTarget(given)) {
		return text, nil // clients pass the ARN on to move tasks, which would refuse it
	}
	if sameRedrive(given, text) {
		return given, nil
	}
	// The policy that was set may name a link to the dead-letter queue.
	if link, count := parseRedrive(given); link != "" && count == q.sub.MaxDeliveries && c.token.Scope().Redact(link) == link {
		switch linked, err := c.open(c.ctx, link, cached); {
		case err == nil && linked.m.Name == name:
			return given, nil
		case err != nil && !isNoQueue(err):
			return "", err
		}
	}
	return text, nil
}

func checkRedriveAllow(text string) (string, error) {
	const cannot = "Amazon SQS can't create the redrive allow policy"
	var p redriveAllowPolicy
	switch {
	case json.Unmarshal([]byte(text), &p) != nil, !slices.Contains([]string{"allowAll", "denyAll", "byQueue"}, p.Permission):
		return "", badValue(attrRedriveAllow, cannot+", as it\u2019s in an unsupported format")
	case p.Permission == "byQueue" && len(p.Sources) == 0:
		return "", invalid(attrRedriveAllow, text, cannot+". When you specify the byQueue permission type, you must also specify one or more sourceQueueArns values")
	case p.Permission != "byQueue" && len(p.Sources) > 0:
		return "", invalid(attrRedriveAllow, text, cannot+". To specify one or more source queue ARNs, you must set redrivePermission to byQueue")
	case len(p.Sources) > 10:
		return "", invalid(attrRedriveAllow, text, cannot+". The maximum number of source queue ARNs you can specify is 10")
	case slices.ContainsFunc(p.Sources, func(arn string) bool { return awsarn.QueueName(arn) == "" }):
		return "", invalid(attrRedriveAllow, text, "Invalid value for sourceQueueArns")
	}
	return jsonText(p), nil
}

// authorizeRedrive rejects a dead-letter queue to which the caller may not send.
func (c *request) authorizeRedrive(set attributes) error {
	target, _ := parseRedrive(set[attrRedrive])
	return c.token.Authorize(target, rest.RightProduce, rest.RightSend)
}

// checkDeadLetterQueue rejects a redrive policy whose target cannot accept the queue's dead letters.
func (a *API) checkDeadLetterQueue(ctx context.Context, ch change, fifo bool) error {
	text := ch.set[attrRedrive]
	if text == "" {
		return nil
	}
	target, _ := parseRedrive(text)
	dead, err := a.open(ctx, target, fresh)
	switch {
	case isNoQueue(err):
		return invalid(attrRedrive, text, "Dead letter target does not exist")
	case err != nil:
		return err
	}
	return ch.checkTarget(dead.fifo() == fifo, dead.attribute(attrRedriveAllow))
}

// CheckDeadLetterQueue returns the *Error with which CreateQueue would reject a queue, given the attributes dead of the
// queue that its RedrivePolicy names.
func CheckDeadLetterQueue(name string, attributes, dead map[string]string) error {
	source, err := newCreation(name, attributes, nil)
	target, targetErr := newCreation("", dead, nil)
	return cmp.Or(err, targetErr, source.checkTarget(source.fifo == target.fifo, target.set[attrRedriveAllow]))
}

func (ch change) checkTarget(sameType bool, allowPolicy string) error {
	text, allow := ch.set[attrRedrive], decodePolicy[redriveAllowPolicy](allowPolicy)
	if !sameType {
		return invalid(attrRedrive, text, "Dead-letter queue must be same type of queue as the source")
	}
	if cmp.Or(allow.Permission, "allowAll") != "allowAll" &&
		!slices.ContainsFunc(allow.Sources, func(arn string) bool { return awsarn.QueueName(arn) == ch.name }) {
		p, _ := awsarn.ParseRedrivePolicy(text) // checkRedrive has validated it
		return invalid(attrRedrive, "RedrivePolicy(maxReceiveCount="+string(p.Count)+", deadLetterTargetArn="+p.Target+")",
			"The value for the dead-letter queue's RedriveAllowPolicy attribute prevents you from completing this request")
	}
	return nil
}

// shownRedriveAllow returns a queue's RedriveAllowPolicy, with the names of source queues outside the caller's prefixes
// redacted.
func (c *request) shownRedriveAllow(q sqsQueue) string {
	text, scope := q.attribute(attrRedriveAllow), c.token.Scope()
	if text == "" || scope == "" {
		return text
	}
	policy := decodePolicy[redriveAllowPolicy](text)
	for i, arn := range policy.Sources {
		name := awsarn.QueueName(arn)
		policy.Sources[i] = strings.TrimSuffix(arn, name) + scope.Redact(name)
	}
	return jsonText(policy)
}
