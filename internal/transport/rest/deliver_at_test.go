package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// eachTimedCall runs test for each call that takes a deliver_at. It omits the delay if that is empty.
func eachTimedCall(t *testing.T, test func(t *testing.T, a *api, call func(deliverAt, delay string) (wire.Time, *wire.Error))) {
	t.Helper()
	for _, name := range []string{"send", "raw", "replace", "edit"} {
		t.Run(name, func(t *testing.T) {
			a := newNamedAPI(t)
			a.ok(t, nil, "PATCH", orders, `{"default_ttl":600}`)
			waiting := a.replace(t, reminder, `{"body":"waiting","delay":500}`)
			test(t, a, func(deliverAt, delay string) (wire.Time, *wire.Error) {
				body, query := fmt.Sprintf(`{"deliver_at":%q}`, deliverAt), "?deliver_at="+url.QueryEscape(deliverAt)
				if delay != "" {
					body, query = `{"delay":`+delay+","+body[1:], query+"&delay="+delay
				}
				method, target := "PUT", reminder
				switch name {
				case "send":
					// a.produce would not send an entry that violates the OpenAPI document.
					var response wire.ProduceAnswer
					a.Must(json.Unmarshal(send(a, orders+"/messages", `{"messages":[`+body+`]}`), &response))
					return response.Results[0].VisibleAt, response.Results[0].Error
				case "raw":
					method, target = "POST", orders+"/raw"+query
				case "edit":
					method, target = "PATCH", orders+"/delayed/"+waiting.DelayedID
				}
				got := a.do(t, method, target, body)
				if got.StatusCode != http.StatusOK {
					return 0, new(got.apiError())
				}
				var result struct {
					VisibleAt wire.Time `json:"visible_at"`
				}
				a.Must(json.Unmarshal(got.body, &result))
				return result.VisibleAt, nil
			})
		})
	}
}

func TestDeliverAtIsRoundedUpAndAPastTimeMeansNow(t *testing.T) {
	eachTimedCall(t, func(t *testing.T, a *api, call func(string, string) (wire.Time, *wire.Error)) {
		a.Advance(time.Minute)
		due := a.Millis().Add(5 * time.Minute)
		visible, err := call(due.Time().Add(-time.Microsecond).In(time.FixedZone("", 3600)).Format(time.RFC3339Nano), "")
		wantEqual(t, "a future time", []any{visible.Millis(), err}, []any{due, (*wire.Error)(nil)})

		a.ok(t, nil, "PATCH", orders, `{"delays":"ignored"}`)
		visible, err = call("1960-01-01T00:00:00Z", "")
		wantEqual(t, "a past time", []any{visible.Millis(), err}, []any{a.Millis(), (*wire.Error)(nil)})
	})
}

func TestInvalidDeliverAtNamesTheCause(t *testing.T) {
	eachTimedCall(t, func(t *testing.T, a *api, call func(string, string) (wire.Time, *wire.Error)) {
		in := func(d time.Duration) string { return a.Millis().Add(d).String() }
		for _, c := range []struct{ deliverAt, delay, cause string }{
			{in(time.Minute), "0", "combined with delay"},
			{"2030-01-01T00:00:00", "", "no time zone"},
			{"", "", "RFC 3339"},
			{in(901 * time.Second), "", "max_delay"},
			{"9999-12-31T23:59:59Z", "", "max_delay"},
			{in(600 * time.Second), "", "would expire"},
			{queue.Millis(1_800_000_000).String(), "", "taken for milliseconds; multiply it by 1000 to get 2027-01-15T08:00:00"},
		} {
			_, err := call(c.deliverAt, c.delay)
			if err == nil || err.Details.Field != "deliver_at" || !strings.Contains(err.Message, c.cause) {
				t.Errorf("%q: got %+v, want an error of deliver_at with %q", c.deliverAt, err, c.cause)
			}
		}
		a.wantWaiting(t, orders, "waiting")
	})
}

func TestOnlyAPastDeliverAtIsAcceptedWhereNothingCanBeDelayed(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"ignored"}`)
	future := `{"deliver_at":"` + a.Millis().Add(time.Minute).String() + `"}`
	if e := a.produce(t, future)[0].Error; e == nil || e.Details.Field != "deliver_at" || !strings.Contains(e.Message, "--delays allowed") {
		t.Errorf("on a topic that ignores delays: got %+v, want an error of deliver_at", e)
	}
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	id, err := queue.ParseMessageID(a.messageID(0))
	a.Must(err)
	conditional := fmt.Sprintf(`{"expected_offset":{%q:0},"messages":[%%s]}`, id.Segment)
	a.wantFailure(t, "POST", orders+"/messages", fmt.Sprintf(conditional, future), queue.CodeInvalidArgument, "messages[0].deliver_at")
	var response wire.ProduceAnswer
	a.ok(t, &response, "POST", orders+"/messages", fmt.Sprintf(conditional, `{"deliver_at":"2001-01-01T00:00:00Z"}`))
	wantEqual(t, "with an expected offset", response.Results[0].ID, id.String())
}

func TestReplacementWithAPastTimeRemovesTheWaitingMessage(t *testing.T) {
	a := newNamedAPI(t)
	a.replace(t, reminder, `{"body":"outdated","delay":600}`)
	got := a.replace(t, reminder, `{"body":"now","deliver_at":"2001-01-01T00:00:00Z"}`)
	wantEqual(t, "result", []any{got.ID, got.Replaced}, []any{a.messageID(0), true})
	a.wantWaiting(t, orders)
}

func TestReplacementOrEditWithADelayBeyondTheTTLIsRejected(t *testing.T) {
	a := newNamedAPI(t)
	const doomed = `{"body":"doomed","delay":600,"ttl":60}`
	a.wantFailure(t, "PUT", reminder, doomed, queue.CodeInvalidArgument, "delay")
	a.wantWaiting(t, orders)
	kept := a.replace(t, reminder, `{"body":"kept","delay":30,"ttl":60}`)
	a.wantFailure(t, "PUT", reminder, doomed, queue.CodeInvalidArgument, "delay")
	a.wantFailure(t, "PATCH", orders+"/delayed/"+kept.DelayedID, `{"delay":60}`, queue.CodeInvalidArgument, "delay")
	wantEqual(t, "due time", get[wire.Message](t, a, reminder).VisibleAt, kept.VisibleAt)
}

func TestPastTimesThatAreNotRecentUnixSecondsMeanNow(t *testing.T) {
	for _, day := range []string{"0001-01-01", "1970-01-01", "1970-01-11", "1970-01-31", "1999-12-31"} {
		t.Run(day, func(t *testing.T) {
			eachTimedCall(t, func(t *testing.T, a *api, call func(string, string) (wire.Time, *wire.Error)) {
				visible, err := call(day+"T00:00:00Z", "")
				wantEqual(t, "result", []any{visible.Millis(), err}, []any{a.Millis(), (*wire.Error)(nil)})
			})
		})
	}
}

func TestRetriedReplacementSucceedsAfterTheTopicHasBecomeStricter(t *testing.T) {
	for _, patch := range []string{`{"default_ttl":60}`, `{"max_delay":60}`, `{"delays":"ignored"}`} {
		t.Run(patch, func(t *testing.T) {
			a := newNamedAPI(t)
			const message = `{"body":"job","delay":600}`
			first := a.replace(t, reminder, message, "Idempotency-Key", "first")
			a.ok(t, nil, "PATCH", orders, patch)
			wantEqual(t, "the retry", a.replace(t, reminder, message, "Idempotency-Key", "first"), first)
			a.wantFailure(t, "PUT", reminder, message, queue.CodeInvalidArgument, "delay", "Idempotency-Key", "second")
		})
	}
}
