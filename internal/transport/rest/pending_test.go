package rest_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// failFirst sends two messages with the key "card", claims both, and releases the first for an hour.
func (a *api) failFirst(t *testing.T) {
	t.Helper()
	a.produce(t, `{"key":"card"},{"key":"card"}`)
	receipt := a.claim(t, `{"max_messages":2}`)[0].Receipt
	a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+receipt+`"],"delay":3600,"reason":"declined"}`)
}

func (a *api) changePending(t *testing.T, subscription, body string) (out wire.PendingResult) {
	t.Helper()
	a.ok(t, &out, "POST", subscription+"/pending", body)
	return out
}

func TestListPendingPagesAndRedacts(t *testing.T) {
	a := newAPI(t)
	a.failFirst(t)
	waiting := wire.PendingMessage{
		ID: a.messageID(0), Key: "card", State: wire.PendingWaiting, Attempts: 1, Reason: "declined",
		VisibleAt: wire.Time(now), NextAttemptAt: wire.Time(now + 3_600_000),
	}
	inFlight := wire.PendingMessage{
		ID: a.messageID(1), Key: "card", State: wire.PendingInFlight, Attempts: 1,
		VisibleAt: wire.Time(now), ClaimExpiresAt: wire.Time(now + 30_000), Consumer: "192.0.2.1",
	}
	first := get[wire.PendingList](t, a, billing+"/pending?limit=1")
	wantEqual(t, "first page", first.Messages, []wire.PendingMessage{waiting})
	last := wire.PendingList{Messages: []wire.PendingMessage{inFlight}}
	wantEqual(t, "last page", get[wire.PendingList](t, a, billing+"/pending?limit=1&cursor="+first.NextCursor), last)
	wantEqual(t, "in flight", get[wire.PendingList](t, a, billing+"/pending?state=in_flight"), last)

	var seen wire.PendingList
	monitor := a.withDeps(rest.Deps{Tokens: []rest.Token{{Name: "m", Secret: "s3cret", Rights: []rest.Right{httpapi.RightMonitor}}}})
	monitor.ok(t, &seen, "GET", billing+"/pending?state=waiting", "", "Authorization", "Bearer s3cret")
	waiting.Key, waiting.Reason = "", ""
	wantEqual(t, "a monitor's page", seen.Messages, []wire.PendingMessage{waiting})
}

func TestChangePendingIsAudited(t *testing.T) {
	var log bytes.Buffer
	a := newAPI(t, func(d *rest.Deps) { d.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	a.failFirst(t)
	log.Reset()
	wantEqual(t, "dry run", a.changePending(t, billing, `{"action":"skip","all":true,"dry_run":true}`), wire.PendingResult{Changed: 2})
	if strings.Contains(log.String(), "pending messages changed") {
		t.Errorf("a dry run was audited: %s", &log)
	}
	got := a.changePending(t, billing, `{"action":"skip","state":"waiting","reason":"private","ids":["`+a.messageID(0)+`","`+a.messageID(1)+`"]}`)
	wantEqual(t, "skip", got, wire.PendingResult{
		Changed: 1, Unchanged: []wire.UnchangedMessage{{ID: a.messageID(1), Reason: "the message is not waiting for a retry"}},
	})
	const line = `msg="pending messages changed" topic=orders subscription=billing action=skip messages=1 ids=`
	if text := log.String(); !strings.Contains(text, line) || strings.Contains(text, "private") {
		t.Errorf("the log must have %q, and no reason:\n%s", line, text)
	}

	for body, field := range map[string]string{
		`{"action":"skip","ids":["x"]}`:               "ids",
		`{"action":"skip","all":true,"cursor":"x"}`:   "cursor",
		`{"action":"skip","all":true,"state":"done"}`: "state",
		`{"action":"dead_letter","all":true}`:         "action",
	} {
		failure := a.do(t, "POST", billing+"/pending", body).apiError()
		wantError(t, body, &failure, queue.CodeInvalidArgument, field)
	}
}

// The fork's subscription is that of an SQS FIFO queue. It is reached through a link, and its messages are inherited.
func TestChangePendingOnAForkedFIFOQueue(t *testing.T) {
	const fork, sqs = "/v1/topics/copy", "/v1/topics/live/subscriptions/sqs"
	a := newAPI(t)
	for range 4 {
		a.Send("orders", produce.Message{Key: []byte("group")})
	}
	a.ok(t, nil, "POST", orders+"/fork", `{"to":"copy","at":3}`)
	a.ok(t, nil, "PUT", "/v1/topics/dead", "")
	a.ok(t, nil, "PUT", "/v1/links/live", `{"target":"copy"}`)
	a.ok(t, nil, "PUT", fork+"/subscriptions/sqs", `{"ordering":"key","fair":true,"dead_letter_topic":"dead","max_deliveries":5}`)
	wantNext := func(want queue.Offset) {
		t.Helper()
		got, err := a.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "live", Subscription: "sqs", MaxMessages: 1, FIFO: true})
		if err != nil || len(got.Deliveries) != 1 || got.Deliveries[0].Offset != want {
			t.Fatalf("claimed %+v with error %v, want offset %d", got.Deliveries, err, want)
		}
	}

	got := a.changePending(t, sqs, `{"action":"skip","ids":["`+a.messageID(0)+`","`+a.messageID(3)+`"]}`)
	wantEqual(t, "skip", got, wire.PendingResult{
		Changed: 1, Unchanged: []wire.UnchangedMessage{{ID: a.messageID(3), Reason: "the topic has no such message"}},
	})
	wantNext(1)
	wantEqual(t, "release", a.changePending(t, sqs, `{"action":"release","all":true}`).Changed, 1)
	wantNext(1)
	wantEqual(t, "key", get[wire.PendingList](t, a, sqs+"/pending").Messages[0].Key, "group")
	wantEqual(t, "dead letter", a.changePending(t, sqs, `{"action":"dead_letter","all":true}`).Changed, 1)
	wantNext(2)
	dead := get[wire.MessageList](t, a, "/v1/topics/dead/messages").Messages
	if len(dead) != 1 || dead[0].Headers[queue.HeaderDeadSourceTopic] != "copy" || dead[0].Headers[queue.HeaderDeadSourceID] != a.messageID(1) {
		t.Errorf("dead letters are %+v, want message 1 of the fork", dead)
	}
	a.wantUndelivered(t, 0, 1, 2, 3) // the parent's subscription is not affected
}
