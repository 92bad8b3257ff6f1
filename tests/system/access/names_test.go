package access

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

// request fills in a route for a topic, its subscription "sqs", and its first segment and message.
func request(route httpapi.Route, topic string, segment queue.SegmentID) string {
	path := strings.NewReplacer(
		"{topic}", topic, "{link}", topic, "{segment}", string(segment), "messages/{id}", "messages/"+string(segment)+"-0", "/events", "/events?topic="+topic,
	).Replace(route.Pattern)
	return route.Method + " " + pathParameter.ReplaceAllString(path, "sqs")
}

func (r *rig) firstSegment(topic string) queue.SegmentID {
	if list := decode[wire.SegmentList](r.t, r.operator.do("GET /v1/topics/%s/segments", topic).body); len(list.Segments) > 0 {
		return list.Segments[0].ID
	}
	return ""
}

// inspect has the tenant read all that it can about topics, through both APIs. caller.do checks the responses.
func (r *rig) inspect(topics ...string) {
	r.t.Helper()
	for _, topic := range topics {
		segment := r.firstSegment(topic)
		if segment == "" {
			r.tenant.do("GET /v1/topics/%s", topic)
			r.tenant.do("GET /v1/links/%s", topic)
			continue
		}
		for _, route := range httpapi.Routes() {
			if route.Method == http.MethodGet && route.Pattern != "/v1/openapi.yaml" {
				r.tenant.do("%s", request(route, topic, segment))
			}
		}
		for _, action := range []string{"GetQueueAttributes", "ListQueues", "ListDeadLetterSourceQueues", "ListMessageMoveTasks"} {
			r.tenant.do(`SQS %s {"QueueUrl":"/%s","SourceArn":%q,"AttributeNames":["All"]}`, action, topic, arn(topic))
		}
	}
}

// entangle connects the tenant's names with others in every way that the operator can, and returns those names.
func (r *rig) entangle() []string {
	const sourceFilter = `{"headers":{"spillway-dead-letter-source-topic":{"prefix":"payroll"}}}`
	for _, name := range []string{"payroll-dead", "payroll-sealed", "payroll-gone"} {
		r.createQueue(name)
		r.link("shop-"+strings.TrimPrefix(name, "payroll-"), name)
	}
	r.link("shop-view", "payroll-a")
	r.link("payroll-view", "shop-a")
	r.operator.must(`POST /v1/topics/payroll-a/fork {"to":"shop-fork"}`)
	r.operator.must(`POST /v1/topics/shop-a/fork {"to":"payroll-fork"}`)
	r.operator.must("PUT /v1/topics/payroll-a/subscriptions/hook {}")
	r.operator.must("PUT /v1/topics/payroll-a/subscriptions/hook/trigger %s", webhook)
	r.operator.must(`PUT /v1/topics/payroll-sealed/schedules/sqs {"interval":60}`)
	r.operator.must(`SQS SetQueueAttributes {"QueueUrl":"/shop-b","Attributes":{"RedriveAllowPolicy":%q}}`,
		fmt.Sprintf(`{"redrivePermission":"byQueue","sourceQueueArns":[%q]}`, arn("payroll-a")))
	r.operator.must(`PUT /v1/topics/shop-b/subscriptions/filtered {"filter":%s}`, sourceFilter)
	for _, e := range []ends{{"shop-a", "payroll-dead"}, {"payroll-a", "shop-b"}, {"payroll-sealed", "shop-b"}} {
		setDeadLetterTopic("PATCH", "sqs")(r.operator, e)
		r.deadLetter(e[from], "sqs")
	}
	r.operator.must("POST /v1/topics/payroll-sealed/seal {}")
	r.operator.must("DELETE /v1/topics/payroll-gone")
	r.operator.must(`POST /v1/topics/shop-a/redrive {"to":"payroll-dead"}`)
	r.operator.must(`POST /v1/topics/shop-b/redrive {"subscription":"sqs","filter":%s}`, sourceFilter)
	r.runRedrives()
	r.runSchedules()
	return []string{"shop-a", "shop-b", "shop-view", "shop-fork", "shop-dead", "shop-sealed", "shop-gone"}
}

// TestNoRouteShowsOtherNames calls every route, new ones too, with bodies that most of them accept.
func TestNoRouteShowsOtherNames(t *testing.T) {
	bodies := []string{
		`{}`, `{"to":"shop-view"}`, `{"to":"latest"}`, `{"before":"latest"}`, `{"target":"shop-b"}`, `{"target":"shop-gone"}`, `{"token":"writer"}`,
		`{"messages":[{"body":"x"}]}`, `{"max_deliveries":1,"dead_letter_topic":"shop-sealed"}`, `{"max_deliveries":1,"dead_letter_topic":"shop-view"}`,
		`{"interval":60}`, `{"member":"m"}`, `{"into":2}`,
	}
	for _, route := range httpapi.Routes() {
		if route.Method == http.MethodGet {
			continue
		}
		run(t, route.Method+" "+route.Pattern, func(r *rig) {
			for _, topic := range r.entangle() {
				line := request(route, topic, r.firstSegment(topic))
				for _, body := range bodies {
					r.tenant.do("%s %s", line, body)
				}
			}
		})
	}
	run(t, "GET", func(r *rig) { r.inspect(r.entangle()...) })
	run(t, "SQS", func(r *rig) {
		for _, topic := range r.entangle() {
			for _, action := range []string{"CreateQueue", "ReceiveMessage", "SendMessage", "StartMessageMoveTask", "PurgeQueue", "DeleteQueue"} {
				r.tenant.do(`SQS %s {"QueueName":%q,"QueueUrl":"/%[2]s","SourceArn":%q,"MessageBody":"x","AttributeNames":["All"]}`, action, topic, arn(topic))
			}
		}
	})
}

func TestHiddenNames(t *testing.T) {
	run(t, "the status through a link", func(r *rig) {
		r.entangle()
		got := decode[wire.Topic](r.t, r.tenant.must("GET /v1/topics/shop-view"))
		if got.Name != "shop-view" || got.Link.Target != record.HiddenName || !slices.Equal(got.Forks, []string{"shop-fork"}) || !slices.Equal(got.Links, []string{"shop-view"}) {
			r.t.Errorf("%+v", got)
		}
		if all := r.operator.must("GET /v1/topics/shop-view"); strings.Contains(all, record.HiddenName) || !strings.Contains(all, `"name":"payroll-a"`) {
			r.t.Errorf("the operator's view: %s", all)
		}
	})
	run(t, "the source of dead letters", func(r *rig) {
		r.entangle()
		req := httptest.NewRequest(http.MethodPost, "/v1/topics/shop-b/subscriptions/filtered/claims", strings.NewReader("{}"))
		req.Header.Set("Accept", wire.MediaTypeBatch)
		if got := r.tenant.send(req, "a claim of frames"); !strings.Contains(got.body, record.HiddenName) {
			r.t.Errorf("frames: %v", got)
		}
		r.tenant.must("PUT /v1/topics/shop-b/subscriptions/hook {}")
		r.tenant.must("PUT /v1/topics/shop-b/subscriptions/hook/trigger %s", webhook)
		if got := r.deliveries(); strings.Contains(got, secretWord) || !strings.Contains(got, queue.HeaderDeadSourceTopic+":"+record.HiddenName) {
			r.t.Errorf("the tenant's trigger has received %s", got)
		}
	})
	run(t, "filters cannot probe for the source", func(r *rig) {
		for condition, allowed := range map[string]bool{
			`"shop-a"`: true, `{"prefix":"shop-"}`: true, `{"exists":true}`: true, `{"not":[{"prefix":"shop-"}]}`: true,
			`"pay"`: false, `{"prefix":"p"}`: false, `["shop-a",{"prefix":"s"}]`: false, `{"not":[{"prefix":"p"}]}`: false, `{"range":[1,2]}`: false,
		} {
			for _, line := range []string{"PATCH /v1/topics/shop-a/subscriptions/sqs", "POST /v1/topics/shop-a/redrive"} {
				got := r.tenant.do(`%s {"filter":{"headers":{%q:%s}}}`, line, queue.HeaderDeadSourceTopic, condition)
				if r.runRedrives(); got.succeeded() != allowed {
					r.t.Errorf("%s with %s: %v", line, condition, got)
				}
			}
		}
	})
	run(t, "an ETag does not depend on a hidden name", func(r *rig) {
		setDeadLetterTopic("PATCH", "sqs")(r.operator, ends{"shop-b", "payroll-a"})
		tag := func(c caller) string {
			return c.do("GET /v1/topics/shop-b/subscriptions/sqs").header.Get(wire.HeaderETag)
		}
		tenants, operators := tag(r.tenant), tag(r.operator)
		if r.rename("payroll-a", "payroll-moved"); tag(r.tenant) != tenants || tag(r.operator) == operators {
			r.t.Error("the rename must change the operator's ETag, and not the tenant's")
		}
	})
}
