package rest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// newResultAPI returns an API whose subscription billing has the result topic "results", and the claimed messages of a send.
func newResultAPI(t *testing.T, messages string) (*api, []wire.Message) {
	t.Helper()
	a := newAPIOn(teststore.New(t, teststore.Options{}))
	a.CreateTopic("orders", topics.Config{})
	a.CreateTopic("results", topics.Config{})
	a.Subscribe("results", "reader", topics.SubscriptionConfig{})
	a.Subscribe("orders", "billing", topics.SubscriptionConfig{ResultTopic: "results"})
	a.produce(t, messages)
	claimed := a.claim(t, `{"max_messages":100}`)
	return a, claimed
}

// settleAt returns the response to a request for receipts.
func (a *api) settleAt(t *testing.T, action, format string, args ...any) (out wire.ReceiptsAnswer) {
	t.Helper()
	a.ok(t, &out, "POST", billing+"/"+action, fmt.Sprintf(format, args...))
	return out
}

func (a *api) newResults(t *testing.T) []wire.Message {
	t.Helper()
	var list wire.MessageList
	a.ok(t, &list, "POST", "/v1/topics/results/subscriptions/reader/claims", `{"max_messages":100}`)
	return list.Messages
}

func TestAckWithResults(t *testing.T) {
	a, jobs := newResultAPI(t, `{"key":"k","headers":{"spillway-hops":"3","own":"x"}},{"key":"k"},{"key":"k"}`)
	for range 2 {
		got := a.settleAt(t, "ack", `{"receipts":[%[1]q,%[2]q,%[3]q],"results":[
			{"receipt":%[3]q,"body_base64":"?"},{"receipt":%[1]q,"body":"done","headers":{"a":"b","spillway-hops":"0"}}]}`,
			jobs[0].Receipt, jobs[1].Receipt, jobs[2].Receipt).Results
		wantEqual(t, "successes", []bool{got[0].OK, got[1].OK}, []bool{true, true})
		wantError(t, "the invalid result", got[2].Error, queue.CodeInvalidArgument, "body_base64")
	}
	results := a.newResults(t)
	if len(results) != 1 {
		t.Fatalf("%d results, want 1", len(results))
	}
	wantEqual(t, "key and body", []string{results[0].Key, *results[0].Body}, []string{"k", "done"})
	wantEqual(t, "headers", results[0].Headers, map[string]string{
		"a": "b", queue.HeaderHops: "4", queue.HeaderResultSourceTopic: "orders", queue.HeaderResultSubscription: "billing",
		queue.HeaderResultSourceID: jobs[0].ID,
	})
	extended := a.settleAt(t, "extend", `{"receipts":[%q,%q],"visibility_timeout":30}`, jobs[1].Receipt, jobs[2].Receipt).Results
	wantEqual(t, "still claimed", []bool{extended[0].OK, extended[1].OK}, []bool{false, true})
}

func TestAckRejectsResultsThatMatchNoSingleReceipt(t *testing.T) {
	a, jobs := newResultAPI(t, `{},{}`)
	both, _ := queue.ParseReceipt(jobs[0].Receipt)
	both.Hi++
	for _, c := range []struct{ body, field string }{
		{`{"receipts":[%[1]q],"results":[{"receipt":%[2]q}]}`, "results[0].receipt"},
		{`{"receipts":[%[1]q],"results":[{"receipt":%[1]q},{"receipt":%[1]q}]}`, "results[1].receipt"},
		{`{"receipts":[%[3]q],"results":[{"receipt":%[3]q}]}`, "results[0].receipt"},
		{`{"receipts":[%[2]q,%[3]q],"results":[{"receipt":%[2]q}]}`, "receipts"},
	} {
		got := a.do(t, "POST", billing+"/ack", fmt.Sprintf(c.body, jobs[0].Receipt, jobs[1].Receipt, both.String())).apiError()
		wantError(t, c.body, &got, queue.CodeInvalidArgument, c.field)
	}
	wantEqual(t, "results", len(a.newResults(t)), 0)
}

func TestAckHasTheSizeLimitsOfASend(t *testing.T) {
	a, jobs := newResultAPI(t, `{},{}`)
	const request = `{"receipts":[%[1]q],"results":[{"receipt":%[1]q,"body":%[2]q}]}`
	limit := int(a.Topic("results").Topic.Config.MaxMessageBytes)
	wantEqual(t, "at the limit", a.settleAt(t, "ack", request, jobs[0].Receipt, strings.Repeat("x", limit)).Results[0].OK, true)
	got := a.settleAt(t, "ack", request, jobs[1].Receipt, strings.Repeat("x", limit+1))
	wantError(t, "a larger result", got.Results[0].Error, queue.CodeTooLarge, "body")
	whole := a.do(t, "POST", billing+"/ack", fmt.Sprintf(request, jobs[1].Receipt, strings.Repeat("x", queue.MaxRequestBytes))).apiError()
	wantError(t, "a larger request", &whole, queue.CodeTooLarge, "request")
}

func TestUploadOfAResultBelongsToItsJob(t *testing.T) {
	a, jobs := newResultAPI(t, `{},{}`)
	const sign = `{"receipts":[%q],"upload":{"objects":[{"size":5}]}}`
	put := func(u wire.Upload) string {
		a.putUpload(t, u, "large")
		return u.Object
	}
	own := put(a.settleAt(t, "extend", sign, jobs[0].Receipt).Upload.Uploads[0])
	var signed wire.UploadsAnswer
	a.ok(t, &signed, "POST", "/v1/topics/results/uploads", `{"objects":[{"size":5}]}`)
	producers := put(signed.Uploads[0])

	const ack = `{"receipts":[%[1]q],"results":[{"receipt":%[1]q,"object":%[2]q,"size":%[3]d}]}`
	wantError(t, "another job", a.settleAt(t, "ack", ack, jobs[1].Receipt, own, 5).Results[0].Error, queue.CodeObjectNotFound, "object")
	wantError(t, "a producer's upload", a.settleAt(t, "ack", ack, jobs[0].Receipt, producers, 5).Results[0].Error, queue.CodeObjectNotFound, "object")
	wantError(t, "a wrong size", a.settleAt(t, "ack", ack, jobs[0].Receipt, own, 6).Results[0].Error, queue.CodeObjectInvalid, "size")
	var sent wire.ProduceAnswer
	a.ok(t, &sent, "POST", "/v1/topics/results/references", fmt.Sprintf(`{"references":[{"object":%q,"format":"payload"}]}`, own))
	wantError(t, "a producer", sent.Results[0].Error, queue.CodeObjectNotFound, "object")

	wantEqual(t, "its own job", a.settleAt(t, "ack", ack, jobs[0].Receipt, own, 5).Results[0].OK, true)
	if results := a.newResults(t); len(results) != 1 || *results[0].Body != "large" {
		t.Errorf("results: %+v", results)
	}
}

func TestEndedJobUploadsOnlyTheSizeOfItsResult(t *testing.T) {
	a, jobs := newResultAPI(t, `{},{},{}`)
	stored, plain, released := jobs[0].Receipt, jobs[1].Receipt, jobs[2].Receipt
	const start = `{"receipts":[%q],"upload":{"start":{"size":%d}}}`
	larger := a.settleAt(t, "extend", start, stored, 6).Upload.Multipart.Object
	a.settleAt(t, "ack", `{"receipts":[%[1]q,%[2]q],"results":[{"receipt":%[1]q,"body":"large"}]}`, stored, plain)
	a.settleAt(t, "release", `{"receipts":[%q]}`, released)

	wantEqual(t, "a repeat in parts", a.settleAt(t, "extend", start, stored, 5).Results[0].OK, true)
	for _, c := range []struct{ receipt, fields, why string }{
		{stored, `"upload":{"objects":[{"size":6}]}`, "another result"},
		{stored, `"upload":{"start":{"size":6}}`, "another result"},
		{stored, fmt.Sprintf(`"upload":{"sign":{"object":%q,"parts":[{"number":1,"checksum":"crc32c:00000000"}]}}`, larger), "another result"},
		{stored, `"upload":{"objects":[{"size":5}]},"visibility_timeout":30`, "no longer holds"},
		{plain, `"upload":{"objects":[{"size":5}]}`, "without one"},
		{released, `"upload":{"objects":[{"size":5}]}`, "no longer holds"},
	} {
		got := a.settleAt(t, "extend", `{"receipts":[%q],%s}`, c.receipt, c.fields)
		wantError(t, c.fields, got.Results[0].Error, queue.CodeClaimLost, "")
		wantEqual(t, c.fields+" says "+c.why, strings.Contains(got.Results[0].Error.Message, c.why), true)
		wantEqual(t, "upload", got.Upload, nil)
	}
}

func TestMultipartUploadOfAResultBelongsToItsJob(t *testing.T) {
	a, jobs := newResultAPI(t, `{},{}`)
	object := a.settleAt(t, "extend", `{"receipts":[%q],"upload":{"start":{"size":5}}}`, jobs[0].Receipt).Upload.Multipart.Object
	sign := fmt.Sprintf(`"upload":{"sign":{"object":%q,"parts":[{"number":1,"checksum":"crc32c:00000000"}]}}`, object)
	other := a.do(t, "POST", billing+"/extend", fmt.Sprintf(`{"receipts":[%q],%s}`, jobs[1].Receipt, sign)).apiError()
	wantError(t, "another job", &other, queue.CodeObjectNotFound, "object")
	a.settleAt(t, "extend", `{"receipts":[%q],"upload":{"abort":{"object":%q}}}`, jobs[1].Receipt, object)
	wantEqual(t, "URLs", len(a.settleAt(t, "extend", `{"receipts":[%q],%s}`, jobs[0].Receipt, sign).Upload.Uploads), 1)
}
