package rest_test

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const reminder = orders + "/named?name=reminder"

func newNamedAPI(t *testing.T) *api {
	t.Helper()
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed","dedup_window":300}`)
	return a
}

func (a *api) replace(t *testing.T, target, body string, headers ...string) (result wire.ReplaceResult) {
	t.Helper()
	a.ok(t, &result, "PUT", target, body, headers...)
	return result
}

// wantFailure expects a request to fail with this code and, unless it is empty, this field.
func (a *api) wantFailure(t *testing.T, method, target, body string, code queue.Code, field string, headers ...string) wire.Error {
	t.Helper()
	e := a.do(t, method, target, body, headers...).apiError()
	wantError(t, method+" "+target+" "+body, &e, code, field)
	return e
}

// wantWaiting expects the delayed messages of a topic to have these bodies.
func (a *api) wantWaiting(t *testing.T, topicPath string, bodies ...string) {
	t.Helper()
	var got []string
	for _, m := range get[wire.DelayedList](t, a, topicPath+"/delayed").Messages {
		got = append(got, *m.Body)
	}
	wantEqual(t, "waiting messages", got, bodies)
}

func TestNamedMessageIsReplacedCancelledAndScheduledAgain(t *testing.T) {
	a := newNamedAPI(t)
	first := a.replace(t, reminder, `{"body":"first","key":"old","headers":{"a":"b"},"delay":600}`)
	a.Advance(time.Minute)
	second := a.replace(t, reminder, `{"body":"second","delay":600,"dedup_id":"reminder"}`)
	wantEqual(t, "replaced", []bool{first.Replaced, second.Replaced}, []bool{false, true})
	wantEqual(t, "due time", second.VisibleAt, first.VisibleAt+60_000)
	wantEqual(t, "by name", get[wire.Message](t, a, reminder), wire.Message{
		Version:   get[wire.Message](t, a, orders+"/delayed/"+second.DelayedID).Version,
		DelayedID: second.DelayedID, DedupID: "reminder", Named: true, Body: new("second"), Size: new(int64(6)), CreatedAt: second.CreatedAt, VisibleAt: second.VisibleAt,
	})
	wantEqual(t, "preview", *get[wire.Message](t, a, reminder+"&body_bytes=3").Body, "sec")
	a.wantWaiting(t, orders, "second")

	a.ok(t, nil, "DELETE", reminder, "")
	a.wantFailure(t, "GET", reminder, "", queue.CodeDelayedNotFound, "")
	a.wantFailure(t, "DELETE", reminder, "", queue.CodeDelayedNotFound, "")
	wantEqual(t, "duplicate after a cancellation", a.produce(t, `{"body":"third","delay":600,"dedup_id":"reminder"}`)[0].Duplicate, false)
	atOnce := a.replace(t, reminder, `{"body":"now"}`)
	wantEqual(t, "without a delay", []any{atOnce.ID, atOnce.Replaced}, []any{a.messageID(0), true})
	a.wantWaiting(t, orders)
}

func TestNamesAreAnyText(t *testing.T) {
	a := newNamedAPI(t)
	names := []string{"a/b", "a//b", "a b", "a+b", "a%20b", "%", ".", "..", "../x", "a?b#c&d=e;f", "A/B", "größe 🛒", strings.Repeat("é", 64)}
	for _, name := range names {
		wantEqual(t, name+" replaced", a.replace(t, orders+"/named?name="+url.QueryEscape(name), `{"delay":60}`).Replaced, false)
	}
	for _, name := range names {
		target := orders + "/named?name=" + url.QueryEscape(name)
		wantEqual(t, "name", get[wire.Message](t, a, target).DedupID, name)
		a.ok(t, nil, "DELETE", target, "")
	}
	a.wantWaiting(t, orders)
}

func TestInvalidNamedRequestsChangeNothing(t *testing.T) {
	a := newNamedAPI(t)
	a.replace(t, reminder, `{"body":"kept","delay":60}`)
	for _, query := range []string{"", "?name=", "?name=" + strings.Repeat("x", 129), "?name=%ff", "?name=a%0Ab", "?name=a&name=b"} {
		for _, method := range []string{"GET", "PUT", "DELETE"} {
			a.wantFailure(t, method, orders+"/named"+query, `{}`, queue.CodeInvalidArgument, "name")
		}
	}
	for body, field := range map[string]string{"": "request", `{"dedup_id":"other"}`: "dedup_id", `{"delay":-1}`: "delay", `{"ttl":0}`: "ttl"} {
		a.wantFailure(t, "PUT", reminder, body, queue.CodeInvalidArgument, field)
	}
	a.wantFailure(t, "PUT", reminder, `{}`, queue.CodeInvalidArgument, wire.HeaderProducerID, wire.HeaderProducerID, "p")
	a.wantFailure(t, "PUT", reminder, `{"body":"`+strings.Repeat("x", 1<<20+1)+`"}`, queue.CodeTooLarge, "")
	if e := a.wantFailure(t, "PUT", reminder, `{"delay":901}`, queue.CodeInvalidArgument, "delay"); !strings.Contains(e.Message, "--max-delay") {
		t.Errorf("the error %q does not say how to raise the limit", e.Message)
	}
	a.ok(t, nil, "PATCH", orders, `{"delays":"ignored"}`)
	a.wantFailure(t, "PUT", reminder, `{"delay":5}`, queue.CodeInvalidArgument, "delay")
	a.wantWaiting(t, orders, "kept")
}

func TestRetriedReplacementHasNoEffect(t *testing.T) {
	a, key := newNamedAPI(t), []string{wire.HeaderIdempotencyKey, "k"}
	const body = `{"body":"first","delay":60}`
	first := a.replace(t, reminder, body, key...)
	a.replace(t, reminder, `{"body":"second","delay":60}`)
	var again wire.ReplaceResult
	got := a.withHook(func(bool) {}).ok(t, &again, "PUT", reminder, body, key...) // another server
	wantEqual(t, "result of the retry", again, first)
	wantEqual(t, wire.HeaderReplayed, got.Header.Get(wire.HeaderReplayed), "true")
	a.wantFailure(t, "PUT", reminder, `{"body":"other"}`, queue.CodeIdempotencyMismatch, "", key...)
	a.wantWaiting(t, orders, "second")
}

func TestNamesFollowTheirTopic(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const renamed, fork, name = "/v1/topics/renamed", "/v1/topics/copy", "/named?name=reminder"
		a := newNamedAPI(t)
		a.replace(t, reminder, `{"body":"first","delay":600}`)
		a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"orders"}`)
		wantEqual(t, "replaced through a link", a.replace(t, "/v1/topics/live"+name, `{"body":"second","delay":600}`).Replaced, true)

		a.ok(t, nil, "POST", orders+"/fork", `{"to":"copy"}`)
		wantEqual(t, "replaced in a fork", a.replace(t, fork+name, `{"body":"fork","delay":600}`).Replaced, false)
		a.wantWaiting(t, orders, "second")
		a.ok(t, nil, "POST", fork+"/purge", "")
		a.wantFailure(t, "GET", fork+name, "", queue.CodeDelayedNotFound, "")
		wantEqual(t, "replaced after a purge", a.replace(t, fork+name, `{"body":"after","delay":600}`).Replaced, false)
		a.wantWaiting(t, fork, "after")

		a.ok(t, nil, "POST", orders+"/rename", `{"to":"renamed"}`)
		wantEqual(t, "replaced after a rename", a.replace(t, renamed+name, `{"body":"third","delay":600}`).Replaced, true)
		a.ok(t, nil, "POST", renamed+"/seal", "")
		a.wantFailure(t, "PUT", renamed+name, `{"delay":60}`, queue.CodeTopicSealed, "")
		wantEqual(t, "body in a sealed topic", *get[wire.Message](t, a, renamed+name).Body, "third")
		a.ok(t, nil, "DELETE", renamed+name, "")
		a.wantWaiting(t, renamed)
	})
}

func TestNamesAreNotLogged(t *testing.T) {
	a := newLoggedAPI(newNamedAPI(t).NewProcess())
	for _, method := range []string{"PUT", "GET", "DELETE", "DELETE", "GET"} {
		_, logged := a.do(method, orders+"/named?name=hush", `{"delay":60}`)
		wantLogged(t, logged) // fails if the log has "hush"
	}
}
