package rest_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// loggedAPI is an API that needs the token "oncall".
type loggedAPI struct {
	log     bytes.Buffer
	handler http.Handler
}

func newLoggedAPI(p *testsys.Process) *loggedAPI {
	a := new(loggedAPI)
	a.handler = rest.New(p.System, rest.Deps{
		Logger:   slog.New(slog.NewTextHandler(&a.log, nil)),
		Tokens:   []rest.Token{{Name: "oncall", Secret: "hush", Rights: []rest.Right{rest.RightAdmin}}},
		TestMode: &rest.TestMode{Reset: func(context.Context) error { return nil }},
	})
	return a
}

// send returns the status and what was logged.
func (a *loggedAPI) send(r *http.Request) (status int, logged string) {
	a.log.Reset()
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	return w.Code, a.log.String()
}

func (a *loggedAPI) do(method, path, body string) (status int, logged string) {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer hush")
	return a.send(r)
}

func wantLogged(t *testing.T, logged string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(logged, part) {
			t.Errorf("the log lacks %s:\n%s", part, logged)
		}
	}
	if strings.Contains(logged, "hush") {
		t.Errorf("the log has a secret:\n%s", logged)
	}
}

func TestEveryRouteLogsItsChangeOrIsExempt(t *testing.T) {
	const running, failedJob, waitingJob = "/redrive/{id}", "/retry", "/cancel"
	// "hush" stands wherever a secret or a part of a message can.
	changes := map[string]struct {
		path, body string
		// before is a request that prepares the change: "METHOD PATH BODY".
		before string
		// prepare is for a change that needs more than one request.
		prepare func(*api, *loggedAPI)
		want    []string
		// repeats is set if a repetition changes something again.
		repeats bool
	}{
		"createTopic":    {path: "/v1/topics/new", body: `{"default_ttl":60}`, want: []string{"msg=created topic=new", "new.topic.default_ttl=1m "}},
		"updateTopic":    {body: `{"retention":{"age":60}}`, want: []string{"old.topic.retention.age=forever", "new.topic.retention.age=1m\n"}},
		"deleteTopic":    {want: []string{"msg=deleted topic=orders", "old.topic.state=open", "old.topic.delays=allowed", "old.topic.max_message_bytes="}},
		"sealTopic":      {want: []string{"msg=sealed", "delayed=keep"}},
		"truncateTopic":  {body: `{"before":"latest"}`, want: []string{"msg=truncated", "before=latest"}},
		"fenceTopic":     {body: `{"token":"hush"}`, want: []string{"old.topic.fenced=false", "new.topic.fenced=true"}},
		"renameTopic":    {body: `{"to":"sales"}`, want: []string{"msg=renamed", "to=sales", "new.link[live].target=sales"}},
		"forkTopic":      {body: `{"to":"copy"}`, want: []string{"to=copy at=latest", "new.topic[copy].state=open"}},
		"pauseTopic":     {want: []string{"msg=paused", "new.topic.paused=true"}},
		"resumeTopic":    {before: "POST " + orders + "/pause ", want: []string{"msg=resumed", "old.topic.paused=true"}},
		"purgeTopic":     {want: []string{"msg=purged", "messages=32"}},
		"createJobQueue": {path: videosQueue, want: []string{"msg=created topic=videos", "new.topic[videos.results].retention.consumed=7d"}},
		"setLink":        {body: `{"target":"orders.green"}`, want: []string{"link=live", "old.link.target=orders ", "new.link.target=orders.green"}},
		"deleteLink":     {want: []string{"msg=deleted link=live", "old.link.target=orders"}},

		"splitSegment":  {want: []string{"segments=", "made="}},
		"mergeSegments": {body: `{"segments":["{segment}","{neighbor}"]}`, want: []string{"segments=", "made="}},
		"editDelayed": {
			body: `{"body":"hush","headers":{"h":"hush"},"delay":900}`, repeats: true,
			want: []string{" id=", "body_replaced=true headers_replaced=true delay=15m "},
		},
		"cancelDelayed": {want: []string{`msg="delayed message cancelled" topic=orders id=`}},
		"setSchedule": {
			body: `{"interval":3600,"message":{"key":"hush","body":"hush","headers":{"hush":"hush"}}}`,
			want: []string{"old.schedule.interval=1d ", "new.schedule.interval=1h ", "new.schedule.message.body=(hidden)"},
		},
		"deleteSchedule": {want: []string{"msg=deleted topic=orders schedule=daily"}},

		"createSubscription": {path: orders + "/subscriptions/new", body: `{"ordering":"key"}`, want: []string{"new.subscription.ordering=key"}},
		"updateSubscription": {
			body: `{"filter":{"headers":{"kind":"none"}},"max_latency":3600}`,
			want: []string{`old.subscription.filter.headers=""`, `new.subscription.filter.headers="{\"kind\":`, "new.subscription.max_latency=1h\n"},
		},
		"deleteSubscription": {want: []string{"msg=deleted topic=orders subscription=billing", "old.subscription.trigger.function=fn"}},
		"seek":               {body: `{"to":"latest"}`, want: []string{"to=latest"}, repeats: true},
		"pauseSubscription":  {want: []string{"msg=paused", "new.subscription.paused=true"}},
		"resumeSubscription": {before: "POST " + billing + "/pause ", want: []string{"msg=resumed"}},
		"purgeSubscription":  {want: []string{"msg=purged", "messages=30"}, repeats: true},
		"dismissProblem": {
			prepare: func(system *api, a *loggedAPI) {
				a.do("PATCH", billing, `{"max_deliveries":1,"dead_letter_topic":"orders.dead"}`)
				a.do("POST", claims, `{"max_messages":1}`)
				system.Advance(5 * time.Minute)
				a.do("POST", claims, `{"max_messages":1}`)
			},
			body: `{"code":"dead_letters"}`, want: []string{"msg=dismissed", "problem=dead_letters"},
		},
		"changePending": {
			before: "POST " + claims + ` {"max_messages":2}`, body: `{"action":"skip","all":true,"reason":"hush"}`, want: []string{"action=skip messages=2"},
		},
		"setTrigger": {
			body: `{"webhook":{"url":"https://example.invalid/hush?hush","secret":"hush-hush-hush-hush-hush-hush-hush"}}`,
			want: []string{`msg="trigger set"`, "trigger.url=https://example.invalid/(hidden)", "new.subscription.trigger.secret=(hidden)"},
		},
		"deleteTrigger": {want: []string{`msg="trigger removed"`, "old.subscription.trigger.function=fn"}},
		"startRedrive": {
			body: `{"filter":{"search":"hush","reason":"hush","key":"hush","headers":{"h":"hush"}},"discard":true}`,
			want: []string{`msg="redrive started" topic=orders id=`, "discard=true", "new.redrive.filter.search=(hidden)"},
		},
		"cancelRedrive":     {path: running, want: []string{"old.redrive.state=running", "new.redrive.state=cancelled"}},
		"retryJob":          {path: failedJob, want: []string{`msg="job retried" topic=videos id=`}},
		"cancelJob":         {path: waitingJob, want: []string{`msg="job cancelled" topic=videos id=`}},
		"deleteReaderGroup": {want: []string{"msg=deleted topic=orders group=index"}},
		"updateReaderGroup": {body: `{"max_latency":3600}`, want: []string{"msg=updated topic=orders group=index", "max_latency=3600"}},
		"dismissGroupProblem": {
			prepare: func(system *api, a *loggedAPI) {
				system.Advance(time.Second)
				a.do("POST", orders+"/messages", `{"messages":[{"body":"unread"}]}`)
				a.do("PATCH", orders, `{"retention":{"age":60}}`)
				system.Advance(2 * time.Minute)
			},
			body: `{"code":"group_dropped"}`, want: []string{"msg=dismissed topic=orders group=index", "problem=group_dropped"},
		},
	}
	exempt := strings.Fields(`produce produceRaw createUploads submitReferences claim ack release extend endPoll follow pollSegments
		joinReaderGroup heartbeat checkpoint leaveReaderGroup dryRunTopic dryRunSubscription dryRunRedrive replaceNamed cancelNamed openJobQueue`)
	for _, route := range httpapi.Routes() {
		if route.Method == http.MethodGet {
			continue
		}
		logged := rest.AuditOf(route.Operation).IsLogged()
		if logged == slices.Contains(exempt, route.Operation) {
			t.Errorf("%s: logged is %v, which contradicts the list of exemptions", route.Operation, logged)
		}
		if !logged || route.Operation == "fsck" || route.Operation == "backup" { // package server has their handlers and tests
			continue
		}
		t.Run(route.Operation, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c, ok := changes[route.Operation]
				if !ok {
					t.Fatal("the route needs a case in this test")
				}
				system := newPopulatedAPI(t)
				a := newLoggedAPI(system.NewProcess())
				if parts := strings.SplitN(c.before, " ", 3); len(parts) == 3 {
					a.do(parts[0], parts[1], parts[2])
				}
				if c.prepare != nil {
					c.prepare(system, a)
				}
				path := c.path
				switch path {
				case "":
					path = system.fill(route.Pattern)
				case failedJob:
					path = videosTopic + "/jobs/" + system.failJob(t, "hush", "hush") + path
				case waitingJob:
					path = videosTopic + "/jobs/" + system.submitJob(t, "hush") + path
				case running:
					_, line := a.do("POST", orders+"/redrive", "")
					_, id, _ := strings.Cut(line, " id=")
					path = orders + "/redrive/" + strings.Fields(id)[0]
				}
				status, line := a.do(route.Method, path, system.fill(c.body))
				if status >= 300 || strings.Count(line, "\n") != 1 {
					t.Fatalf("got status %d, want a success and one line:\n%s", status, line)
				}
				wantLogged(t, line, append(c.want, "level=INFO", "token=oncall", "address=192.0.2.1 operation="+route.Operation)...)
				if _, line := a.do(route.Method, path, system.fill(c.body)); strings.Contains(line, "operation=") != c.repeats {
					t.Errorf("a repetition must be logged only if it changes something (%v):\n%s", c.repeats, line)
				}
			})
		})
	}
}

func TestUndeclaredRouteIsLogged(t *testing.T) {
	wantEqual(t, "logged", rest.AuditOf("a new route").IsLogged(), true)
}

func TestResetIsLogged(t *testing.T) {
	_, line := newLoggedAPI(newAPI(t).Process).do("POST", rest.PathReset, "")
	wantLogged(t, line, "msg=reset token=oncall", "address=192.0.2.1")
}

// failingWrites fails every write with an error of one kind.
type failingWrites struct {
	meta.Store
	kind queue.Kind
}

func (s failingWrites) Apply(context.Context, meta.Op) (meta.Result, error) {
	return meta.Result{}, &queue.Error{Kind: s.kind}
}

func (s failingWrites) Transact(context.Context, []meta.Op) ([]meta.Result, error) {
	return nil, &queue.Error{Kind: s.kind}
}

func TestFailedChangeIsLoggedOnlyIfItMayHaveTakenEffect(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		system := newAPI(t)
		pause := func(kind queue.Kind) string {
			_, logged := newLoggedAPI(system.NewProcess(testsys.WithMeta(failingWrites{system.Records, kind}))).do("POST", billing+"/pause", "")
			return logged
		}
		wantLogged(t, pause(queue.KindOutcomeUnknown), `level=WARN msg="the outcome of a change is unknown" topic=orders subscription=billing token=oncall`,
			"change=paused", "old.subscription.paused=false new.subscription.paused=true")
		if logged := pause(queue.KindUnavailable); strings.Contains(logged, "operation=") {
			t.Errorf("a change that failed was logged:\n%s", logged)
		}
	})
}

func TestRejectedCredentialsAreLoggedAtBoundedRate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newLoggedAPI(newSystem(t).Process)
		reject := func(host int) string {
			r := httptest.NewRequest("POST", orders+"/raw", http.NoBody)
			r.RemoteAddr = fmt.Sprintf("192.0.2.%d:1234", host)
			if host%2 == 0 {
				r.SetBasicAuth("hush", "hush-wrong")
			} else {
				r.Header.Set("Authorization", "Bearer hush-wrong")
			}
			_, logged := a.send(r)
			return logged
		}
		var logged string
		for i := range 100 {
			logged += reject(i / 2)
		}
		wantEqual(t, "lines", strings.Count(logged, "\n"), 20)
		wantLogged(t, logged, "code=unauthorized", "address=192.0.2.0\n", "address=192.0.2.19\n")

		time.Sleep(time.Minute)
		_, logged = a.do("GET", "/healthz", "")
		wantLogged(t, logged, `msg="more credentials were rejected than logged" omitted=80`)
		logged = reject(0)
		wantEqual(t, "lines in the next minute", strings.Count(logged, "\n"), 1)
	})
}

// The first update of a subscription also stores when it started, and its response may store a sample of the backlog.
func TestUpdateThatChangesNothingIsNotLogged(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		system := newPopulatedAPI(t)
		a := newLoggedAPI(system.NewProcess())
		for range 2 {
			system.Advance(5 * time.Minute)
			for _, r := range [][3]string{
				{"PATCH", billing, `{"visibility_timeout":30}`},
				{"PATCH", orders, `{"delays":"allowed"}`},
				{"POST", billing + "/resume", ""},
				{"POST", orders + "/resume", ""},
				{"PUT", billing + "/trigger", `{"lambda":"fn"}`},
			} {
				if status, logged := a.do(r[0], r[1], r[2]); status != http.StatusOK || logged != "" {
					t.Errorf("%v: got status %d, and the log:\n%s", r, status, logged)
				}
			}
		}
	})
}
