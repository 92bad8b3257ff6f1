package rest_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestMessageStatusSaysWhereTheDeadLetterIs(t *testing.T) {
	a := newAPI(t)
	const dead, worker = "/v1/topics/failed", orders + "/subscriptions/worker"
	a.ok(t, nil, "PUT", dead, `{}`)
	a.ok(t, nil, "PUT", worker, `{"max_deliveries":1,"dead_letter_topic":"failed"}`)
	a.produce(t, `{},{}`)
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", worker+"/claims", `{"max_messages":2}`)
	a.ok(t, nil, "POST", worker+"/ack", `{"receipts":["`+claimed.Messages[0].Receipt+`"]}`)
	a.ok(t, nil, "POST", worker+"/release", `{"reason":"declined","receipts":["`+claimed.Messages[1].Receipt+`"]}`)
	status := func(offset queue.Offset) wire.MessageStatus {
		return get[wire.MessageStatus](t, a, worker+"/messages/"+a.messageID(offset))
	}
	wantEqual(t, "ack", status(0), wire.MessageStatus{ID: a.messageID(0), State: wire.MessageFinished, Outcome: wire.OutcomeAcknowledged})
	letter := get[wire.MessageList](t, a, dead+"/messages").Messages[0]
	wantEqual(t, "dead letter", status(1), wire.MessageStatus{
		ID: a.messageID(1), State: wire.MessageFinished, Outcome: wire.OutcomeDeadLettered, Reason: "declined",
		DeadLetter: &wire.DeadLetterLocation{Topic: "failed", ID: letter.ID, MovedAt: wire.Time(now)},
	})

	a.ok(t, nil, "POST", dead+"/purge", `{}`)
	wantEqual(t, "after a purge of the dead letters", status(1).Outcome, wire.OutcomeUnknown)
	if detail := status(1).OutcomeDetail; !strings.Contains(detail, "by a purge") {
		t.Errorf("the detail is %q, want it to mention a purge", detail)
	}
	a.ok(t, nil, "PUT", orders+"/subscriptions/late", `{"start":"latest"}`)
	wantEqual(t, "before the start", get[wire.MessageStatus](t, a, orders+"/subscriptions/late/messages/"+a.messageID(0)).Outcome, wire.OutcomeUnknown)
}
