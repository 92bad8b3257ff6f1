package rest_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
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

// withRight returns an API with two tokens: "root", which has all rights, and "s3cret", which has the given right.
func withRight(t *testing.T, right rest.Right, prefixes ...string) *api {
	return withToken(t, rest.Token{Rights: []rest.Right{right}, Prefixes: prefixes})
}

// withToken is like withRight for any token. It sets the token's name and secret.
func withToken(t *testing.T, token rest.Token) *api {
	var log bytes.Buffer
	t.Cleanup(func() {
		if text := log.String(); strings.Contains(text, "s3cret") || !strings.Contains(text, "token=app") {
			t.Errorf("the log must name the token and omit its secret:\n%s", text)
		}
	})
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	token.Name, token.Secret = "app", "s3cret"
	return newSystem(t, func(d *rest.Deps) { d.Logger, d.Token, d.Tokens = logger, "root", []rest.Token{token} })
}

// statusFor returns the status of a request to a route for a topic.
func (a *api) statusFor(secret string, route httpapi.Route, topic, body string) int {
	id := a.IDs.ID()
	path := strings.NewReplacer(
		"{topic}", topic, "{link}", topic, "messages/{id}", "messages/"+id+"-0", "delayed/{id}", "delayed/1700000000000-"+id+"-0", "/events", "/events?topic="+topic,
	).Replace(route.Pattern)
	r := httptest.NewRequest(route.Method, regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, id), strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+secret)
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	return w.Code
}

// Every route is requested with every right. A route that is not listed here, such as a new one, must be forbidden.
func TestEveryRouteRequiresItsRights(t *testing.T) {
	const (
		common = "GET /v1/identity, GET /v1/openapi.yaml, GET /v1/topics, GET /v1/events, GET T, GET T/segments, GET /v1/links/{link}, " +
			"POST T/dry-run, POST T/job-queue/open, "
		progress = "GET /v1/overview, GET T/subscriptions, GET S, GET S/pending, GET S/messages/{id}, GET T/readers, GET G, " +
			"POST S/dry-run, GET T/job-queue, "
		messages = "GET T/messages, GET T/messages/{id}, GET T/segments/{segment}/records, GET T/delayed, GET T/delayed/{id}, GET T/named, " +
			"GET T/results/{id}, GET T/dead-letters, GET T/dead-letters/reasons, POST T/dead-letters/dry-run, POST T/follow, POST T/poll, " +
			"GET T/jobs/{id}, GET T/jobs/wait, GET T/results/wait, "
		settings = "GET T/schedules, GET T/schedules/{schedule}, GET T/triggers, GET S/trigger, GET T/redrive, GET T/redrive/{id}, " +
			"GET T/dead-letter-sources, GET T/dependents, GET /v1/servers"
	)
	short := strings.NewReplacer("/v1/topics/{topic}/subscriptions/{subscription}", "S", "/v1/topics/{topic}/readers/{group}", "G", "/v1/topics/{topic}", "T")
	for right, calls := range map[rest.Right]string{
		rest.RightSend: common + "POST T/messages, POST T/raw, POST T/uploads, POST T/references",
		rest.RightProduce: common + "POST T/messages, POST T/raw, POST T/uploads, POST T/references, PATCH T/delayed/{id}, DELETE T/delayed/{id}, " +
			"PUT T/named, DELETE T/named, GET T/job-queue, GET T/jobs/{id}, GET T/jobs/wait, POST T/jobs/{id}/cancel, POST T/jobs/{id}/retry",
		rest.RightConsume: common + progress + messages + "PUT S, POST S/claims, POST S/ack, POST S/release, POST S/extend, DELETE S/polls/{poll}, " +
			"POST G/join, POST G/heartbeat, POST G/checkpoint, POST G/leave",
		rest.RightRead:    common + progress + messages + settings,
		rest.RightMonitor: common + progress + settings,
		rest.RightOperate: common + progress + settings + ", POST T/pause, POST T/resume, POST S/pause, POST S/resume, POST S/dismiss, POST S/pending, " +
			"PUT G/dismissal, POST T/redrive, DELETE T/redrive/{id}, POST T/dead-letters/dry-run, POST T/jobs/{id}/retry",
		rest.RightMetrics: "GET /v1/identity, GET /metrics",
		rest.RightAdmin:   "",
	} {
		all, shop := withRight(t, right), withRight(t, right, "ads.", "shop.")
		for _, route := range httpapi.Routes() {
			call := route.Method + " " + short.Replace(route.Pattern)
			open := call == "GET /healthz" || call == "GET /readyz"
			allowed := right == rest.RightAdmin || slices.Contains(strings.Split(calls, ", "), call)
			anywhere := slices.Contains([]string{"openapi", "getIdentity", "listTopics", "getOverview", "listServers"}, route.Operation)
			named := strings.Contains(route.Pattern, "{topic}") || strings.Contains(route.Pattern, "{link}") || call == "GET /v1/events"
			for name, c := range map[string]struct {
				api           *api
				secret, topic string
				allowed       bool
				rejection     int
			}{
				"no token":           {all, "", "shop.a", false, 401},
				"its name as secret": {all, "app", "shop.a", false, 401},
				"the single token":   {shop, "root", "hr.a", true, 0},
				"without prefixes":   {all, "s3cret", "hr.a", allowed, 403},
				"inside its prefix":  {shop, "s3cret", "shop.a", allowed && (named || anywhere), 403},
				"outside its prefix": {shop, "s3cret", "workshop.a", allowed && anywhere, 403},
			} {
				got := c.api.statusFor(c.secret, route, c.topic, "[") // no route accepts this body, so nothing changes
				if want := c.allowed || open; want && (got == 401 || got == 403) || !want && got != c.rejection {
					t.Errorf("%s, %s: %s: got %d, want allowed: %t", right, name, call, got, want)
				}
			}
		}
	}
}

// The test finds the fields that name a topic in the spec, so it also covers those of new routes.
func TestTopicsNamedInBodiesNeedRights(t *testing.T) {
	admin, consumer, found := withRight(t, rest.RightAdmin, "shop."), withRight(t, rest.RightConsume, "shop."), 0
	for _, route := range httpapi.Routes() {
		body := spec(t).Paths.Value(route.Pattern).GetOperation(route.Method).RequestBody
		if body == nil || body.Value.Content[wire.MediaTypeJSON] == nil {
			continue
		}
		for field, schema := range body.Value.Content[wire.MediaTypeJSON].Schema.Value.Properties {
			if strings.HasSuffix(schema.Ref, "/TopicConfig") { // settings, and not a name
				continue
			}
			if !regexp.MustCompile(`^(to|target|source)$|topic$`).MatchString(field) || strings.HasSuffix(route.Pattern, "/seek") || strings.HasSuffix(schema.Ref, "Position") {
				continue
			}
			found++
			forbidden := func(a *api, name string) bool {
				return a.statusFor("s3cret", route, "shop.a", fmt.Sprintf(`{%q: %q}`, field, name)) == 403
			}
			changes := route.Operation != "dryRunRedrive" // a consumer may count, but not send
			if forbidden(admin, "shop.b") || !forbidden(admin, "hr.b") || forbidden(consumer, "shop.b") != changes || !forbidden(consumer, "hr.b") {
				t.Errorf("%s %s: authorizeBody does not authorize the field %q correctly", route.Method, route.Pattern, field)
			}
		}
	}
	if found < 5 {
		t.Errorf("got %d fields that name a topic, want at least 5", found)
	}
}

func TestListingsShowOnlyCoveredTopics(t *testing.T) {
	a, auth := withRight(t, rest.RightProduce, "d.", "b.x", "b.", "none"), []string{"Authorization", "Bearer s3cret"}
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
				t.Errorf("prefix %q, pages of %d: got %v, want %s", prefix, limit, got, want)
			}
		}
	}
	if got := a.do(t, "GET", "/v1/events", "", auth...); got.apiError().Code != queue.CodeForbidden {
		t.Errorf("events of all topics: got %s, want forbidden", got.body)
	}
}

func TestEditingDelayedMessageDoesNotRevealIt(t *testing.T) {
	a, root := withRight(t, rest.RightProduce), []string{"Authorization", "Bearer root"}
	a.ok(t, nil, "PUT", "/v1/topics/t", `{"delays":"allowed"}`, root...)
	a.ok(t, nil, "POST", "/v1/topics/t/messages", `{"messages":[{"body":"private","key":"private","headers":{"h":"private"},"delay":600}]}`, root...)
	for _, patch := range []string{`{"delay":700}`, `{"headers":{"h":"private"}}`, `{"body":"new"}`} {
		for secret, reads := range map[string]bool{"root": true, "s3cret": false} {
			var list wire.DelayedList
			a.ok(t, &list, "GET", "/v1/topics/t/delayed", "", root...)
			var got map[string]any
			a.ok(t, &got, "PATCH", "/v1/topics/t/delayed/"+list.Messages[0].DelayedID, patch, "Authorization", "Bearer "+secret)
			if strings.Contains(fmt.Sprint(got), "private") != reads {
				t.Errorf("%s, %s: got %v, want the message's content: %t", secret, patch, got, reads)
			}
		}
	}
}

func TestTriggerTargetsOfATokenWithPrefixes(t *testing.T) {
	listed := rest.Targets{Commands: []string{"resize"}, Functions: []string{"mail"}, Webhooks: []string{"https://Hooks.example"}}
	all := rest.Targets{Commands: []string{"*"}, Functions: []string{"*"}, Webhooks: []string{"*"}}
	for _, c := range []struct {
		trigger            string
		byDefault, ifNamed bool
	}{
		{`{"command":"resize"}`, false, true},
		{`{"command":"mail"}`, false, false},
		{`{"lambda":"mail"}`, false, true},
		{`{"lambda":"mail:other"}`, false, false},
		{`{"lambda":"resize"}`, false, false},
		{`{"webhook":{"url":"https://hooks.example/shop"}}`, true, true},
		{`{"webhook":{"url":"https://hooks.example:8443/shop"}}`, true, false},
		{`{"webhook":{"url":"https://hooks.example.other.example/"}}`, true, false},
		{`{"webhook":{"url":"https://hooks.example@other.example/"}}`, true, false},
	} {
		for name, token := range map[string]struct {
			prefixes []string
			targets  rest.Targets
			allowed  bool
		}{
			"no prefixes": {nil, rest.Targets{}, true}, "no lists": {[]string{"shop."}, rest.Targets{}, c.byDefault},
			"named targets": {[]string{"shop."}, listed, c.ifNamed}, "all targets": {[]string{"shop."}, all, true},
		} {
			a := withToken(t, rest.Token{Rights: []rest.Right{rest.RightAdmin}, Prefixes: token.prefixes, Targets: token.targets})
			a.ok(t, nil, "PUT", "/v1/topics/shop.a", "{}", "Authorization", "Bearer root")
			a.ok(t, nil, "PUT", "/v1/topics/shop.a/subscriptions/s", "{}", "Authorization", "Bearer root")
			want := map[bool]int{true: http.StatusCreated, false: http.StatusForbidden}[token.allowed]
			if got := a.do(t, "PUT", "/v1/topics/shop.a/subscriptions/s/trigger", c.trigger, "Authorization", "Bearer s3cret"); got.StatusCode != want {
				t.Errorf("%s, %s: got %d %s, want %d", name, c.trigger, got.StatusCode, got.body, want)
			}
		}
	}
}
