package api

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The markers that plantContent puts into messages and settings.
const (
	markBody, markKey, markHeader = "private-body", "private-key", "private-header"
	markReason, markDeadReason    = "private-reason", "private-dead-reason"
	markDelayed, markSchedule     = "private-delayed", "private-schedule"
	markFilter, markRedrive       = "private-filter", "private-redrive"
	markTriggerError              = "private-trigger-error"
	markBinaryKey                 = "/wFwcml2YXRl" // the base64 of "\xff\x01private"
	markWebhook                   = "webhook-secret"
)

func contentMarkers() []string {
	return []string{
		markBody, markKey, markHeader, markReason, markDeadReason, markDelayed, markSchedule, markFilter, markRedrive,
		markTriggerError, markBinaryKey,
	}
}

// plantContent puts a marker into every place of a topic that can hold the content of a message. Its dead letters go to
// deadLetterTopic.
func (fx *accessFixture) plantContent(topic, deadLetterTopic string) {
	must, path := fx.operator.must, "/v1/topics/"+topic
	message := func(key, more string) string {
		return fmt.Sprintf(`{%s,"body":%q,"headers":{%[3]q:%[3]q}%s}`, key, markBody, markHeader, more)
	}
	key, binaryKey := fmt.Sprintf(`"key":%q`, markKey), fmt.Sprintf(`"key_base64":%q`, markBinaryKey)
	must(`PATCH %s {"delays":"allowed"}`, path)
	must(`PATCH %s/subscriptions/sqs {"max_deliveries":5,"dead_letter_topic":%q}`, path, deadLetterTopic)
	must(`PUT %s/subscriptions/ordered {"ordering":"key"}`, path)
	must(`PUT %s/subscriptions/filtered {"filter":{"headers":{"kind":[%q,{"prefix":%[2]q},{"not":[%[2]q]}]}}}`, path, markFilter)
	must(`POST %s/messages {"messages":[%s,%[2]s,%s,%[3]s]}`, path, message(key, ""), message(binaryKey, ""))
	for _, delay := range []int{900, 100} {
		must(`POST %s/messages {"messages":[%s]}`, path, message(fmt.Sprintf(`"key":%q`, markDelayed), fmt.Sprintf(`,"delay":%d`, delay)))
	}
	must(`PUT %s/named?name=%s %s`, path, markDelayed, message(key, `,"delay":900`))
	claim := func(subscription string) []wire.Message {
		return decode[wire.MessageList](fx.T, must(`POST %s/subscriptions/%s/claims {"max_messages":10}`, path, subscription)).Messages
	}
	claimed := claim("sqs") // the last ones stay in flight
	must(`POST %s/subscriptions/sqs/release {"receipts":[%q],"reason":%q,"delay":600}`, path, claimed[0].Receipt, markReason)
	must(`POST %s/subscriptions/sqs/release {"receipts":[%q],"reason":%q,"dead_letter":true}`, path, claimed[1].Receipt, markDeadReason)
	for _, m := range claim("ordered") {
		must(`POST %s/subscriptions/ordered/release {"receipts":[%q],"reason":%q,"delay":600}`, path, m.Receipt, markReason)
	}
	must(`PUT %s/schedules/sqs {"interval":3600,"message":{"key":%q,"body":%[2]q,"headers":{%[2]q:%[2]q}}}`, path, markSchedule)
	must(`PUT %s/subscriptions/hook {}`, path)
	must(`PUT %s/subscriptions/hook/trigger {"webhook":{"url":"https://hook.invalid/%s?token=%[2]s"}}`, path, markWebhook)
	must(`POST %s/readers/sqs/join {"member":"m"}`, path)
	must(`POST %s/redrive {"subscription":"filtered","filter":{"key":%q,"reason":%[2]q,"headers":{"kind":%[2]q}}}`, path, markRedrive)
}

// requestsFor returns the requests to a route for each resource of a topic, with the parameters that widen a response.
func (fx *accessFixture) requestsFor(route httpapi.Route, topic string) []string {
	segment := fx.firstSegment(topic)
	if strings.HasSuffix(route.Pattern, "/delayed/{id}") {
		for _, m := range decode[wire.DelayedList](fx.T, fx.operator.must("GET /v1/topics/%s/delayed", topic)).Messages {
			route.Pattern = strings.Replace(route.Pattern, "{id}", m.DelayedID, 1)
		}
	}
	if strings.HasSuffix(route.Pattern, "/redrive/{id}") {
		for _, r := range decode[wire.RedriveList](fx.T, fx.operator.must("GET /v1/topics/%s/redrive", topic)).Redrives {
			route.Pattern = strings.Replace(route.Pattern, "{id}", r.ID, 1)
		}
	}
	line := requestLine(route, topic, segment)
	lines := []string{line}
	switch route.Operation {
	case "peek":
		lines = append(lines, line+"?include_delayed=true", line+"?key="+markKey)
	case "getNamed", "replaceNamed", "cancelNamed":
		lines = []string{line + "?name=" + markDelayed}
	case "dryRunTopic":
		lines = []string{line + ` {"purge":true}`, line + ` {"update":{"retention":{"age":60}}}`}
	case "dryRunSubscription":
		line += ` {"purge":true}`
		lines = []string{line}
	case "dryRunRedrive":
		lines = []string{line + ` {"subscription":"sqs"}`}
	case "pollSegments":
		id := decode[wire.Topic](fx.T, fx.operator.must("GET /v1/topics/%s", topic)).ID
		lines = []string{fmt.Sprintf(`%s {"topic_id":%q,"segments":[{"segment":%q,"offset":0}]}`, line, id, segment)}
	}
	if strings.Contains(route.Pattern, "{subscription}") {
		for _, name := range []string{"ordered", "filtered", "hook"} {
			lines = append(lines, strings.Replace(line, "/subscriptions/sqs", "/subscriptions/"+name, 1))
		}
	}
	return lines
}

// survey makes a caller request every route and SQS action for the topics. It returns the responses by request, and the
// operations that succeeded. No request may write to a store.
func (c caller) survey(topics ...string) (responses map[string]string, succeeded map[string]bool) {
	responses, succeeded = make(map[string]string), make(map[string]bool)
	do := func(operation, line string) {
		if operation == "getSubscription" || strings.HasPrefix(line, "GET /v1/overview") {
			c.fx.operator.do("%s", line) // a diagnosis stores its sample of the backlog, whoever asks for it
		}
		synctest.Wait() // so that the writes of triggers are not counted
		var got response
		if cost := c.fx.Count(func() { got = c.do("%s", line) }).Total(); cost.WriteUnits > 0 || cost.Puts > 0 {
			c.fx.T.Errorf("%s as the %s wrote to a store", line, c.secret)
		}
		responses[line], succeeded[operation] = fmt.Sprint(got), succeeded[operation] || got.succeeded()
	}
	for _, topic := range topics {
		for _, route := range httpapi.Routes() {
			if route.Operation == "openapi" {
				continue // large, and the same for every caller
			}
			for _, line := range c.fx.requestsFor(route, topic) {
				do(route.Operation, line)
			}
		}
		for action := range strings.FieldsSeq(sqsReads + " " + sqsChanges) {
			do(action, fmt.Sprintf(`SQS %s {"QueueName":%q,"QueueUrl":"/%[2]s","SourceArn":%q,"MessageBody":"x","AttributeNames":["All"]}`,
				action, topic, arn(topic)))
		}
	}
	return responses, succeeded
}

const (
	sqsReads   = "GetQueueUrl GetQueueAttributes ListQueues ListQueueTags ListDeadLetterSourceQueues ListMessageMoveTasks"
	sqsChanges = "CreateQueue SendMessage ReceiveMessage PurgeQueue DeleteQueue StartMessageMoveTask"
)

// TestReadOnlyRights requests every route, including future ones, with the rights read and monitor. A new place that can
// hold the content of a message needs a marker in plantContent.
func TestReadOnlyRights(t *testing.T) {
	runAccessCase(t, "all routes", func(fx *accessFixture) {
		fx.failDeliveries(errors.New(markTriggerError))
		fx.link("shop-view", "payroll-a")
		fx.plantContent("shop-a", "shop-b")
		fx.plantContent("payroll-a", "shop-b")
		// The second survey finds expired claims and a delayed message that is due, which a read must leave alone.
		for _, wait := range []time.Duration{10 * time.Second, 2 * time.Minute} {
			time.Sleep(wait)
			fx.checkReader("shop-a", "shop-b", "shop-view")
			fx.checkMonitor("shop-a", "shop-b", "shop-view")
		}
		trigger := "GET /v1/topics/shop-a/subscriptions/hook/trigger"
		for c, want := range map[caller]string{
			fx.tenant: "https://hook.invalid/" + markWebhook + "?token=" + markWebhook, fx.reader: "https://hook.invalid/_hidden",
		} {
			if got := decode[wire.Trigger](fx.T, c.must("%s", trigger)).Webhook.URL; got != want {
				fx.T.Errorf("the %s got the webhook URL %s, want %s", c.secret, got, want)
			}
		}
	})
}

// checkReader also proves that the survey reaches every marker and every route that reads.
func (fx *accessFixture) checkReader(topics ...string) {
	responses, succeeded := fx.reader.survey(topics...)
	all := fmt.Sprint(responses)
	for _, marker := range contentMarkers() {
		if !strings.Contains(all, marker) {
			fx.T.Errorf("no response to the reader contains %s", marker)
		}
	}
	fx.wantAbsent(fx.reader, responses, markWebhook)
	for _, route := range httpapi.Routes() {
		reads := route.Method == http.MethodGet || route.Operation == "follow" || route.Operation == "pollSegments" ||
			strings.HasSuffix(route.Pattern, "/dry-run")
		// The routes of results need lookups, which this fixture lacks, so access_lookup_test.go checks their rights.
		reads = reads && !strings.Contains(route.Pattern, "/job") // the fixture has no job queue either
		if want := reads && route.Operation != "metrics" && !strings.Contains(route.Pattern, "/results/"); succeeded[route.Operation] != want && route.Operation != "openapi" {
			fx.T.Errorf("%s as the reader: got success %t, want %t", route.Operation, !want, want)
		}
	}
	fx.wantSQSReadsOnly(fx.reader, succeeded)
}

func (fx *accessFixture) checkMonitor(topics ...string) {
	responses, succeeded := fx.monitor.survey(topics...)
	encodedBody := base64.StdEncoding.EncodeToString([]byte(markBody))
	fx.wantAbsent(fx.monitor, responses, append(contentMarkers(), markWebhook, encodedBody, `"reference"`, "batches/")...)
	fx.wantSQSReadsOnly(fx.monitor, succeeded)
}

func (fx *accessFixture) wantAbsent(c caller, responses map[string]string, markers ...string) {
	for line, got := range responses {
		for _, marker := range markers {
			if strings.Contains(got, marker) {
				fx.T.Errorf("%s shows %s to the %s: %s", line, marker, c.secret, got)
			}
		}
	}
}

func (fx *accessFixture) wantSQSReadsOnly(c caller, succeeded map[string]bool) {
	for action := range strings.FieldsSeq(sqsReads + " " + sqsChanges) {
		if want := strings.Contains(sqsReads, action); succeeded[action] != want {
			fx.T.Errorf("%s as the %s: got success %t, want %t", action, c.secret, !want, want)
		}
	}
}
