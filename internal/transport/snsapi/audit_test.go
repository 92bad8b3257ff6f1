package snsapi_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

func (f *fixture) captureLog() *bytes.Buffer {
	log := new(bytes.Buffer)
	f.handler = rest.New(f.System, rest.Deps{SQS: f.api, Logger: slog.New(slog.NewTextHandler(log, nil))})
	return log
}

func TestEveryActionLogsItsChangeOrIsExempt(t *testing.T) {
	simulate(t, func(f *fixture) {
		log, untested := f.captureLog(), snsapi.LoggedActions()
		f.api.NoDispatchers = true
		f.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) {
			return &rest.Token{Name: "oncall", Rights: []rest.Right{rest.RightAdmin}}, nil
		}
		step := func(want, action string, parameters ...string) {
			f.Helper()
			log.Reset()
			f.call(action, parameters...)
			line := log.String()
			ok := line == ""
			if want != "" {
				delete(untested, action)
				ok = strings.Contains(line, want) && strings.Contains(line, "address=192.0.2.1 operation=sns:"+action) &&
					strings.Contains(line, "token=oncall") != (action == "ConfirmSubscription")
			}
			if !ok || strings.Contains(line, "hush") {
				f.Errorf("%s: want %q and no secret, got:\n%s", action, want, line)
			}
		}
		const topic, resource, endpoint = "TopicArn=" + topicARNs + "t", "ResourceArn=" + topicARNs + "t", "https://hush:hush@example.invalid/hush"
		name := snsapi.SubscriptionName("https", endpoint)
		native := snsapi.NativeName("t")
		subscription := "SubscriptionArn=" + topicARNs + "t:" + name
		step("msg=created topic="+native, "CreateTopic", "Name=t")
		step("", "CreateTopic", "Name=t")
		step("new.topic.sns.attributes.DisplayName=Shop", "SetTopicAttributes", topic, "AttributeName=DisplayName&AttributeValue=Shop")
		step("", "SetTopicAttributes", topic, "AttributeName=DisplayName&AttributeValue=Shop")
		step("new.topic.sns.attributes.Policy=", "AddPermission", topic, "Label=l&AWSAccountId.member.1=000000000000&ActionName.member.1=Publish")
		step("old.topic.sns.attributes.Policy=", "RemovePermission", topic, "Label=l")
		step("new.topic.sns.tags.team=shop", "TagResource", resource, "Tags.member.1.Key=team&Tags.member.1.Value=shop")
		step("old.topic.sns.tags.team=shop", "UntagResource", resource, "TagKeys.member.1=team")
		step("", "Publish", topic, "Message=hush")
		step("new.subscription.trigger.sns.endpoint=https://example.invalid/(hidden)", "Subscribe", topic, "Protocol=https&Endpoint="+endpoint)

		signer, err := new(snsmsg.Keyring).LoadOrCreate(f.Context(), f.api.Meta, f.api.IDs)
		f.shared.Must(err)
		sub, err := f.api.Topics.Subscription(f.Context(), native, name)
		f.shared.Must(err)
		step("new.subscription.trigger.confirmed=true", "ConfirmSubscription", topic, "Token="+signer.ConfirmationToken(sub.Trigger))
		step("", "Subscribe", topic, "Protocol=https&Endpoint="+endpoint)
		step("new.subscription.trigger.sns.raw=true", "SetSubscriptionAttributes", subscription, "AttributeName=RawMessageDelivery&AttributeValue=true")
		step("msg=deleted topic="+native+" subscription="+name, "Unsubscribe", subscription)
		step("msg=deleted topic="+native, "DeleteTopic", topic)
		step("", "DeleteTopic", topic)

		exempt := regexp.MustCompile(`^(Get\w+|List\w+|Publish|PublishBatch)$`)
		for action, logged := range untested {
			if logged || !exempt.MatchString(action) {
				f.Errorf("%s needs a step in this test, or an exemption here and in the table", action)
			}
		}
	})
}

func TestRejectedSignaturesAreLoggedAtBoundedRate(t *testing.T) {
	simulate(t, func(f *fixture) {
		log := f.captureLog()
		f.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) {
			return nil, &sqsapi.Error{Status: http.StatusForbidden, Code: "SignatureDoesNotMatch"}
		}
		for i, action := range []string{"ListQueues", "ListTopics", "GetCallerIdentity"} {
			log.Reset()
			for range 3 {
				r := formRequest(action)
				r.RemoteAddr = fmt.Sprintf("192.0.2.%d:1234", i)
				f.serve(r)
			}
			if want := fmt.Sprintf("code=SignatureDoesNotMatch address=192.0.2.%d\n", i); strings.Count(log.String(), "\n") != 1 || !strings.HasSuffix(log.String(), want) {
				f.Errorf("%s: want one line that ends with %s, got:\n%s", action, want, log)
			}
		}
	})
}
