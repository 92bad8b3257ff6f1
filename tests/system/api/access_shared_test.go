package api

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// sharedRoutes are the routes, besides GET, that a token may call through a link to a topic outside its prefixes. It
// may call ownedRoutes there only for a subscription or reader group whose name has one of its prefixes. All other
// routes are forbidden. The routes of consumers check those names only in a valid request; see TestConsumingThroughALink.
const (
	sharedRoutes = `
		PUT:T POST:T/messages POST:T/raw POST:T/uploads POST:T/references PATCH:T/delayed/{id} DELETE:T/delayed/{id} PUT:T/named DELETE:T/named
		PUT:S POST:S/claims POST:S/ack POST:S/release POST:S/extend DELETE:S/polls/{poll}
		POST:T/follow POST:T/poll POST:G/join POST:G/heartbeat POST:G/checkpoint POST:G/leave
		POST:T/job-queue/open POST:T/jobs/{id}/cancel POST:T/jobs/{id}/retry
		POST:T/dry-run POST:S/dry-run POST:T/dead-letters/dry-run`
	ownedRoutes = `PATCH:S DELETE:S POST:S/seek POST:S/pause POST:S/resume POST:S/purge POST:S/dismiss POST:S/pending DELETE:G PUT:G/dismissal PATCH:G`
)

func TestRoutesThroughALink(t *testing.T) {
	shared, owned := expandRoutes(sharedRoutes), expandRoutes(ownedRoutes)
	runAccessCase(t, "native", func(fx *accessFixture) {
		fx.link("shop-view", "payroll-a")
		fx.link("shop-alias", "shop-a")
		for _, route := range httpapi.Routes() {
			name := route.Method + " " + route.Pattern
			if route.Method == http.MethodGet || !strings.HasPrefix(route.Pattern, topicPath) {
				continue
			}
			// The body is malformed and the subscription or group does not exist, so a permitted request changes
			// nothing.
			expect := func(link, part string, permitted bool) {
				line := strings.ReplaceAll(requestLine(route, link, fx.firstSegment(link)), "/sqs", "/"+part)
				if got := fx.tenant.do("%s {", line); (got.status != http.StatusForbidden) != permitted {
					fx.T.Errorf("%s: %v, want permitted: %t", line, got, permitted)
				}
			}
			expect("shop-view", "theirs", slices.Contains(shared, name))
			expect("shop-view", "shop-mine", slices.Contains(shared, name) || slices.Contains(owned, name))
			expect("shop-alias", "theirs", true)
		}
	})
	runAccessCase(t, "CreateQueue does not change a topic's retention", func(fx *accessFixture) {
		fx.operator.must("PUT /v1/topics/payroll-log {}")
		fx.link("shop-log", "payroll-log")
		fx.tenant.mustNot(`SQS CreateQueue {"QueueName":"shop-log","Attributes":{"MessageRetentionPeriod":"60"}}`)
	})
	runAccessCase(t, "SQS", func(fx *accessFixture) {
		fx.link("shop-view", "payroll-a")
		handle := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, `{"taskId":"x","sourceArn":%q}`, arn("shop-view")))
		for action, permitted := range map[string]bool{
			"SendMessage": true, "ReceiveMessage": false, "GetQueueAttributes": true, "ListQueueTags": true,
			"SetQueueAttributes": false, "PurgeQueue": false, "DeleteQueue": false, "TagQueue": false, "UntagQueue": false,
			"AddPermission": false, "RemovePermission": false, "CancelMessageMoveTask": false,
		} {
			got := fx.tenant.do(`SQS %s {"QueueUrl":"/shop-view","MessageBody":"x","TaskHandle":%q}`, action, handle)
			if got.succeeded() != permitted || !permitted && got.status != http.StatusForbidden {
				fx.T.Errorf("%s: %v, want permitted: %t", action, got, permitted)
			}
		}
	})
}

func TestConsumingThroughALink(t *testing.T) {
	forbidden := func(fx *accessFixture, format string, args ...any) {
		fx.T.Helper()
		if got := fx.tenant.do(format, args...); got.status != http.StatusForbidden || !strings.Contains(got.body, "use a name that begins with") {
			fx.T.Errorf("%s: got %v, want a refusal with advice", fmt.Sprintf(format, args...), got)
		}
	}
	claim := func(c caller, path string) string {
		c.fx.T.Helper()
		messages := decode[wire.MessageList](c.fx.T, c.must("POST %s/claims {}", path)).Messages
		if len(messages) != 1 {
			c.fx.T.Fatalf("%s has %d messages, want 1", path, len(messages))
		}
		return messages[0].Receipt
	}
	runAccessCase(t, "subscriptions", func(fx *accessFixture) {
		const theirs, view = "/v1/topics/payroll-a/subscriptions/worker", "/v1/topics/shop-view/subscriptions/"
		fx.link("shop-view", "payroll-a")
		fx.operator.must(`PUT %s {"result_topic":"shop-b"}`, theirs)
		fx.produce("payroll-a")
		forbidden(fx, "PUT %sworker {}", view)
		forbidden(fx, "PUT %snew {}", view)
		forbidden(fx, "POST %sworker/claims {}", view)
		receipt := claim(fx.operator, theirs)
		forbidden(fx, `POST %sworker/claims {"ack":[%q]}`, view, receipt)
		forbidden(fx, `POST %sworker/ack {"receipts":[%q]}`, view, receipt)
		forbidden(fx, `POST %sworker/ack {"receipts":[%q],"results":[{"receipt":%[2]q,"body":"x"}]}`, view, receipt)
		forbidden(fx, `POST %sworker/release {"receipts":[%q]}`, view, receipt)
		forbidden(fx, `POST %sworker/extend {"receipts":[%q],"visibility_timeout":5}`, view, receipt)
		if st := decode[wire.Subscription](fx.T, fx.operator.must("GET %s", theirs)).Status; st.InFlight != 1 {
			fx.T.Errorf("got %+v, want the owner's claim", st)
		}

		fx.tenant.must("PUT %sshop-mine {}", view)
		fx.tenant.must(`POST %sshop-mine/ack {"receipts":[%q]}`, view, claim(fx.tenant, view+"shop-mine"))
		fx.link("shop-alias", "shop-a")
		fx.produce("shop-a")
		claim(fx.tenant, "/v1/topics/shop-alias/subscriptions/sqs")
		claim(fx.operator, view+"sqs")
	})
	runAccessCase(t, "a long poll does not follow a switch", func(fx *accessFixture) {
		fx.link("shop-view", "shop-a")
		fx.produce("payroll-a")
		done := make(chan struct{})
		go func() {
			defer close(done)
			if got := fx.tenant.do(`POST /v1/topics/shop-view/subscriptions/sqs/claims {"wait":20}`); strings.Contains(got.body, "marker") {
				fx.T.Errorf("got the owner's message: %v", got)
			}
		}()
		fx.Advance(time.Second)
		fx.link("shop-view", "payroll-a")
		<-done
		claim(fx.operator, "/v1/topics/payroll-a/subscriptions/sqs")
	})
	runAccessCase(t, "reader groups", func(fx *accessFixture) {
		const view, join = "/v1/topics/shop-view/readers/", `{"member":"m"}`
		fx.link("shop-view", "payroll-a")
		a := decode[wire.Assignment](fx.T, fx.operator.must("POST %sworker/join %s", view, join))
		forbidden(fx, "POST %sworker/join %s", view, join)
		mine := decode[wire.Assignment](fx.T, fx.tenant.must("POST %sshop-mine/join %s", view, join))
		for _, action := range []string{"heartbeat", "checkpoint", "leave"} {
			const request = `POST %s/%s {"topic_id":%q,"member":"m","epoch":%d}`
			forbidden(fx, request, view+"worker", action, a.TopicID, a.Epoch)
			fx.tenant.must(request, view+"shop-mine", action, mine.TopicID, mine.Epoch)
		}
	})
	runAccessCase(t, "SQS", func(fx *accessFixture) {
		fx.link("shop-view", "payroll-a")
		for _, action := range []string{"ReceiveMessage", "DeleteMessage", "DeleteMessageBatch", "ChangeMessageVisibility", "ChangeMessageVisibilityBatch"} {
			forbidden(fx, `SQS %s {"QueueUrl":"/shop-view"}`, action)
		}
		fx.operator.must("PUT /v1/topics/payroll-log {}")
		fx.link("shop-log", "payroll-log")
		fx.tenant.mustNot(`SQS CreateQueue {"QueueName":"shop-log"}`)
	})
}

func TestOwnerIsUnaffectedAfterALink(t *testing.T) {
	runAccessCase(t, "fence, pause and trigger", func(fx *accessFixture) {
		fx.operator.must("PUT /v1/topics/payroll-a/subscriptions/sqs/trigger %s", webhookTrigger)
		fx.link("shop-view", "payroll-a")
		fx.tenant.do(`PUT /v1/topics/shop-view/fence {"token":"mine"}`)
		fx.tenant.do("POST /v1/topics/shop-view/pause {}")
		fx.tenant.do("DELETE /v1/topics/shop-view/subscriptions/sqs/trigger")
		fx.tenant.do("DELETE /v1/topics/shop-view/subscriptions/sqs")
		fx.tenant.must("PUT /v1/topics/shop-view/subscriptions/shop-mine {}")
		fx.tenant.must("DELETE /v1/topics/shop-view/subscriptions/shop-mine")
		fx.operator.must("DELETE /v1/links/shop-view")
		if got := decode[wire.Topic](fx.T, fx.operator.must("GET /v1/topics/payroll-a")); got.Fence != nil || got.Paused {
			fx.T.Errorf("got %+v, want a topic that is neither fenced nor paused", got)
		}
		fx.produce("payroll-a")
		if !strings.Contains(fx.deliveries(), fx.marker()) {
			fx.T.Error("the operator's trigger no longer delivers")
		}
	})
}
