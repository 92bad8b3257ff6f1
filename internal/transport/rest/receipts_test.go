package rest_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// nameChange is a way in which the name "orders" stops leading to a topic, which ends up with the name "blue".
type nameChange struct {
	// ownName says that "orders" is at first the topic's own name, and not a link.
	ownName bool
	change  func(*testing.T, *api)
}

func nameChanges() map[string]nameChange {
	rename := func(t *testing.T, a *api) { a.Must(a.Topics.Rename(t.Context(), "orders", "blue", false)) }
	switchTo := func(t *testing.T, a *api, name string) { a.Must(a.Topics.Link(t.Context(), "orders", name)) }
	return map[string]nameChange{
		"rename":             {true, rename},
		"rename with a link": {true, func(t *testing.T, a *api) { a.Must(a.Topics.Rename(t.Context(), "orders", "blue", true)) }},
		"two renames": {true, func(t *testing.T, a *api) {
			a.Must(a.Topics.Rename(t.Context(), "orders", "between", false))
			a.Must(a.Topics.Rename(t.Context(), "between", "blue", false))
		}},
		"name reused": {true, func(t *testing.T, a *api) {
			rename(t, a)
			a.CreateTopic("orders", topics.Config{})
			a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
		}},
		"link deleted": {false, func(t *testing.T, a *api) { a.Must(a.Topics.Unlink(t.Context(), "orders")) }},
		"link switched twice": {false, func(t *testing.T, a *api) {
			for _, name := range []string{"green", "red"} {
				a.CreateTopic(name, topics.Config{})
				a.Subscribe(name, "billing", topics.SubscriptionConfig{})
				switchTo(t, a, name)
			}
		}},
		"link switched to a topic without the subscription": {false, func(t *testing.T, a *api) {
			a.CreateTopic("green", topics.Config{})
			switchTo(t, a, "green")
		}},
		"link switched to a fork that has finished the jobs": {false, func(t *testing.T, a *api) {
			a.Must(a.Topics.Fork(t.Context(), "blue", "green", topics.Start{Kind: topics.StartLatest}))
			a.Subscribe("green", "billing", topics.SubscriptionConfig{ResultTopic: "results"})
			a.Ack("green", "billing", testsys.Receipts(a.Claim("green", "billing", 100))...)
			switchTo(t, a, "green")
		}},
	}
}

func TestReceiptsSettleAtTheTopicThatIssuedThem(t *testing.T) {
	for name, c := range nameChanges() {
		t.Run(name, func(t *testing.T) {
			a := newAPIOn(teststore.New(t, teststore.Options{}))
			own := map[bool]string{true: "orders", false: "blue"}[c.ownName]
			for _, topic := range []string{own, "results", "dead"} {
				a.CreateTopic(topic, topics.Config{})
				a.Subscribe(topic, "reader", topics.SubscriptionConfig{})
			}
			a.Subscribe(own, "billing", topics.SubscriptionConfig{ResultTopic: "results", DeadLetterTopic: "dead", MaxDeliveries: 5})
			if !c.ownName {
				a.Must(a.Topics.Link(t.Context(), "orders", own))
			}
			a.produce(t, `{"body":"0"},{"body":"1"},{"body":"2"},{"body":"3"},{"body":"4"}`)
			jobs := a.claim(t, `{"max_messages":100,"visibility_timeout":600}`)
			c.change(t, a)

			succeeds := func(action, format string, args ...any) wire.ReceiptsAnswer {
				t.Helper()
				out := a.settleAt(t, action, format, args...)
				for _, r := range out.Results {
					if !r.OK {
						t.Fatalf("%s %s: %+v", action, format, r.Error)
					}
				}
				return out
			}
			succeeds("extend", `{"receipts":[%q],"visibility_timeout":900}`, jobs[0].Receipt)
			succeeds("extend", `{"receipts":[%q],"references":true}`, jobs[0].Receipt)
			wantEqual(t, "body", *succeeds("extend", `{"receipts":[%q],"message":true}`, jobs[0].Receipt).Results[0].Message.Body, "0")
			started := succeeds("extend", `{"receipts":[%q],"start":"token","visibility_timeout":900}`, jobs[0].Receipt).Results[0].Receipt
			upload := succeeds("extend", `{"receipts":[%q],"upload":{"objects":[{"size":5}]}}`, jobs[1].Receipt).Upload.Uploads[0]
			a.putUpload(t, upload, "large")
			for range 2 {
				succeeds("ack", `{"receipts":[%[1]q,%[2]q,%[3]q],"results":[{"receipt":%[1]q,"body":"small"},{"receipt":%[2]q,"object":%[4]q}]}`,
					started, jobs[1].Receipt, jobs[2].Receipt, upload.Object)
				succeeds("ack", `{"receipts":[%q]}`, jobs[3].Receipt)
			}
			succeeds("release", `{"receipts":[%q],"dead_letter":true}`, jobs[4].Receipt)
			lost := a.settleAt(t, "extend", `{"receipts":[%q],"visibility_timeout":900}`, jobs[4].Receipt).Results[0]
			wantError(t, "a settled job", lost.Error, queue.CodeClaimLost, "")

			results := a.newResults(t)
			if len(results) != 2 || *results[0].Body != "small" || *results[1].Body != "large" || results[0].Headers[queue.HeaderResultSourceTopic] != "blue" {
				t.Errorf("results: %+v", results)
			}
			wantEqual(t, "dead letters", len(a.Claim("dead", "reader", 10).Deliveries), 1)
			a.Advance(time.Hour)
			wantEqual(t, "redeliveries", len(a.Claim("blue", "billing", 10).Deliveries), 0)
		})
	}
}

func (a *api) putUpload(t *testing.T, u wire.Upload, body string) {
	t.Helper()
	r, w := httptest.NewRequest(u.Method, u.URL, strings.NewReader(body)), httptest.NewRecorder()
	for name, value := range u.Headers {
		r.Header.Set(name, value)
	}
	a.handler.ServeHTTP(w, r)
	wantEqual(t, "status of the upload", w.Code, http.StatusCreated)
}

func TestOneRequestSettlesAtSeveralTopics(t *testing.T) {
	a := newAPI(t)
	a.Must(a.Topics.Rename(t.Context(), "orders", "blue", true))
	a.produce(t, `{},{}`)
	old := a.claim(t, `{"max_messages":2}`)
	a.CreateTopic("green", topics.Config{})
	a.Subscribe("green", "billing", topics.SubscriptionConfig{})
	a.Must(a.Topics.Link(t.Context(), "orders", "green"))
	a.produce(t, `{}`)

	var list wire.MessageList
	a.ok(t, &list, "POST", claims, fmt.Sprintf(`{"ack":[%q]}`, old[0].Receipt))
	wantEqual(t, "the piggybacked ack", list.Acked[0].OK, true)
	foreign := queue.Receipt{Segment: a.IDs.Segment(), Claim: a.IDs.Claim(), Hi: 1}
	got := a.settleAt(t, "ack", `{"receipts":[%q,%q,%q]}`, list.Messages[0].Receipt, foreign, old[1].Receipt).Results
	wantEqual(t, "successes", []bool{got[0].OK, got[1].OK, got[2].OK}, []bool{true, false, true})
	a.Advance(time.Hour)
	wantEqual(t, "redeliveries", len(a.Claim("blue", "billing", 10).Deliveries)+len(a.Claim("green", "billing", 10).Deliveries), 0)
}

func TestFormerNameOnlySettlesAndIsForgotten(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{},{}`)
	job := a.claim(t, `{"max_messages":1}`)[0]
	a.Must(a.Topics.Rename(t.Context(), "orders", "blue", false))
	wantEqual(t, "a claim", a.do(t, "POST", claims, `{}`).apiError().Code, queue.CodeTopicNotFound)
	a.Advance(record.FormerTopicTTL)
	wantEqual(t, "a late ack", a.do(t, "POST", billing+"/ack", fmt.Sprintf(`{"receipts":[%q]}`, job.Receipt)).apiError().Code, queue.CodeTopicNotFound)
}

func TestPlainAckReadsNoFormerTopics(t *testing.T) {
	a := newAPI(t)
	a.Must(a.Topics.Rename(t.Context(), "orders", "blue", true))
	a.produce(t, `{},{}`)
	jobs := a.claim(t, `{"max_messages":2}`)
	a.settleAt(t, "ack", `{"receipts":[%q]}`, jobs[0].Receipt)
	a.WantOps("an ack", "settle 1", func() { a.settleAt(t, "ack", `{"receipts":[%q]}`, jobs[1].Receipt) })
}

func TestReceiptGrantsNothing(t *testing.T) {
	a := withRight(t, rest.RightConsume, "shop.")
	claimAt := func(topic string) queue.Receipt {
		a.CreateTopic(topic, topics.Config{})
		a.Subscribe(topic, "work", topics.SubscriptionConfig{})
		a.Send(topic, produce.Message{Body: []byte("salary")})
		return testsys.Receipts(a.Claim(topic, "work", 1))[0]
	}
	// succeeds reports whether any request of the token, or without one, can use a receipt under a name.
	succeeds := func(secret, topic string, receipt queue.Receipt) (ok bool) {
		for _, r := range [][2]string{{"extend", `,"message":true`}, {"extend", `,"visibility_timeout":60`}, {"ack", ""}} {
			path := "/v1/topics/" + topic + "/subscriptions/work/" + r[0]
			got := a.do(t, "POST", path, fmt.Sprintf(`{"receipts":[%q]%s}`, receipt, r[1]), "Authorization", "Bearer "+secret)
			ok = ok || strings.Contains(string(got.body), `"ok":true`)
			if strings.Contains(string(got.body), "vault") {
				t.Errorf("%s shows a name outside the prefixes: %s", path, got.body)
			}
		}
		return ok
	}
	theirs, ours, linked, suspended := claimAt("hr.pay"), claimAt("shop.jobs"), claimAt("shop.linked"), claimAt("shop.target")
	a.Must(a.Topics.Link(catalog.WithScope(t.Context(), "shop."), "shop.alias", "shop.target"))
	a.Must(a.Topics.Link(t.Context(), "shop.staff", "hr.pay"))
	a.Must(a.Topics.Unlink(t.Context(), "shop.staff"))
	a.Must(a.Topics.Rename(t.Context(), "hr.pay", "hr.old", false))
	a.Must(a.Topics.Rename(t.Context(), "shop.jobs", "vault.jobs", false))
	a.Must(a.Topics.Rename(t.Context(), "shop.linked", "vault.linked", true))
	a.Must(a.Topics.Rename(t.Context(), "shop.target", "vault.target", false))

	for _, topic := range []string{"hr.pay", "hr.old", "shop.jobs", "shop.linked", "shop.never", "shop.staff"} {
		wantEqual(t, "another team's receipt at "+topic, succeeds("s3cret", topic, theirs), false)
	}
	wantEqual(t, "no token", succeeds("", "shop.jobs", ours), false)
	wantEqual(t, "its own job", succeeds("s3cret", "shop.jobs", ours), true)
	wantEqual(t, "its own job behind a link", succeeds("s3cret", "shop.linked", linked), true)
	wantEqual(t, "its own job behind a suspended link", succeeds("s3cret", "shop.alias", suspended), true)
}

func TestReadMessageByReceipt(t *testing.T) {
	a, _ := newResultAPI(t, `{}`)
	large := strings.Repeat("x", 4*queue.InlinePayloadBytes)
	a.produce(t, `{"body":"small","key":"k","headers":{"a":"b"}}`)
	a.produce(t, fmt.Sprintf(`{"body":"neighbor"},{"body":%q}`, large))
	var signed wire.UploadsAnswer
	a.ok(t, &signed, "POST", orders+"/uploads", `{"objects":[{"size":8}]}`)
	a.putUpload(t, signed.Uploads[0], "uploaded")
	a.ok(t, nil, "POST", orders+"/references", fmt.Sprintf(`{"references":[{"object":%q,"format":"payload"}]}`, signed.Uploads[0].Object))
	jobs := a.claim(t, `{"max_messages":100}`)
	read := func(job wire.Message, more string) wire.ReceiptResult {
		return a.settleAt(t, "extend", `{"receipts":[%q],"message":true%s}`, job.Receipt, more).Results[0]
	}
	for _, job := range jobs[:3] {
		wantEqual(t, "message", *read(job, "").Message, job)
	}
	if m := read(jobs[3], "").Message; m.ID != jobs[3].ID || m.Reference == nil || string(a.do(t, "GET", m.Reference.URL, "").body) != "uploaded" {
		t.Errorf("the upload: %+v", m)
	}

	wantEqual(t, "extended", read(jobs[0], `,"visibility_timeout":7200`).Message.ClaimExpiresAt, wire.Time(a.Millis().Add(2*time.Hour)))
	a.Advance(time.Hour)
	wantEqual(t, "the extended claim", read(jobs[0], "").OK, true)
	wantError(t, "an expired claim", read(jobs[1], "").Error, queue.CodeClaimLost, "")
	neighbor, _ := queue.ParseReceipt(jobs[0].Receipt)
	neighbor.Claim = a.IDs.Claim()
	wantError(t, "another claim", read(wire.Message{Receipt: neighbor.String()}, "").Error, queue.CodeClaimLost, "")
	for field, body := range map[string]string{"message": `{"receipts":[%q],"message":true,"references":true}`, "receipts": `{"receipts":[%[1]q,%[1]q],"message":true}`} {
		got := a.do(t, "POST", billing+"/extend", fmt.Sprintf(body, jobs[0].Receipt)).apiError()
		wantError(t, body, &got, queue.CodeInvalidArgument, field)
	}
}
