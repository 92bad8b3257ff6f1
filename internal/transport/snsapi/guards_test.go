package snsapi_test

import (
	"bytes"
	"log/slog"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

func TestRepeatedSubscribeIgnoresTheAccountOfTheDeadLetterQueue(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic, policy := f.topic("t"), redriveTo("dead")
		sub := f.subscribe(topic, "q", "RedrivePolicy", policy)
		f.wantEqual(f.subscribe(topic, "q", "RedrivePolicy", strings.Replace(policy, "000000000000", "123456789012", 1)), sub)
	})
}

// logging returns another process, and the warnings of its API.
func (f *fixture) logging() (*fixture, *bytes.Buffer) {
	p, log := f.process(), new(bytes.Buffer)
	p.api.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return p, log
}

func TestOtherAccounts(t *testing.T) {
	simulate(t, func(f *fixture) {
		other := func(text string) string { return strings.Replace(text, "000000000000", "222222222222", 1) }
		topic := f.topic("t")
		sub := f.subscribe(topic, "q")
		f.dispatch(0) // Unsubscribe waits for the deliveries
		const denied, invalid = "403 AuthorizationError: User is not authorized to perform: SNS:", "400 InvalidParameter: Invalid parameter: "
		for _, c := range []struct{ action, parameters, refusal string }{
			{"Publish", other(topic) + "&Message=m", denied + "Publish on resource: " + other(topicARNs) + "t because"},
			{"Publish", "TargetArn=" + other(topicARNs) + "t&Message=m", denied},
			{"ListTagsForResource", "ResourceArn=" + other(topicARNs) + "t", denied},
			{"Subscribe", topic + "&" + other(toQueue("a")), invalid + "SQS endpoint ARN"},
			{"Subscribe", topic + "&" + toQueue("b") + attributes("RedrivePolicy", other(redriveTo("dead"))), invalid + "RedrivePolicy"},
			{"SetSubscriptionAttributes", sub + "&" + setting("RedrivePolicy", other(redriveTo("dead"))), invalid + "RedrivePolicy"},
			{"Unsubscribe", other(sub), denied},
			{"DeleteTopic", other(topic), denied},
		} {
			strict := f.process()
			strict.api.Guards.Account = "000000000000"
			strict.call("GetTopicAttributes", topic)
			strict.wantError(c.refusal, c.action, c.parameters)
			f.call(c.action, c.parameters) // no account is configured
			if c.action == "Subscribe" || c.action == "SetSubscriptionAttributes" {
				strict.call(c.action, c.parameters) // the value is stored now
			}
		}
	})
}

func TestDenialsAndKeys(t *testing.T) {
	for name, value := range map[string]string{"Policy": `{"Statement":[{"Effect":"Deny"}]}`, "KmsMasterKeyId": "alias/orders"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				refusal := "400 InvalidParameter: Invalid parameter: " + name + ": Spillway "
				f.wantError(refusal, "CreateTopic", "Name=t"+attributes(name, value))
				f.wantError("404 NotFound", "GetTopicAttributes", "TopicArn="+topicARNs+"t")
				topic := f.topic("t")
				f.wantError(refusal, "SetTopicAttributes", topic, setting(name, value))

				f.api.Guards.Off = true
				f.call("SetTopicAttributes", topic, setting(name, value))
				f.api.Guards.Off = false
				f.topic("t", name, value)
				f.call("SetTopicAttributes", topic, setting(name, value))
				f.call("SetTopicAttributes", topic, setting("DisplayName", "T"))
			})
		})
	}
}

func TestAttributesWithoutEffectAreLoggedAndShown(t *testing.T) {
	simulate(t, func(f *fixture) {
		f, log := f.logging()
		codes := func(text string) string {
			return strings.Join(regexp.MustCompile(`monitoring_ignored|not_encrypted|policy_not_enforced`).FindAllString(text, -1), " ")
		}
		want := func(logged, shown string) {
			f.Helper()
			w := httptest.NewRecorder()
			f.handler.ServeHTTP(w, httptest.NewRequest("GET", "/v1/topics/t.sns", nil))
			f.wantEqual([]string{codes(log.String()), codes(w.Body.String())}, []string{logged, shown})
			log.Reset()
		}
		topic := f.topic("t", "KmsMasterKeyId", "alias/aws/sns")
		want("not_encrypted", "not_encrypted")
		f.topic("t", "KmsMasterKeyId", "alias/aws/sns")
		f.call("SetTopicAttributes", topic, setting("DisplayName", "T"))
		want("", "not_encrypted")
		f.call("SetTopicAttributes", topic, setting("KmsMasterKeyId", ""))
		f.call("AddPermission", topic, "Label=l&AWSAccountId.member.1=123456789012&ActionName.member.1=Publish")
		want("", "")
		f.call("RemovePermission", topic, "Label=l")
		want("", "")
		f.call("SetTopicAttributes", topic, setting("Policy", `{"Statement":[{"Effect":"Deny","Condition":{"Bool":{"aws:SecureTransport":false}}}]}`))
		f.call("SetTopicAttributes", topic, setting("SQSFailureFeedbackRoleArn", "arn:aws:iam::000000000000:role/r"))
		want("policy_not_enforced monitoring_ignored", "monitoring_ignored policy_not_enforced")
	})
}
