package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var pathParameter = regexp.MustCompile(`\{\w+\}`)

// requestLine returns the request line for a route, filled in with a topic, its subscription "sqs", and its first segment
// and message.
func requestLine(route httpapi.Route, topic string, segment queue.SegmentID) string {
	path := strings.NewReplacer(
		"{topic}", topic, "{link}", topic, "{segment}", string(segment), "messages/{id}", "messages/"+string(segment)+"-0", "/events",
		"/events?topic="+topic,
	).Replace(route.Pattern)
	return route.Method + " " + pathParameter.ReplaceAllString(path, "sqs")
}

func (fx *accessFixture) firstSegment(topic string) queue.SegmentID {
	if list := decode[wire.SegmentList](fx.T, fx.operator.do("GET /v1/topics/%s/segments", topic).body); len(list.Segments) > 0 {
		return list.Segments[0].ID
	}
	return ""
}

// inspect makes the tenant read everything it can about the topics, through both APIs. caller.do checks the responses.
func (fx *accessFixture) inspect(topics ...string) {
	fx.T.Helper()
	for _, topic := range topics {
		segment := fx.firstSegment(topic)
		if segment == "" {
			fx.tenant.do("GET /v1/topics/%s", topic)
			fx.tenant.do("GET /v1/links/%s", topic)
			continue
		}
		for _, route := range httpapi.Routes() {
			if route.Method == http.MethodGet && route.Pattern != "/v1/openapi.yaml" {
				fx.tenant.do("%s", requestLine(route, topic, segment))
			}
		}
		for _, action := range []string{"GetQueueAttributes", "ListQueues", "ListDeadLetterSourceQueues", "ListMessageMoveTasks"} {
			fx.tenant.do(`SQS %s {"QueueUrl":"/%s","SourceArn":%q,"AttributeNames":["All"]}`, action, topic, arn(topic))
		}
	}
}

// entangle connects the tenant's names with hidden ones in every way that the operator can, and returns the tenant's
// names.
func (fx *accessFixture) entangle() []string {
	const sourceFilter = `{"headers":{"spillway-dead-letter-source-topic":{"prefix":"payroll"}}}`
	for _, name := range []string{"payroll-dead", "payroll-sealed", "payroll-gone"} {
		fx.createQueue(name)
		fx.link("shop-"+strings.TrimPrefix(name, "payroll-"), name)
	}
	fx.link("shop-view", "payroll-a")
	fx.link("payroll-view", "shop-a")
	fx.operator.must(`POST /v1/topics/payroll-a/fork {"to":"shop-fork"}`)
	fx.operator.must(`POST /v1/topics/shop-a/fork {"to":"payroll-fork"}`)
	fx.operator.must("PUT /v1/topics/payroll-a/subscriptions/hook {}")
	fx.operator.must("PUT /v1/topics/payroll-a/subscriptions/hook/trigger %s", webhookTrigger)
	fx.operator.must(`PUT /v1/topics/payroll-sealed/schedules/sqs {"interval":60}`)
	fx.operator.must(`SQS SetQueueAttributes {"QueueUrl":"/shop-b","Attributes":{"RedriveAllowPolicy":%q}}`,
		fmt.Sprintf(`{"redrivePermission":"byQueue","sourceQueueArns":[%q]}`, arn("payroll-a")))
	fx.operator.must(`PUT /v1/topics/shop-b/subscriptions/filtered {"filter":%s}`, sourceFilter)
	for _, e := range []ends{{"shop-a", "payroll-dead"}, {"payroll-a", "shop-b"}, {"payroll-sealed", "shop-b"}} {
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, e)
		fx.deadLetter(e[fromEnd], "sqs")
	}
	fx.operator.must(`PUT /v1/topics/shop-b/subscriptions/results {"result_topic":"payroll-gone","completion_topic":"payroll-sealed"}`)
	fx.operator.must(`PATCH /v1/topics/shop-a/subscriptions/sqs {"result_topic":"payroll-dead"}`)
	fx.operator.must("PUT /v1/topics/payroll-jobs/job-queue {}")
	fx.link("shop-queue", "payroll-jobs")
	fx.operator.forward("shop-fork", "payroll-gone")
	fx.operator.must("POST /v1/topics/payroll-sealed/seal {}")
	fx.operator.must("DELETE /v1/topics/payroll-gone")
	fx.operator.must(`POST /v1/topics/shop-a/redrive {"to":"payroll-dead"}`)
	fx.operator.must(`POST /v1/topics/shop-b/redrive {"subscription":"sqs","filter":%s}`, sourceFilter)
	fx.runRedrives()
	fx.runSchedules()
	return []string{"shop-a", "shop-b", "shop-view", "shop-fork", "shop-dead", "shop-sealed", "shop-gone", "shop-queue"}
}

// TestNoRouteShowsOtherNames calls every route, including future ones, with bodies that most routes accept.
func TestNoRouteShowsOtherNames(t *testing.T) {
	bodies := []string{
		`{}`, `{"to":"shop-view"}`, `{"to":"latest"}`, `{"before":"latest"}`, `{"target":"shop-b"}`, `{"target":"shop-gone"}`, `{"token":"writer"}`,
		`{"messages":[{"body":"x"}]}`, `{"max_deliveries":1,"dead_letter_topic":"shop-sealed"}`,
		`{"max_deliveries":1,"dead_letter_topic":"shop-view"}`,
		`{"result_topic":"shop-view"}`, `{"result_topic":"shop-sealed"}`, `{"completion_topic":"shop-view"}`,
		`{"interval":60}`, `{"member":"m"}`, `{"into":2}`, `{"action":"dead_letter","all":true}`,
		`{"purge":true}`, `{"subscription":"sqs"}`,
	}
	for _, route := range httpapi.Routes() {
		if route.Method == http.MethodGet {
			continue
		}
		runAccessCase(t, route.Method+" "+route.Pattern, func(fx *accessFixture) {
			for _, topic := range fx.entangle() {
				line := requestLine(route, topic, fx.firstSegment(topic))
				for _, body := range bodies {
					fx.tenant.do("%s %s", line, body)
				}
			}
		})
	}
	runAccessCase(t, "GET", func(fx *accessFixture) { fx.inspect(fx.entangle()...) })
	runAccessCase(t, "SQS", func(fx *accessFixture) {
		for _, topic := range fx.entangle() {
			for _, action := range []string{"CreateQueue", "ReceiveMessage", "SendMessage", "StartMessageMoveTask", "PurgeQueue", "DeleteQueue"} {
				fx.tenant.do(`SQS %s {"QueueName":%q,"QueueUrl":"/%[2]s","SourceArn":%q,"MessageBody":"x","AttributeNames":["All"]}`, action, topic,
					arn(topic))
			}
		}
	})
}

func TestHiddenNames(t *testing.T) {
	runAccessCase(t, "the status through a link", func(fx *accessFixture) {
		fx.entangle()
		got := decode[wire.Topic](fx.T, fx.tenant.must("GET /v1/topics/shop-view"))
		if got.Name != "shop-view" || got.Link.Target != record.HiddenName || !slices.Equal(got.Forks, []string{"shop-fork"}) ||
			!slices.Equal(got.Links, []string{"shop-view"}) {
			fx.T.Errorf("got %+v, want only the tenant's names and a hidden link target", got)
		}
		if all := fx.operator.must("GET /v1/topics/shop-view"); strings.Contains(all, record.HiddenName) ||
			!strings.Contains(all, `"name":"payroll-a"`) {
			fx.T.Errorf("the operator got %s, want no hidden names", all)
		}
	})
	runAccessCase(t, "the location of a dead letter", func(fx *accessFixture) {
		fx.entangle()
		line := fmt.Sprintf("GET /v1/topics/shop-a/subscriptions/sqs/messages/%s-0", fx.firstSegment("shop-a"))
		if got := decode[wire.MessageStatus](fx.T, fx.operator.must("%s", line)); got.DeadLetter == nil || got.DeadLetter.Topic != "payroll-dead" {
			fx.T.Errorf("the operator got %+v, want a dead letter in payroll-dead", got)
		}
		if got := decode[wire.MessageStatus](fx.T, fx.tenant.must("%s", line)); got.Outcome != wire.OutcomeDeadLettered || got.DeadLetter != nil {
			fx.T.Errorf("the tenant got %+v, want a dead letter without its location", got)
		}
	})
	runAccessCase(t, "the source of dead letters", func(fx *accessFixture) {
		fx.entangle()
		req := httptest.NewRequest(http.MethodPost, "/v1/topics/shop-b/subscriptions/filtered/claims", strings.NewReader("{}"))
		req.Header.Set("Accept", wire.MediaTypeBatch)
		if got := fx.tenant.send(req, "a claim of frames"); !strings.Contains(got.body, record.HiddenName) {
			fx.T.Errorf("got frames %v, want a hidden source topic", got)
		}
		fx.tenant.must("PUT /v1/topics/shop-b/subscriptions/hook {}")
		fx.tenant.must("PUT /v1/topics/shop-b/subscriptions/hook/trigger %s", webhookTrigger)
		if got := fx.deliveries(); strings.Contains(got, hiddenWord) || !strings.Contains(got, queue.HeaderDeadSourceTopic+":"+record.HiddenName) {
			fx.T.Errorf("the tenant's trigger received %s, want a hidden source topic", got)
		}
	})
	runAccessCase(t, "filters cannot probe for the source", func(fx *accessFixture) {
		for condition, allowed := range map[string]bool{
			`"shop-a"`: true, `{"prefix":"shop-"}`: true, `{"exists":true}`: true, `{"not":[{"prefix":"shop-"}]}`: true,
			`"pay"`: false, `{"prefix":"p"}`: false, `["shop-a",{"prefix":"s"}]`: false, `{"not":[{"prefix":"p"}]}`: false, `{"range":[1,2]}`: false,
		} {
			for _, line := range []string{"PATCH /v1/topics/shop-a/subscriptions/sqs", "POST /v1/topics/shop-a/redrive"} {
				got := fx.tenant.do(`%s {"filter":{"headers":{%q:%s}}}`, line, queue.HeaderDeadSourceTopic, condition)
				fx.runRedrives()
				if got.succeeded() != allowed {
					fx.T.Errorf("%s with %s: got %v, want allowed: %t", line, condition, got, allowed)
				}
			}
		}
	})
	runAccessCase(t, "searches cannot probe for the source", func(fx *accessFixture) {
		fx.entangle()
		const bySource = "?subscription=filtered&source_topic="
		byHeader := "messages?header=" + queue.HeaderDeadSourceTopic + ":"
		for _, search := range []string{byHeader, "dead-letters" + bySource, "dead-letters/reasons" + bySource} {
			ask := func(c caller, source string) string { return c.do("GET /v1/topics/shop-b/%s%s", search, source).body }
			if ask(fx.operator, "payroll-a") == ask(fx.operator, "payroll-none") {
				fx.T.Errorf("%s: the operator finds no dead letter of payroll-a", search)
			}
			right, wrong := ask(fx.tenant, "payroll-a"), ask(fx.tenant, "payroll-none")
			if right != strings.ReplaceAll(wrong, "payroll-none", "payroll-a") {
				fx.T.Errorf("%s: the tenant got %s for the real source, and %s for another", search, right, wrong)
			}
		}
	})
	runAccessCase(t, "an ETag does not depend on a hidden name", func(fx *accessFixture) {
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, ends{"shop-b", "payroll-a"})
		tag := func(c caller) string {
			return c.do("GET /v1/topics/shop-b/subscriptions/sqs").header.Get(wire.HeaderETag)
		}
		tenants, operators := tag(fx.tenant), tag(fx.operator)
		fx.rename("payroll-a", "payroll-moved")
		if tag(fx.tenant) != tenants || tag(fx.operator) == operators {
			fx.T.Error("the rename must change the operator's ETag, and not the tenant's")
		}
	})
}
