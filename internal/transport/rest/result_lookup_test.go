package rest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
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
	sent, done := claimed.Messages[0].CreatedAt, lookUp(0, "").EndedAt
	failed := lookUp(2, "").EndedAt
	wantEqual(t, "the order of the times", sent > 0 && sent <= done && done <= failed, true)

	stored := get[wire.MessageList](t, a, "/v1/topics/done/messages").Messages[0]
	wantEqual(t, "a result", lookUp(0, "&wait=20"), wire.JobResult{
		State: wire.JobSucceeded, MessageID: a.messageID(0), Attempts: 1, Result: &stored, SubmittedAt: sent, EndedAt: done,
	})
	prefix := lookUp(0, "&body_bytes=2").Result
	wantEqual(t, "the beginning of a result", []any{*prefix.Body, prefix.Truncated}, []any{"42", true})
	if plain := lookUp(1, ""); plain.State != wire.JobFinished || plain.Detail == "" || plain.Result != nil {
		t.Errorf("after a plain ack: %+v", plain)
	}
	wantEqual(t, "a dead letter", lookUp(2, ""), wire.JobResult{
		State: wire.JobDeadLettered, MessageID: a.messageID(2), Attempts: 1, Reason: "max_deliveries", SubmittedAt: sent, EndedAt: failed,
	})
	wantEqual(t, "a waiting job", lookUp(3, ""), wire.JobResult{State: wire.JobPending, Phase: wire.PhaseQueued, MessageID: a.messageID(3), SubmittedAt: sent})

	ids := []string{a.messageID(3), a.messageID(2), "job-7", a.messageID(0)}
	ended := get[wire.JobWait](t, a, "/v1/topics/done/results/wait?topic=orders&subscription=worker&wait=20&ids="+strings.Join(ids, ",")).Jobs
	if len(ended) != 3 || ended[0].ID != "job-7" {
		t.Fatalf("a wait: got %+v", ended)
	}
	wantError(t, "a malformed ID", ended[0].Error, queue.CodeInvalidArgument, "id")
	wantEqual(t, "a wait", ended[1:], []wire.EndedJob{{ID: ids[3], Job: new(lookUp(0, ""))}, {ID: ids[1], Job: new(lookUp(2, ""))}})
}

func TestWaitReturnsLargeResultsInParts(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PUT", "/v1/topics/done", `{}`)
	a.enableLookups(t, billing, "done")
	a.produce(t, `{},{},{},{},{}`)
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", billing+"/claims", `{"max_messages":5}`)
	var ids []string
	for _, m := range claimed.Messages {
		a.ok(t, nil, "POST", billing+"/ack", fmt.Sprintf(`{"receipts":[%q],"results":[{"receipt":%[1]q,"body":%q}]}`, m.Receipt, strings.Repeat("x", 250_000)))
		ids = append(ids, m.ID)
	}
	for _, want := range []int{4, 1} {
		got := get[wire.JobWait](t, a, "/v1/topics/done/results/wait?topic=orders&subscription=billing&ids="+strings.Join(ids, ","))
		if ended := got.Jobs; got.More != (want < len(ids)) || len(ended) != want || ended[0].ID != ids[0] || len(*ended[0].Job.Result.Body) != 250_000 {
			t.Fatalf("got %d results, want %d; more: %t", len(got.Jobs), want, got.More)
		}
		ids = ids[want:]
	}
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
		"wait" + job + "&ids=":                  "ids",
		"wait" + job + "&ids=" + strings.Repeat(id+",", queue.MaxWaitIDs+1): "ids",
		"wait" + job + "&waited=-1&ids=" + id:                               "waited",
		id + job + "&wait=21":                                               "wait",
	} {
		got := a.do(t, "GET", orders+"/results/"+target, "").apiError()
		wantError(t, target, &got, queue.CodeInvalidArgument, field)
	}
}

func TestLookupOfTheIDWaitNamesTheID(t *testing.T) {
	a := newAPI(t)
	a.submitJob(t, "k")
	for _, target := range []string{videosTopic + "/jobs/wait", videosTopic + ".results/results/wait?topic=videos&subscription=workers"} {
		got := a.do(t, "GET", target, "").apiError()
		wantError(t, target, &got, queue.CodeInvalidArgument, "id")
	}
}

// submitJob creates the job queue "videos", and returns the ID of its first job.
func (a *api) submitJob(t *testing.T, key string) string {
	t.Helper()
	a.ok(t, nil, "PUT", videosQueue, `{}`)
	var sent wire.ProduceAnswer
	a.ok(t, &sent, "POST", videosTopic+"/messages", `{"messages":[{"key":"`+key+`"}]}`)
	return sent.Results[0].ID
}

// failJob is submitJob for a job that has become a dead letter.
func (a *api) failJob(t *testing.T, key, reason string) string {
	t.Helper()
	const workers = videosTopic + "/subscriptions/workers"
	id := a.submitJob(t, key)
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", workers+"/claims", `{}`)
	a.ok(t, nil, "POST", workers+"/release", `{"receipts":["`+claimed.Messages[0].Receipt+`"],"dead_letter":true,"reason":"`+reason+`"}`)
	return id
}

func TestRightsOfJobLookupsAndRetries(t *testing.T) {
	a := newAPI(t)
	id := a.failJob(t, "customer-7", "bad codec")
	full := get[wire.JobResult](t, a, videosTopic+"/jobs/"+id)
	wantEqual(t, "an admin's status", []any{full.DeadLetter.Topic, full.SubmittedAt > 0, full.EndedAt >= full.SubmittedAt}, []any{"videos.dead", true, true})
	grant := func(right rest.Right, name string) rest.Grant {
		return rest.Grant{Rights: []rest.Right{right}, Names: []string{name}}
	}
	readResults := grant(httpapi.RightRead, "videos.results")
	a = a.withDeps(rest.Deps{Tokens: []rest.Token{
		{Name: "sender", Secret: "sender", Grants: []rest.Grant{grant(httpapi.RightSend, "videos"), readResults}},
		{Name: "producer", Secret: "producer", Grants: []rest.Grant{grant(httpapi.RightProduce, "videos"), readResults}},
	}})
	job, result := videosTopic+"/jobs/"+id, "/v1/topics/videos.results/results/"+id+"?topic=videos&subscription=workers"
	lookUp := func(token, target string) (out wire.JobResult) {
		a.ok(t, &out, "GET", target, "", "Authorization", "Bearer "+token)
		return out
	}
	want := wire.JobResult{State: wire.JobDeadLettered, MessageID: id, Attempts: 1, SubmittedAt: full.SubmittedAt, EndedAt: full.EndedAt}
	wantEqual(t, "a sender's lookup", lookUp("sender", result), want)
	want.Key, want.Reason = "customer-7", "bad codec"
	wantEqual(t, "a producer's lookup", lookUp("producer", result), want)
	wantEqual(t, "a producer's status", lookUp("producer", job), want)
	a.wantFailure(t, "GET", job, "", queue.CodeForbidden, "", "Authorization", "Bearer sender")
	a.wantFailure(t, "POST", job+"/retry", "", queue.CodeForbidden, "", "Authorization", "Bearer sender")
	a.wantFailure(t, "POST", job+"/cancel", "", queue.CodeForbidden, "", "Authorization", "Bearer sender")

	for _, retried := range []bool{true, false} { // without a right on the dead letters
		var got wire.RetryResult
		a.ok(t, &got, "POST", job+"/retry", "", "Authorization", "Bearer producer")
		wantEqual(t, "a retry", got, wire.RetryResult{Retried: retried, State: wire.JobPending})
	}
	wantEqual(t, "the phase", lookUp("producer", job).Phase, wire.PhaseQueued)
}

func TestDeadLetterIsFoundByItsJobWithoutARightOnTheQueue(t *testing.T) {
	a := newAPI(t)
	id := a.failJob(t, "customer-7", "bad codec")
	letter := get[wire.JobResult](t, a, videosTopic+"/jobs/"+id).DeadLetter.ID
	a = a.withDeps(rest.Deps{Tokens: []rest.Token{
		{Name: "reader", Secret: "reader", Grants: []rest.Grant{{Rights: []rest.Right{httpapi.RightRead}, Names: []string{"videos.dead"}}}},
	}})
	var got wire.Message
	a.ok(t, &got, "GET", "/v1/topics/videos.dead/messages/"+id, "", "Authorization", "Bearer reader")
	wantEqual(t, "the dead letter", []string{got.ID, got.Headers[queue.HeaderJobID]}, []string{letter, id})
	for _, unknown := range []string{"0123456789abcdef-7", "4102444800000-0123456789abcdef-0"} {
		a.wantFailure(t, "GET", "/v1/topics/videos.dead/messages/"+unknown, "", queue.CodeMessageNotFound, "", "Authorization", "Bearer reader")
	}
	a.wantFailure(t, "GET", videosTopic+"/messages/"+id, "", queue.CodeForbidden, "", "Authorization", "Bearer reader")
}

func TestUploadedResultsComeByReference(t *testing.T) {
	const trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	a, jobs := newResultAPI(t, `{},{}`)
	a.enableLookups(t, billing, "results")
	for i, body := range []string{"small", strings.Repeat("x", 1<<20+1)} {
		upload := a.settleAt(t, "extend", `{"receipts":[%q],"upload":{"objects":[{"size":%d}]}}`, jobs[i].Receipt, len(body)).Upload.Uploads[0]
		a.putUpload(t, upload, body)
		a.settleAt(t, "ack", `{"receipts":[%[1]q],"results":[{"receipt":%[1]q,"object":%[2]q,"headers":{"traceparent":%[3]q}}]}`, jobs[i].Receipt, upload.Object, trace)

		result := get[wire.JobResult](t, a, "/v1/topics/results/results/"+jobs[i].ID+"?topic=orders&subscription=billing").Result
		if result.Body != nil || result.Reference == nil || string(a.fetch(t, result.Reference)) != body {
			t.Fatalf("the result of %d bytes does not come by reference", len(body))
		}
		wantEqual(t, "the trace", result.Headers["traceparent"], trace)
		for what, m := range map[string]wire.Message{
			"a peek":   get[wire.MessageList](t, a, "/v1/topics/results/messages").Messages[i],
			"a search": get[wire.MessageList](t, a, "/v1/topics/results/messages?newest_first=true").Messages[0],
			"a read":   get[wire.Message](t, a, "/v1/topics/results/messages/"+result.ID),
		} {
			wantEqual(t, what+" has a reference", m.Reference != nil, i == 1)
		}
	}
}
