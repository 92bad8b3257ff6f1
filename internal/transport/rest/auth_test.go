package rest_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// guarded is the real system with the token "root", and one that has the secret "s3cret".
func guarded(t *testing.T, right rest.Right, prefixes ...string) *api {
	return withToken(t, rest.Token{Rights: []rest.Right{right}, Prefixes: prefixes})
}

// withToken is guarded for any token, whose name and secret it sets.
func withToken(t *testing.T, token rest.Token) *api {
	var log bytes.Buffer
	t.Cleanup(func() {
		if text := log.String(); strings.Contains(text, "s3cret") || !strings.Contains(text, "token=app") {
			t.Errorf("the log must name the token, and not have its secret:\n%s", text)
		}
	})
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	token.Name, token.Secret = "app", "s3cret"
	return newSystem(t, func(d *rest.Deps) { d.Logger, d.Token, d.Tokens = logger, "root", []rest.Token{token} })
}

// statusFor calls a route about a topic.
func (a *api) statusFor(secret string, route httpapi.Route, topic, body string) int {
	id := queue.NewIDs(nil).ID()
	path := strings.NewReplacer(
		"{topic}", topic, "{link}", topic, "messages/{id}", "messages/"+id+"-0", "delayed/{id}", "delayed/1700000000000-"+id+"-0", "/events", "/events?topic="+topic,
	).Replace(route.Pattern)
	r := httptest.NewRequest(route.Method, regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, id), strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+secret)
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	return w.Code
}

// TestRights tries every route with every right. What is not listed here, as a new route, must be refused.
func TestRights(t *testing.T) {
	const look = "GET /v1/openapi.yaml, GET /v1/topics, GET /v1/events, GET T, GET T/segments, GET /v1/links/{link}, "
	short := strings.NewReplacer("/v1/topics/{topic}/subscriptions/{subscription}", "S", "/v1/topics/{topic}/readers/{group}", "G", "/v1/topics/{topic}", "T")
	for right, calls := range map[rest.Right]string{
		rest.RightSend:    look + "POST T/messages, POST T/uploads, POST T/references",
		rest.RightProduce: look + "POST T/messages, POST T/uploads, POST T/references, PATCH T/delayed/{id}, DELETE T/delayed/{id}",
		rest.RightConsume: look + "GET T/messages, GET T/messages/{id}, GET T/segments/{segment}/records, GET T/delayed, GET T/delayed/{id}, " +
			"GET T/subscriptions, GET S, PUT S, POST S/claims, POST S/ack, POST S/release, POST S/extend, " +
			"POST T/follow, POST T/poll, GET T/readers, GET G, POST G/join, POST G/heartbeat, POST G/checkpoint, POST G/leave",
		rest.RightMetrics: "GET /metrics",
		rest.RightAdmin:   "",
	} {
		all, shop := guarded(t, right), guarded(t, right, "ads.", "shop.")
		for _, route := range httpapi.Routes() {
			call := route.Method + " " + short.Replace(route.Pattern)
			open := call == "GET /healthz" || call == "GET /readyz"
			allowed := right == rest.RightAdmin || slices.Contains(strings.Split(calls, ", "), call)
			anywhere := call == "GET /v1/openapi.yaml" || call == "GET /v1/topics"
			named := strings.Contains(route.Pattern, "{topic}") || strings.Contains(route.Pattern, "{link}") || call == "GET /v1/events"
			for name, c := range map[string]struct {
				api           *api
				secret, topic string
				allowed       bool
				refusal       int
			}{
				"no token":           {all, "", "shop.a", false, 401},
				"its name as secret": {all, "app", "shop.a", false, 401},
				"the single token":   {shop, "root", "hr.a", true, 0},
				"without prefixes":   {all, "s3cret", "hr.a", allowed, 403},
				"inside its prefix":  {shop, "s3cret", "shop.a", allowed && (named || anywhere), 403},
				"outside its prefix": {shop, "s3cret", "workshop.a", allowed && anywhere, 403},
			} {
				got := c.api.statusFor(c.secret, route, c.topic, "[") // a body that no call takes: nothing changes
				if want := c.allowed || open; want && (got == 401 || got == 403) || !want && got != c.refusal {
					t.Errorf("%s, %s: %s answers %d", right, name, call, got)
				}
			}
		}
	}
}

// TestRightsToSecondNames finds the fields that name a topic in the spec, so that it has those of new routes, too.
func TestRightsToSecondNames(t *testing.T) {
	admin, consumer, found := guarded(t, rest.RightAdmin, "shop."), guarded(t, rest.RightConsume, "shop."), 0
	for _, route := range httpapi.Routes() {
		body := spec(t).Paths.Value(route.Pattern).GetOperation(route.Method).RequestBody
		if body == nil || body.Value.Content[wire.MediaTypeJSON] == nil {
			continue
		}
		for field, schema := range body.Value.Content[wire.MediaTypeJSON].Schema.Value.Properties {
			if !regexp.MustCompile(`^(to|target|source)$|topic$`).MatchString(field) || strings.HasSuffix(route.Pattern, "/seek") || strings.HasSuffix(schema.Ref, "Position") {
				continue
			}
			found++
			refused := func(a *api, name string) bool {
				return a.statusFor("s3cret", route, "shop.a", fmt.Sprintf(`{%q: %q}`, field, name)) == 403
			}
			if refused(admin, "shop.b") || !refused(admin, "hr.b") || !refused(consumer, "shop.b") {
				t.Errorf("%s %s: permitBody does not judge %q as it should", route.Method, route.Pattern, field)
			}
		}
	}
	if found < 5 {
		t.Errorf("found only %d fields", found)
	}
}

func TestRightsToLists(t *testing.T) {
	a, auth := guarded(t, rest.RightProduce, "d.", "b.x", "b.", "none"), []string{"Authorization", "Bearer s3cret"}
	for name := range strings.FieldsSeq("a b b.a b.x b.xy c d.a d.b e") {
		a.ok(t, nil, "PUT", "/v1/topics/"+name, "{}", "Authorization", "Bearer root")
	}
	for prefix, want := range map[string]string{"": "b.a b.x b.xy d.a d.b", "b": "b.a b.x b.xy", "b.xy": "b.xy", "c": ""} {
		for limit := 1; limit <= 6; limit++ {
			var got []string
			for cursor := ""; cursor != "&cursor=" && len(got) < 20; {
				var page wire.TopicList
				a.ok(t, &page, "GET", fmt.Sprintf("/v1/topics?prefix=%s&limit=%d%s", prefix, limit, cursor), "", auth...)
				for _, topic := range page.Topics[:min(limit, len(page.Topics))] {
					got = append(got, topic.Name)
				}
				cursor = "&cursor=" + page.NextCursor
			}
			if strings.Join(got, " ") != want {
				t.Errorf("prefix %q, pages of %d: %v", prefix, limit, got)
			}
		}
	}
	if got := a.do(t, "GET", "/v1/events", "", auth...); got.apiError().Code != queue.CodeForbidden {
		t.Errorf("the events of all topics: %s", got.body)
	}
}

func TestEditIsNoWayToRead(t *testing.T) {
	a, root := guarded(t, rest.RightProduce), []string{"Authorization", "Bearer root"}
	a.ok(t, nil, "PUT", "/v1/topics/t", `{"delays":"allowed"}`, root...)
	a.ok(t, nil, "POST", "/v1/topics/t/messages", `{"messages":[{"body":"private","key":"private","headers":{"h":"private"},"delay":600}]}`, root...)
	for _, patch := range []string{`{"delay":700}`, `{"headers":{"h":"private"}}`, `{"body":"new"}`} {
		for secret, reads := range map[string]bool{"root": true, "s3cret": false} {
			var list wire.DelayedList
			a.ok(t, &list, "GET", "/v1/topics/t/delayed", "", root...)
			var got map[string]any
			a.ok(t, &got, "PATCH", "/v1/topics/t/delayed/"+list.Messages[0].DelayedID, patch, "Authorization", "Bearer "+secret)
			if strings.Contains(fmt.Sprint(got), "private") != reads {
				t.Errorf("%s, %s: %v", secret, patch, got)
			}
		}
	}
}
