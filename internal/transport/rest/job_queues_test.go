package rest_test

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	videosTopic = "/v1/topics/videos"
	videosQueue = videosTopic + "/job-queue"
)

func (a *api) wantJobQueue(t *testing.T, state string, jobs, notSent, waiting, running uint64, totals wire.Totals) {
	t.Helper()
	var got wire.JobQueueStatus
	a.ok(t, &got, "GET", videosQueue, "")
	if got.State != state || got.Jobs != jobs || got.NotSent != notSent || got.Waiting != waiting || got.Running != running || got.Totals != totals {
		t.Errorf("got %+v, want %s with %d jobs: %d not sent, %d waiting, %d running, %+v", got, state, jobs, notSent, waiting, running, totals)
	}
}

// claimVideo returns the body of a request that settles the next job.
func (a *api) claimVideo(t *testing.T) string {
	t.Helper()
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", videosTopic+"/subscriptions/workers/claims", `{"max_messages":1}`)
	return `{"receipts":["` + claimed.Messages[0].Receipt + `"]}`
}

func TestJobQueueIsCreatedOpenedAndCounted(t *testing.T) {
	a := newAPI(t)
	for _, step := range []struct {
		method, path string
		status       int
	}{
		{"POST", videosQueue + "/open", http.StatusNotFound},
		{"PUT", videosQueue, http.StatusCreated},
		{"PUT", videosQueue, http.StatusOK},
		{"POST", videosQueue + "/open", http.StatusOK},
		{"PUT", orders + "/job-queue", http.StatusConflict},
	} {
		if got := a.do(t, step.method, step.path, `{"subscription":{"max_in_flight_per_key":2}}`); got.StatusCode != step.status {
			t.Errorf("%s %s: got %d %s, want %d", step.method, step.path, got.StatusCode, got.body, step.status)
		}
	}
	a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{"dedup_id":"a"},{"dedup_id":"a"},{},{},{"delay":8640000}]}`)
	a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", a.claimVideo(t))
	a.claimVideo(t)
	a.wantJobQueue(t, wire.JobQueueOpen, 4, 0, 2, 1, wire.Totals{Succeeded: 1})
}

func TestOnlyAnAdminChangesASettingOfAJobQueue(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) {
		d.Tokens = []rest.Token{
			{Name: "admin", Secret: "admin", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"videos"}},
			{Name: "worker", Secret: "worker", Rights: []rest.Right{rest.RightConsume}},
		}
	})
	const difference = "job queue videos keeps max_deliveries: 5, not 3 (changing it needs the right admin); " +
		"to change that now, use: spillway job-queue update videos"
	a.ok(t, nil, "PUT", videosQueue, `{}`, "Authorization", "Bearer admin")
	for _, step := range []struct {
		token, method, path, difference, warning string
		needsUpdate                              bool
	}{
		{"worker", "POST", videosQueue + "/open", difference, difference, false},
		{"admin", "POST", videosQueue + "/open", difference, "", true},
		{"admin", "PUT", videosQueue, "", "", false},
		{"worker", "POST", videosQueue + "/open", "", "", false},
	} {
		var got wire.JobQueue
		response := a.ok(t, &got, step.method, step.path, `{"subscription":{"max_deliveries":3}}`, "Authorization", "Bearer "+step.token)
		if warning := response.Header.Get(wire.HeaderWarning); got.Difference != step.difference || got.NeedsUpdate != step.needsUpdate || warning != step.warning {
			t.Errorf("%+v: got %+v with the warning %q", step, got, warning)
		}
	}
}

func TestChangedSettingOfAJobQueueIsLogged(t *testing.T) {
	a := newLoggedAPI(newAPI(t).Process)
	a.do("PUT", videosQueue, `{"subscription":{"max_in_flight_per_key":2}}`)
	const changed = `{"subscription":{"max_in_flight_per_key":3}}`
	_, logged := a.do("PUT", videosQueue, changed)
	wantLogged(t, logged, "msg=updated topic=videos token=oncall", "old.subscription[workers].max_in_flight_per_key=2",
		"new.subscription[workers].max_in_flight_per_key=3")
	if _, logged := a.do("PUT", videosQueue, changed); logged != "" {
		t.Errorf("a repetition has logged %s", logged)
	}
}

func TestServerReportsABackfillWhileItIsSent(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PUT", videosQueue, `{"backfill":{"jobs":3,"checksum":"c"}}`)
	a.wantJobQueue(t, wire.JobQueueSending, 3, 3, 0, 0, wire.Totals{})
	a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{},{}]}`)
	a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", a.claimVideo(t))
	a.wantJobQueue(t, wire.JobQueueSending, 3, 1, 1, 0, wire.Totals{Succeeded: 1})
	a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{}]}`)
	a.ok(t, nil, "POST", videosTopic+"/seal", `{}`)
	running := a.claimVideo(t)
	a.wantJobQueue(t, wire.JobQueueRunning, 3, 0, 1, 1, wire.Totals{Succeeded: 1})
	a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", running)
	a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", a.claimVideo(t))
	a.wantJobQueue(t, wire.JobQueueFinished, 3, 0, 0, 0, wire.Totals{Succeeded: 3})

	a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/seek", `{"to":"latest"}`)
	a.wantJobQueue(t, wire.JobQueueFinished, 3, 0, 0, 0, wire.Totals{Removed: 3})
	a.ok(t, nil, "DELETE", videosTopic+"/subscriptions/workers", "")
	a.wantJobQueue(t, wire.JobQueueSubscriptionDeleted, 3, 0, 0, 0, wire.Totals{})
}

func TestJobQueueNeedsRightsOnItsCompanions(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) {
		d.Tokens = []rest.Token{
			{Name: "tenant", Secret: "tenant", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"videos"}},
			{Name: "sender", Secret: "sender", Grants: []rest.Grant{{Rights: []rest.Right{rest.RightSend}, Names: []string{"videos"}}}},
		}
	})
	for _, step := range []struct {
		token, method, path, body string
		status                    int
		want                      string
	}{
		{"sender", "PUT", videosQueue, `{}`, http.StatusForbidden, ""},
		{"tenant", "PUT", videosQueue, `{"subscription":{"dead_letter_topic":"orders"}}`, http.StatusForbidden, ""},
		{"tenant", "PUT", videosQueue, `{"backfill":{"jobs":1,"checksum":"c","retry_of":"orders"}}`, http.StatusForbidden, ""},
		{"tenant", "PUT", videosQueue, `{}`, http.StatusCreated, `"result_topic":"videos.results"`},
		{"sender", "POST", videosQueue + "/open", `{}`, http.StatusOK, `"result_topic":"_hidden"`},
		// Whether another tenant's topic exists must make no difference.
		{"sender", "POST", videosQueue + "/open", `{"subscription":{"result_topic":"orders"}}`, http.StatusForbidden, ""},
		{"sender", "POST", videosQueue + "/open", `{"subscription":{"result_topic":"missing"}}`, http.StatusForbidden, ""},
	} {
		got := a.do(t, step.method, step.path, step.body, "Authorization", "Bearer "+step.token)
		if got.StatusCode != step.status || !strings.Contains(string(got.body), step.want) {
			t.Errorf("%+v: got %d %s", step, got.StatusCode, got.body)
		}
	}
}

func TestHostAuthorizesOnlyTheForeignTopicsOfAJobQueue(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) {
		d.AuthorizeDestination = func(context.Context, string) (bool, error) {
			return false, &queue.Error{Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: "no grant"}
		}
	})
	if got := a.do(t, "PUT", videosQueue, `{"subscription":{"result_topic":"orders"}}`); got.StatusCode != http.StatusForbidden {
		t.Errorf("with another result topic, got %d %s", got.StatusCode, got.body)
	}
	a.ok(t, nil, "PUT", videosQueue, `{"backfill":{"jobs":1,"checksum":"c"}}`)
	if got := a.do(t, "PUT", "/v1/topics/other/job-queue", `{"backfill":{"jobs":1,"checksum":"c","retry_of":"videos"}}`); got.StatusCode != http.StatusForbidden {
		t.Errorf("with the results of another backfill, got %d %s", got.StatusCode, got.body)
	}
	blocked := func() string {
		var sub wire.Subscription
		a.ok(t, &sub, "GET", videosTopic+"/subscriptions/workers", "")
		return sub.Status.ResultBlocked
	}
	before := blocked()
	a.ok(t, nil, "POST", videosTopic+".results/rename", `{"to":"secret"}`)
	if after := blocked(); before != "" || after != "suspended" {
		t.Errorf("the results are blocked by %q, and after a rename by %q; want only a suspension after it", before, after)
	}
}

func TestCappedCountOfDelayedJobsSaysSo(t *testing.T) {
	a := newAPI(t)
	a.skipSchemas = true
	a.ok(t, nil, "PUT", videosQueue, `{}`)
	for i, jobs := range []int{9_999, 2} {
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[`+strings.Repeat(`,{"delay":3600}`, jobs)[1:]+`]}`)
		if got := get[wire.JobQueueStatus](t, a, videosQueue); got.Waiting != uint64(9_999+i) || got.WaitingMore != (i == 1) {
			t.Errorf("got %d waiting jobs, and more: %t", got.Waiting, got.WaitingMore)
		}
	}
	a.skipSchemas = false
	rows := get[wire.Overview](t, a, "/v1/overview").Rows
	if !slices.ContainsFunc(rows, func(r wire.OverviewRow) bool { return r.TopicDelayed == 10_000 && r.TopicDelayedMore }) {
		t.Errorf("got the rows %+v", rows)
	}
}
