package rest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestReplayKeepsAnOlderRetry(t *testing.T) {
	a := newAPI(t)
	send := func() string {
		a.Advance(time.Minute)
		a.produce(t, `{}`)
		return a.claim(t, `{}`)[0].Receipt
	}
	a.ok(t, nil, "POST", billing+"/ack", `{"receipts":["`+send()+`"]}`)
	a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+send()+`"],"delay":3600}`)
	a.ok(t, nil, "POST", billing+"/ack", `{"receipts":["`+send()+`"]}`)
	failed, last := now.Add(2*time.Minute).String(), now.Add(3*time.Minute).String()
	before := a.Topic("orders").Subscriptions["billing"].ID
	for _, to := range []string{`"` + last + `"`, `2`, `"` + string(a.segment()) + `-2"`, `{"` + string(a.segment()) + `":2}`} {
		e := a.wantFailure(t, "POST", billing+"/seek", `{"to":`+to+`}`, queue.CodeUnfinishedMessages, "")
		if !strings.Contains(e.Message, "(1)") || !strings.Contains(e.Message, "seek to "+failed) {
			t.Errorf("the refusal is %q, want one message and the time %s", e.Message, failed)
		}
	}
	wantEqual(t, "the subscription's ID after the refusals", a.Topic("orders").Subscriptions["billing"].ID, before)
	for _, c := range []struct {
		body  string
		ready uint64
	}{{`{"to":"` + failed + `"}`, 2}, {`{"to":"` + last + `","skip_unfinished":true}`, 1}, {`{"to":0}`, 3}, {`{"to":"latest"}`, 0}} {
		var sub wire.Subscription
		a.ok(t, &sub, "POST", billing+"/seek", c.body)
		wantEqual(t, "ready messages after "+c.body, sub.Status.Ready, c.ready)
	}
}

func TestSeekPassesWhatAFilterExcludes(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", billing, `{"filter":{"headers":{"kind":["new"]}}}`)
	a.produce(t, `{"headers":{"kind":"old"}},{"headers":{"kind":"new"}}`)
	a.ok(t, nil, "POST", billing+"/seek", `{"to":1}`)
	a.wantFailure(t, "POST", billing+"/seek", `{"to":2}`, queue.CodeUnfinishedMessages, "")
}

func TestSeekKeepsAsynchronousJobs(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{}`)
	receipt := a.claim(t, `{}`)[0].Receipt
	a.Must(a.Topics.SetTrigger(t.Context(), a.Topic("orders"), "billing", func(*record.Trigger) *record.Trigger {
		var async record.Trigger
		async.Mode = queue.TriggerAsync
		return &async
	}))
	for _, body := range []string{`{"to":"earliest"}`, `{"to":"latest"}`, `{"to":1,"skip_unfinished":true}`} {
		var sub wire.Subscription
		var effect wire.SubscriptionEffect
		a.ok(t, &effect, "POST", billing+"/dry-run", `{"seek":`+body+`}`)
		wantEqual(t, "messages that "+body+" would deliver", effect.Remaining, 0)
		a.ok(t, &sub, "POST", billing+"/seek", body)
		wantEqual(t, "messages that are ready and in flight after "+body, [2]uint64{sub.Status.Ready, sub.Status.InFlight}, [2]uint64{0, 1})
	}
	a.ok(t, nil, "POST", billing+"/ack", `{"receipts":["`+receipt+`"]}`)
	var sub wire.Subscription
	a.ok(t, &sub, "GET", billing, "")
	wantEqual(t, "messages in flight after the ack", sub.Status.InFlight, 0)
}
