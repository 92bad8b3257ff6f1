package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// failNext dead-letters the next message of a subscription.
func (a *api) failNext(t *testing.T, subscription, reason string) {
	t.Helper()
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", subscription+"/claims", `{"max_messages":1}`)
	a.ok(t, nil, "POST", subscription+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true,"reason":%q}`, claimed.Messages[0].Receipt, reason))
}

// overviewRows returns the rows by "topic/subscription", once the cache may read them again.
func (a *api) overviewRows(t *testing.T, query string, headers ...string) map[string]wire.OverviewRow {
	t.Helper()
	time.Sleep(20 * time.Second)
	var page wire.Overview
	a.ok(t, &page, "GET", "/v1/overview"+query, "", headers...)
	rows := make(map[string]wire.OverviewRow)
	for _, row := range page.Rows {
		rows[row.Topic+"/"+row.Subscription] = row
	}
	return rows
}

func problemWith(problems []wire.Problem, code string) (p wire.Problem) {
	if i := slices.IndexFunc(problems, func(p wire.Problem) bool { return p.Code == code }); i >= 0 {
		p = problems[i]
	}
	return p
}

func TestInterruptedBackfillIsNotHealthy(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", videosQueue, `{"backfill":{"jobs":3,"checksum":"c"}}`)
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{}]}`)
		a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", a.claimVideo(t))
		rows := a.overviewRows(t, "?search=videos")
		wantEqual(t, "rows", len(rows), 1)
		wantEqual(t, "summary", rows["videos/workers"].JobQueue, &wire.JobQueueSummary{State: wire.JobQueueSending, Backfill: true, Jobs: 3, NotSent: 2})
		wantEqual(t, "problems of a sender that may be running", len(rows["videos/workers"].Problems), 0)

		time.Sleep(time.Minute)
		p := problemWith(a.overviewRows(t, "")["videos/workers"].Problems, wire.ProblemBackfillInterrupted)
		wantEqual(t, "problem", fmt.Sprint(p.Severity, p.Messages), "warning2")
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{},{}]}`)
		wantEqual(t, "problems after the sender has resumed", len(get[wire.JobQueueStatus](t, a, videosQueue).Problems), 0)

		wantEqual(t, "rows of a companion", len(a.overviewRows(t, "?topic=videos.dead")), 1)
		wantEqual(t, "part", get[wire.Topic](t, a, videosTopic+".dead").JobQueue, &wire.JobQueuePart{Name: "videos", Part: "dead", Backfill: true})
	})
}

func TestCancelledJobsDoNotCountAsWork(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", videosQueue, `{"subscription":{"fair":false}}`)
		var sent wire.ProduceAnswer
		a.ok(t, &sent, "POST", videosTopic+"/messages", `{"messages":[{}`+strings.Repeat(",{}", 39)+`]}`)
		var status wire.JobQueueStatus
		for i := range 10 {
			a.ok(t, nil, "POST", videosTopic+"/jobs/"+sent.Results[2*i].ID+"/cancel", "")
			running := a.claimVideo(t)
			status = get[wire.JobQueueStatus](t, a, videosQueue)
			time.Sleep(20 * time.Second)
			a.ok(t, nil, "POST", videosTopic+"/subscriptions/workers/ack", running)
		}
		if status.Cancelled != 10 || status.TimeLeft < 380 || status.TimeLeft > 440 {
			t.Errorf("got %+v, want about 420 seconds for 21 jobs", status)
		}
	})
}

func TestRetryTakesOverTheFailuresOfABackfill(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a, retry := newSystem(t), videosTopic+".retry"
		a.ok(t, nil, "PUT", videosQueue, `{"backfill":{"jobs":2,"checksum":"c"}}`)
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{},{}]}`)
		a.failNext(t, videosTopic+"/subscriptions/workers", "first")
		advice := problemWith(get[wire.JobQueueStatus](t, a, videosQueue).Problems, wire.ProblemDeadLetters).Action
		if !strings.Contains(advice, `When the backfill has ended, run them as a new backfill with "spillway backfill retry videos --exec COMMAND --result"`) {
			t.Errorf("got the advice %q", advice)
		}
		a.ok(t, nil, "POST", videosTopic+"/seal", `{}`)
		a.failNext(t, videosTopic+"/subscriptions/workers", "first")
		want := func(when string, failures wire.JobFailures, retries []wire.BackfillRetry, shown uint64) {
			t.Helper()
			status := get[wire.JobQueueStatus](t, a, videosQueue)
			wantEqual(t, when+": failures", status.Failures, &failures)
			wantEqual(t, when+": retries", status.Retries, retries)
			wantEqual(t, when+": reported", problemWith(status.Problems, wire.ProblemDeadLetters).Messages, shown)
			wantEqual(t, when+": in the overview", a.overviewRows(t, "")["videos/workers"].DeadLetters, &shown)
		}
		own := wire.JobFailures{Jobs: 2, Topic: "videos.dead", SourceTopic: "videos"}
		want("at the end", own, nil, 2)

		a.ok(t, nil, "PATCH", videosTopic, `{"attributes":{"backfill-retried-as":"videos.retry"}}`)
		want("before the retry exists", own, nil, 2)
		a.ok(t, nil, "PUT", retry+"/job-queue", `{"backfill":{"jobs":2,"checksum":"d","retry_of":"videos"}}`)
		a.ok(t, nil, "POST", retry+"/messages", `{"messages":[{},{}]}`)
		want("while it is sent", own, []wire.BackfillRetry{{Name: "videos.retry", State: wire.JobQueueSending, Jobs: 2}}, 2)
		a.ok(t, nil, "POST", retry+"/seal", `{}`)
		a.failNext(t, retry+"/subscriptions/workers", "second")
		running := wire.BackfillRetry{Name: "videos.retry", State: wire.JobQueueRunning, Jobs: 2, DeadLettered: 1}
		want("while it runs", wire.JobFailures{Jobs: 1, Topic: "videos.retry.dead", SourceTopic: "videos.retry"}, []wire.BackfillRetry{running}, 0)

		a.ok(t, nil, "PATCH", retry, `{"attributes":{"backfill-canceled":"true"}}`)
		running.State = wire.JobQueueCancelling
		want("after it is cancelled", own, []wire.BackfillRetry{running}, 2)
	})
}

func TestJobQueueShowsNoPartOutsideTheTokensNames(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) {
		for _, name := range []string{"videos", "videos.dead"} {
			d.Tokens = append(d.Tokens, rest.Token{Name: name, Secret: name, Grants: []rest.Grant{{Rights: []rest.Right{rest.RightRead}, Names: []string{name}}}})
		}
	})
	open := a.withDeps(rest.Deps{})
	open.ok(t, nil, "PUT", videosQueue, `{"backfill":{"jobs":1,"checksum":"c"}}`)
	open.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{}]}`)
	open.ok(t, nil, "POST", videosTopic+"/seal", `{}`)
	open.failNext(t, videosTopic+"/subscriptions/workers", "failed")
	open.wantJobQueue(t, wire.JobQueueFinished, 1, 0, 0, 0, wire.Totals{DeadLettered: 1})
	open.ok(t, nil, "PATCH", videosTopic, `{"attributes":{"backfill-retried-as":"second"}}`)
	open.ok(t, nil, "PUT", "/v1/topics/second/job-queue", `{"backfill":{"jobs":1,"checksum":"d","retry_of":"videos"}}`)
	wantEqual(t, "retries for an admin", len(get[wire.JobQueueStatus](t, open, videosQueue).Retries), 1)

	var status wire.JobQueueStatus
	a.ok(t, &status, "GET", videosQueue, "", "Authorization", "Bearer videos")
	var dead wire.Topic
	a.ok(t, &dead, "GET", videosTopic+".dead", "", "Authorization", "Bearer videos.dead")
	if status.Retries != nil || status.Failures != nil || dead.JobQueue != nil {
		t.Errorf("got %+v and %+v, want no other topic", status, dead.JobQueue)
	}
}

func TestRunningJobsHaveTheirAgeAndProgress(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t, func(d *rest.Deps) {
			d.Tokens = []rest.Token{{Name: "monitor", Secret: "monitor", Rights: []rest.Right{rest.RightMonitor}}}
		})
		open, workers := a.withDeps(rest.Deps{}), videosTopic+"/subscriptions/workers"
		open.ok(t, nil, "PUT", videosQueue, `{"subscription":{"fair":false}}`)
		open.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{"key":"a"},{"key":"a"}]}`)
		var first wire.ReceiptsRequest
		if err := json.Unmarshal([]byte(open.claimVideo(t)), &first); err != nil {
			t.Fatal(err)
		}
		open.ok(t, nil, "POST", workers+"/extend", fmt.Sprintf(`{"receipts":[%q],"progress":[{"receipt":%[1]q,"value":{"done":7}}]}`, first.Receipts[0]))
		time.Sleep(9 * time.Second)
		open.claimVideo(t)
		time.Sleep(time.Second)
		var got []string
		for _, m := range get[wire.PendingList](t, open, workers+"/pending?state=in_flight").Messages {
			got = append(got, fmt.Sprintf("%s %.0f %s", m.Key, m.InFlightFor, string(m.Progress)))
		}
		wantEqual(t, "jobs", got, []string{`a 10 {"done":7}`, "a 1 "})
		if body := a.ok(t, nil, "GET", workers+"/pending", "", "Authorization", "Bearer monitor").body; strings.Contains(string(body), "progress") {
			t.Errorf("a monitor got %s", body)
		}
	})
}

func TestSubscriptionsThatShareADeadLetterTopicCountOnlyTheirOwn(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/failed", `{}`)
		a.ok(t, nil, "PUT", videosTopic, `{}`)
		for _, name := range []string{"healthy", "other", "sick"} {
			a.ok(t, nil, "PUT", videosTopic+"/subscriptions/"+name, `{"dead_letter_topic":"failed","max_deliveries":3}`)
		}
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{},{},{},{},{}]}`)
		a.failNext(t, videosTopic+"/subscriptions/other", "timeout")
		for _, reason := range []string{"timeout", "invalid", "timeout", "timeout", "invalid"} {
			a.failNext(t, videosTopic+"/subscriptions/sick", reason)
		}
		wantShares := func(want string) {
			t.Helper()
			rows, got := a.overviewRows(t, ""), ""
			for _, name := range []string{"healthy", "other", "sick"} {
				got += fmt.Sprint(" ", *rows["videos/"+name].DeadLetters, rows["videos/"+name].DeadLettersIsUpperBound)
			}
			wantEqual(t, "shares", got, want)
		}
		wantShares(" 0 false 1 false 5 false")

		a.ok(t, nil, "POST", "/v1/topics/failed/redrive", `{"discard":true,"filter":{"reason":"timeout"}}`)
		a.Must(a.Redrive.Run(t.Context()))
		wantShares(" 0 false 0 false 2 false")
		p := problemWith(get[wire.Subscription](t, a, videosTopic+"/subscriptions/sick").Status.Problems, wire.ProblemDeadLetters)
		wantEqual(t, "problem", fmt.Sprint(p.Messages, " ", p.Detail, ": ", p.Command),
			"2 invalid: spillway dead-letters failed --source-topic videos --source-subscription sick --by-pattern")
	})
}

func TestShareOfAFloodOfDeadLettersIsAnUpperBoundOnlyIfTheirTopicIsShared(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const flood = 9000
		a, sick := newSystem(t), videosTopic+"/subscriptions/sick"
		a.skipSchemas = true
		a.ok(t, nil, "PUT", "/v1/topics/failed", `{}`)
		a.ok(t, nil, "PUT", videosTopic, `{}`)
		a.ok(t, nil, "PUT", sick, `{"dead_letter_topic":"failed","max_deliveries":3}`)
		for range flood / 1000 {
			a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{}`+strings.Repeat(",{}", 999)+`]}`)
			a.ok(t, nil, "POST", sick+"/claims", `{"max_messages":1000}`)
			a.ok(t, nil, "POST", sick+"/pending", `{"action":"dead_letter","all":true}`)
		}
		row := a.overviewRows(t, "")["videos/sick"]
		wantEqual(t, "alone", fmt.Sprint(*row.DeadLetters, row.DeadLettersIsUpperBound), fmt.Sprint(flood, false))
		a.ok(t, nil, "PUT", videosTopic+"/subscriptions/healthy", `{"dead_letter_topic":"failed","max_deliveries":3}`)
		if row := a.overviewRows(t, "")["videos/healthy"]; !row.DeadLettersIsUpperBound || *row.DeadLetters > flood-2000 {
			t.Errorf("got %d in %+v, want an upper bound without the newest 2,000", *row.DeadLetters, row)
		}
	})
}

func TestPrefixTokenFindsItsSubscriptionsOnLinkedTopics(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t, func(d *rest.Deps) {
			for _, name := range []string{"shop", "shop.s"} {
				d.Tokens = append(d.Tokens, rest.Token{Name: name, Secret: name, Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{name}})
			}
		})
		open := a.withDeps(rest.Deps{})
		open.ok(t, nil, "PUT", "/v1/topics/hr.staff", `{}`)
		open.ok(t, nil, "PUT", "/v1/links/shop.staff", `{"target":"hr.staff"}`)
		open.ok(t, nil, "PUT", "/v1/topics/hr.staff/subscriptions/hr.payroll", `{}`)
		open.ok(t, nil, "PUT", "/v1/topics/hr.staff/subscriptions/shop.badges", `{}`)
		open.ok(t, nil, "POST", "/v1/topics/hr.staff/messages", `{"messages":[{}]}`)
		time.Sleep(time.Minute)
		for _, query := range []string{"", "?topic=shop.staff", "?search=badges"} {
			rows := a.overviewRows(t, query, "Authorization", "Bearer shop")
			if row := rows["shop.staff/shop.badges"]; len(rows) != 1 || !row.Link || row.Ready != 1 || len(row.Problems) == 0 || strings.Contains(fmt.Sprint(row), "hr.") {
				t.Errorf("%q: got %+v, want only the token's subscription, without the target's name", query, rows)
			}
		}
		wantEqual(t, "rows of a token that does not cover the subscription", len(a.overviewRows(t, "", "Authorization", "Bearer shop.s")), 0)
		wantEqual(t, "rows of the link for an admin", len(open.overviewRows(t, "?search=shop.staff")), 0)
		open.ok(t, nil, "DELETE", "/v1/links/shop.staff", "")
		wantEqual(t, "rows after the link is deleted", len(a.overviewRows(t, "", "Authorization", "Bearer shop")), 0)
	})
}

func TestBusiestSegmentComesFirstAtAnyRate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", videosTopic, `{"scaling":{"min_segments":12}}`)
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{"key":"b"}]}`)
		time.Sleep(time.Hour)
		got := get[wire.SegmentList](t, a, videosTopic+"/segments?sort=load&limit=2")
		if len(got.Segments) != 2 || got.NextCursor != "" || got.Segments[0].NextOffset != 1 || got.Segments[0].Range.Lo == 0 {
			t.Errorf("got %+v, want the segment with the message first", got)
		}
		for _, query := range []string{"sort=name", "sort=load&state=sealed"} {
			wantEqual(t, query, a.do(t, "GET", videosTopic+"/segments?"+query, "").StatusCode, http.StatusBadRequest)
		}
	})
}
