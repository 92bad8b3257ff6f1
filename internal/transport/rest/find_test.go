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

func TestMessageStatus(t *testing.T) {
	a := newAPI(t)
	a.failFirst(t)
	message := "/messages/" + a.messageID(0)
	want := wire.MessageStatus{ID: a.messageID(0), State: wire.PendingWaiting, Attempts: 1, Reason: "declined", NextAttemptAt: wire.Time(now + 3_600_000)}
	wantEqual(t, "status", get[wire.MessageStatus](t, a, billing+message), want)

	var seen wire.MessageStatus
	monitor := a.withDeps(rest.Deps{Tokens: []rest.Token{{Name: "m", Secret: "s3cret", Rights: []rest.Right{httpapi.RightMonitor}}}})
	monitor.ok(t, &seen, "GET", billing+message, "", "Authorization", "Bearer s3cret")
	want.Reason = ""
	wantEqual(t, "a monitor's status", seen, want)

	for to, state := range map[string]string{"latest": wire.MessageFinished, "earliest": wire.PendingReady} {
		a.ok(t, nil, "POST", billing+"/seek", `{"to":"`+to+`"}`)
		wantEqual(t, "after a seek to the "+to, get[wire.MessageStatus](t, a, billing+message).State, state)
	}
	refunds := orders + "/subscriptions/refunds"
	a.ok(t, nil, "PUT", refunds, `{"filter":{"headers":{"kind":["refund"]}}}`)
	wantEqual(t, "with a filter", get[wire.MessageStatus](t, a, refunds+message).State, wire.MessageFiltered)
}

func TestNewestFirstContinuesAfterFullResponsesAndSplits(t *testing.T) {
	for _, query := range []string{"newest_first=true&limit=1", "text=.&key=k&body_bytes=12000"} {
		a := newAPI(t, func(d *rest.Deps) { d.MaxResponseBytes = 50 << 10 })
		for i := 0; i < 8; i += 2 {
			a.produce(t, fmt.Sprintf(`{"key":"k","body":"%[1]d%[3]s"},{"key":"k","body":"%[2]d%[3]s"}`, i, i+1, strings.Repeat(".", 12<<10)))
			a.ok(t, nil, "POST", a.segmentPath()+"/split", "{}")
		}
		var got []byte
		for cursor, more := "", true; more; more = cursor != "" {
			page := get[wire.MessageList](t, a, orders+"/messages?"+query+"&cursor="+cursor)
			for _, m := range page.Messages {
				got = append(got, (*m.Body)[0])
			}
			cursor = page.NextCursor
			a.ok(t, nil, "POST", a.segmentPath()+"/split", "{}")
		}
		wantEqual(t, query, string(got), "76543210")
	}
}

func TestNewestFirstRejectsBadParameters(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{},{}`)
	forward := get[wire.MessageList](t, a, orders+"/messages?limit=1").NextCursor
	for query, field := range map[string]string{
		"text=": "text", "text=%ff": "text", "text=a&newest_first=false": "newest_first",
		"text=a&include_delayed=true": "include_delayed", "text=a&cursor=" + forward: "cursor",
	} {
		wantError(t, query, new(a.do(t, "GET", orders+"/messages?"+query, "").apiError()), queue.CodeInvalidArgument, field)
	}
}
