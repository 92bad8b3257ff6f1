package snsapi_test

import (
	"bytes"
	"log/slog"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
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
			strict, log := f.logging()
			strict.api.OtherAccounts = sqsapi.RefuseOtherAccounts
			strict.call("GetTopicAttributes", topic)
			f.wantEqual(log.String(), "")
			strict.wantError(c.refusal, c.action, c.parameters)
			f.wantEqual(strings.Count(log.String(), "was refused"), 1)

			lenient, log := f.logging()
			lenient.call(c.action, c.parameters)
			if !strings.Contains(log.String(), "account=222222222222 server_account=000000000000 action=sns:"+c.action) {
				f.Errorf("%s %s logged %q", c.action, c.parameters, log)
			}
		}
	})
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
		topic := f.topic("t", "KmsMasterKeyId", "alias/key")
		want("not_encrypted", "not_encrypted")
		f.topic("t", "KmsMasterKeyId", "alias/key")
		f.call("SetTopicAttributes", topic, setting("DisplayName", "T"))
		want("", "not_encrypted")
		f.call("SetTopicAttributes", topic, setting("KmsMasterKeyId", ""))
		f.call("AddPermission", topic, "Label=l&AWSAccountId.member.1=123456789012&ActionName.member.1=Publish")
		want("policy_not_enforced", "policy_not_enforced")
		f.call("RemovePermission", topic, "Label=l")
		want("", "")
		f.call("SetTopicAttributes", topic, setting("Policy", `{"Statement":[{"Effect":"Deny"}]}`))
		f.call("SetTopicAttributes", topic, setting("SQSFailureFeedbackRoleArn", "arn:aws:iam::000000000000:role/r"))
		want("policy_not_enforced monitoring_ignored", "monitoring_ignored policy_not_enforced")
	})
}
