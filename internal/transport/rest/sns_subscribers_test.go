package rest_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const snsTopic = "/v1/topics/shop.sns"

func newAPIWithSubscribers(t *testing.T) *api {
	const arn = "arn:aws:sqs:us-east-1:000000000000:"
	a := newSystem(t)
	a.CreateTopic("shop.sns", topics.Config{SNS: &record.SNSTopic{}})
	for _, s := range []record.SNSSubscription{
		{Protocol: "sqs", Endpoint: arn + "foreign", FilterPolicy: `{"a":["private"]}`, RedrivePolicy: `{"deadLetterTargetArn":"` + arn + `foreign-dead"}`},
		{Protocol: "http", Endpoint: "http://hush:hush@127.0.0.1/private"},
	} {
		a.Subscribe("shop.sns", s.Protocol, topics.SubscriptionConfig{})
		a.Must(a.Triggers.Put(t.Context(), "shop.sns", s.Protocol, trigger.Config{SNS: s}))
	}
	return a
}

func TestSNSSubscribersAreRedacted(t *testing.T) {
	secret := strings.Repeat("s", 32)
	for _, right := range []rest.Right{rest.RightAdmin, rest.RightMonitor} {
		for _, prefixes := range [][]string{nil, {"shop."}} {
			a := newAPIWithSubscribers(t).withDeps(rest.Deps{Tokens: []rest.Token{{Name: "caller", Secret: secret, Rights: []rest.Right{right}, Prefixes: prefixes}}})
			for word, visible := range map[string]bool{"127.0.0.1": true, "hush": false, "foreign": prefixes == nil, "private": right == rest.RightAdmin} {
				for _, path := range []string{snsTopic + "/triggers", snsTopic + "/subscriptions", "/v1/overview"} {
					var body json.RawMessage
					a.ok(t, &body, "GET", path, "", "Authorization", "Bearer "+secret)
					if strings.Contains(string(body), word) != visible {
						t.Errorf("%s %v: want %q visible=%v in %s", right, prefixes, word, visible, body)
					}
				}
				var found wire.Overview
				a.ok(t, &found, "GET", "/v1/overview?search="+word, "", "Authorization", "Bearer "+secret)
				wantEqual(t, "a search finds "+word, len(found.Rows) > 0, visible)
			}
		}
	}
}

func TestSNSTriggerCannotBeReplacedOrRemoved(t *testing.T) {
	const path = snsTopic + "/subscriptions/sqs/trigger"
	a := newAPIWithSubscribers(t)
	for method, body := range map[string]string{"PUT": `{"command":"print"}`, "DELETE": ""} {
		wantError(t, method, new(a.do(t, method, path, body).apiError()), queue.CodeInvalidArgument, "subscription")
	}
	wantEqual(t, "endpoint", get[wire.Trigger](t, a, path).SNS.Endpoint, "foreign")
}
