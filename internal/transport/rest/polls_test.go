package rest_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// startPoll starts a claim with a poll ID, and returns once it waits.
func (a *api) startPoll(t *testing.T, id string) <-chan wire.MessageList {
	t.Helper()
	result := make(chan wire.MessageList, 1)
	go func() {
		var list wire.MessageList
		a.ok(t, &list, "POST", billing+"/claims", `{"wait":20}`, wire.HeaderPollID, id)
		result <- list
	}()
	synctest.Wait()
	return result
}

func (a *api) endPoll(t *testing.T, subscription, id string) bool {
	t.Helper()
	var out wire.EndPollResult
	a.ok(t, &out, "DELETE", subscription+"/polls/"+id, "")
	synctest.Wait()
	return out.Ended
}

func TestEndPollEndsOnlyTheNamedClaims(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAPI(t)
		wantEqual(t, "ended before the claim", a.endPoll(t, billing, "a"), false)
		first := a.startPoll(t, "a") // polls the store for all three
		retry := a.startPoll(t, "a")
		other := a.startPoll(t, "b")

		wantEqual(t, "ended through another subscription", a.endPoll(t, orders+"/subscriptions/audit", "a"), false)
		wantEqual(t, "ended through another topic", a.endPoll(t, "/v1/topics/other/subscriptions/billing", "a"), false)
		wantEqual(t, "ended", a.endPoll(t, billing, "a"), true)
		wantEqual(t, "responses", []int{len(first), len(retry), len(other)}, []int{1, 1, 0})
		wantEqual(t, "ended again", a.endPoll(t, billing, "a"), false)

		a.produce(t, `{"body":"x"}`)
		synctest.Wait()
		wantEqual(t, "responses of the remaining claim", len(other), 1)
		wantEqual(t, "its messages", len((<-other).Messages), 1)
		wantEqual(t, "ended after its response", a.endPoll(t, billing, "b"), false)
	})
}

// Rotating a token reloads the server, and then stops the workers.
func TestEndPollFindsAClaimFromBeforeAReload(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		before := newAPI(t)
		poll := before.startPoll(t, "a")
		after := before.withDeps(rest.Deps{Replaces: before.handler})
		wantEqual(t, "ended", after.endPoll(t, billing, "a"), true)
		after.produce(t, `{"body":"x"}`)
		wantEqual(t, "messages claimed after the end", len((<-poll).Messages), 0)
	})
}

func TestInvalidPollIDIsRejected(t *testing.T) {
	a := newAPI(t)
	for _, id := range []string{"a.b", strings.Repeat("a", wire.MaxPollIDBytes+1)} {
		got := a.do(t, "POST", billing+"/claims", `{}`, wire.HeaderPollID, id).apiError()
		wantError(t, "claim", &got, queue.CodeInvalidArgument, wire.HeaderPollID)
		got = a.do(t, "DELETE", billing+"/polls/"+id, "").apiError()
		wantError(t, "end", &got, queue.CodeInvalidArgument, "poll")
	}
}

func TestClaimAnnouncesThePollPause(t *testing.T) {
	for pause, want := range map[time.Duration]string{0: "", 2500 * time.Millisecond: "2.5"} {
		a := newAPI(t, func(d *rest.Deps) { d.PollPause = pause })
		for _, accept := range []string{wire.MediaTypeJSON, wire.MediaTypeBatch} {
			got := a.do(t, "POST", billing+"/claims", `{}`, "Accept", accept)
			wantEqual(t, "the pause with "+accept, got.Header.Get(wire.HeaderPollPause), want)
		}
	}
}

func TestClaimAnnouncesWhenThePollPauseApplies(t *testing.T) {
	for _, c := range []struct {
		pause, after time.Duration
		want         string
	}{{5 * time.Second, time.Minute, "60"}, {5 * time.Second, 0, ""}, {0, time.Minute, ""}} {
		a := newAPI(t, func(d *rest.Deps) { d.PollPause, d.PollPauseAfter = c.pause, c.after })
		wantEqual(t, wire.HeaderPollPauseAfter, a.do(t, "POST", billing+"/claims", `{}`).Header.Get(wire.HeaderPollPauseAfter), c.want)
	}
}

func TestClaimAnnouncesTheIntervalOfARateLimitThatRefillsSlowly(t *testing.T) {
	for config, want := range map[string]string{
		`{}`:                                "",
		`{"rate_limit":{"deliveries":100}}`: "",
		`{"rate_limit":{"deliveries":100,"burst":101}}`:                                                "0.01",
		`{"rate_limit":{"deliveries":200,"period":86400}}`:                                             "432",
		`{"rate_limit":{"deliveries":1,"period":2},"rate_limit_per_key":{"deliveries":1,"period":60}}`: "60",
	} {
		a := newAPI(t)
		a.ok(t, nil, "PATCH", billing, config)
		wantEqual(t, "the interval with "+config, a.do(t, "POST", billing+"/claims", `{}`).Header.Get(wire.HeaderDeliveryInterval), want)
	}
}

func TestClaimWithFreeSlotsAnnouncesTheLimitPerKeySeparately(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", billing, `{"rate_limit":{"deliveries":1,"period":2},"rate_limit_per_key":{"deliveries":1,"period":60}}`)
	header := a.do(t, "POST", billing+"/claims", `{}`, wire.HeaderFreeSlots, "0").Header
	wantEqual(t, "the total interval", header.Get(wire.HeaderDeliveryInterval), "2")
	wantEqual(t, "the interval of a key", header.Get(wire.HeaderKeyInterval), "60")
	for _, invalid := range []string{"-1", "1.5", "many"} {
		got := a.do(t, "POST", billing+"/claims", `{}`, wire.HeaderFreeSlots, invalid).apiError()
		wantError(t, "claim", &got, queue.CodeInvalidArgument, wire.HeaderFreeSlots)
	}
}

func TestStopAndLastAttempt(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PUT", "/v1/topics/dead", `{}`)
	a.ok(t, nil, "PATCH", billing, `{"max_deliveries":1,"dead_letter_topic":"dead"}`)
	a.ok(t, nil, "POST", "/v1/topics/orders/messages", `{"messages":[{"body":"job"}]}`)
	header := a.do(t, "POST", billing+"/claims", `{"wait":20}`, wire.HeaderFreeSlots, "0").Header
	wantEqual(t, "needs slots", header.Get(wire.HeaderNeedsSlots), "true")

	for _, counts := range []string{"false", "true"} {
		var claimed wire.MessageList
		a.ok(t, &claimed, "POST", billing+"/claims", `{}`)
		wantEqual(t, "messages", len(claimed.Messages), 1)
		extend := `{"receipts":["` + claimed.Messages[0].Receipt + `"],"visibility_timeout":1,"count_delivery":`
		for _, other := range []string{`"references":true`, `"start":"token"`, `"upload":{}`} {
			got := a.do(t, "POST", billing+"/extend", extend+counts+","+other+"}").apiError()
			wantError(t, "extend", &got, queue.CodeInvalidArgument, "count_delivery")
		}
		a.ok(t, nil, "POST", billing+"/extend", extend+"false}")
		a.ok(t, nil, "POST", billing+"/extend", extend+counts+"}")
		a.Advance(time.Second)
	}
	var claimed wire.MessageList
	a.ok(t, &claimed, "POST", billing+"/claims", `{}`)
	wantEqual(t, "messages after an expiry that counts", len(claimed.Messages), 0)
}
