package rest_test

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// enableLookups gives the subscription with a path a result topic and lookups.
func (a *api) enableLookups(t *testing.T, subscription, resultTopic string) {
	t.Helper()
	a.ok(t, nil, "PATCH", subscription, `{"result_topic":"`+resultTopic+`","result_lookup":3600}`)
}

func TestGetResult(t *testing.T) {
	a := newAPI(t)
	const worker = orders + "/subscriptions/worker"
	a.ok(t, nil, "PUT", "/v1/topics/failed", `{}`)
	a.ok(t, nil, "PUT", "/v1/topics/done", `{}`)
	a.ok(t, nil, "PUT", worker, `{"max_deliveries":1,"dead_letter_topic":"failed"}`)
	a.enableLookups(t, worker, "done")
	a.produce(t, `{},{},{},{}`)
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", worker+"/claims", `{"max_messages":3}`)
	receipt := func(i int) string { return `"` + claimed.Messages[i].Receipt + `"` }
	a.ok(t, nil, "POST", worker+"/ack", `{"receipts":[`+receipt(0)+`,`+receipt(1)+`],"results":[{"receipt":`+receipt(0)+`,"body":"42 pages"}]}`)
	a.ok(t, nil, "POST", worker+"/release", `{"receipts":[`+receipt(2)+`]}`)
	lookUp := func(offset queue.Offset, query string) wire.JobResult {
		return get[wire.JobResult](t, a, "/v1/topics/done/results/"+a.messageID(offset)+"?topic=orders&subscription=worker"+query)
	}

	stored := get[wire.MessageList](t, a, "/v1/topics/done/messages").Messages[0]
	wantEqual(t, "a result", lookUp(0, "&wait=20"), wire.JobResult{State: wire.JobSucceeded, JobID: a.messageID(0), Result: &stored})
	prefix := lookUp(0, "&body_bytes=2").Result
	wantEqual(t, "the beginning of a result", []any{*prefix.Body, prefix.Truncated}, []any{"42", true})
	if plain := lookUp(1, ""); plain.State != wire.JobFinished || plain.Detail == "" || plain.Result != nil {
		t.Errorf("after a plain ack: %+v", plain)
	}
	wantEqual(t, "a dead letter", lookUp(2, ""), wire.JobResult{State: wire.JobDeadLettered, JobID: a.messageID(2)})
	wantEqual(t, "a waiting job", lookUp(3, ""), wire.JobResult{State: wire.JobPending, JobID: a.messageID(3)})
}

func TestGetResultRejectsInvalidRequests(t *testing.T) {
	a := newAPI(t)
	const job = "?topic=orders&subscription=billing"
	id := a.messageID(0)
	for target, field := range map[string]string{
		"job-7" + job:                           "id",
		id + "?topic=orders":                    "subscription",
		id + "?subscription=billing":            "topic",
		id + "?topic=a%20b&subscription=worker": "topic",
		id + "?topic=orders&subscription=":      "subscription",
		id + job + "&wait=21":                   "wait",
	} {
		got := a.do(t, "GET", orders+"/results/"+target, "").apiError()
		wantError(t, target, &got, queue.CodeInvalidArgument, field)
	}
}
