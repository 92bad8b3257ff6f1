package rest_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (a *api) runRedrive(t *testing.T, req wire.RedriveRequest) (r wire.Redrive) {
	t.Helper()
	body, err := json.Marshal(req)
	a.Must(err)
	a.ok(t, &r, "POST", dead+"/redrive", string(body))
	a.Must(a.Redrive.Run(t.Context()))
	return get[wire.Redrive](t, a, dead+"/redrive/"+r.ID)
}

func TestDiscardTakesWhatTheListingShows(t *testing.T) {
	for name, tc := range map[string]struct{ pattern, search, shown, left string }{
		"pattern":        {"Timeout: order *", "", "a b", "Fig d"},
		"blank reason":   {" ", "", "d", "a b Fig"},
		"part of reason": {"", "TIMEOUT", "a b", "Fig d"},
		"both":           {"Timeout: order *", "1002", "b", "a Fig d"},
		"key":            {"", "customer", "Fig", "a b d"},
		"body":           {"", "fI", "Fig", "a b d"},
		"ID":             {"", "$id", "b", "a Fig d"},
		"source ID":      {"", "$source", "b", "a Fig d"},
		"part of an ID":  {"", "-1", "", "a b Fig d"},
	} {
		t.Run(name, func(t *testing.T) {
			a := newDeadLetterAPI(t)
			a.fail(t, "Timeout: order 1001", "a")
			a.fail(t, `Timeout:\norder 1002`, "b")
			a.produce(t, `{"key":"Customer7","body":"Fig"}`)
			a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+a.claim(t, "")[0].Receipt+`"],"dead_letter":true,"reason":"declined"}`)
			a.fail(t, " ", "d")
			search := strings.NewReplacer("$id", a.deadID(t, "b"), "$source", a.messageID(1)).Replace(tc.search)
			query := url.Values{"pattern": {tc.pattern}, "search": {search}}.Encode()
			shown := get[wire.DeadLetterList](t, a, deadLetters+query).Messages
			wantEqual(t, "shown", summary(shown...), tc.shown)
			groups := get[wire.DeadLetterReasons](t, a, dead+"/dead-letters/reasons?by_pattern=true&"+query).Reasons
			wantEqual(t, "groups", len(groups), min(1, len(shown)))

			r := a.runRedrive(t, wire.RedriveRequest{Discard: true, Filter: wire.RedriveFilter{Pattern: tc.pattern, Search: search}})
			wantEqual(t, "discarded and moved", []int{int(r.Discarded), int(r.Moved)}, []int{len(shown), 0})
			wantEqual(t, "says that nothing matched", strings.HasPrefix(r.Reason, "no dead letter"), len(shown) == 0)
			wantEqual(t, "left", summary(get[wire.DeadLetterList](t, a, deadLetters).Messages...), tc.left)
			wantEqual(t, "redriven", len(a.claim(t, "")), 0)
		})
	}
}

func TestPatternOfAnEarlierVersionSelectsOnlyItsOwnMessages(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "KeyError: 'line2'", "a")
	a.fail(t, "KeyError: 'email'", "b")
	a.fail(t, "KeyError: 'name'", "c")
	groups := get[wire.DeadLetterReasons](t, a, dead+"/dead-letters/reasons?by_pattern=true").Reasons
	wantEqual(t, "groups", len(groups), 1)
	for _, step := range []struct{ pattern, selected, left string }{
		{"KeyError: '*'", "a", "b c"}, {"KeyError: 'email'", "b", "c"}, {groups[0].Reason, "c", ""},
	} {
		query := url.Values{"pattern": {step.pattern}}.Encode()
		wantEqual(t, "shown", summary(get[wire.DeadLetterList](t, a, deadLetters+query).Messages...), step.selected)
		a.runRedrive(t, wire.RedriveRequest{Discard: true, Filter: wire.RedriveFilter{Pattern: step.pattern}})
		wantEqual(t, "left", summary(get[wire.DeadLetterList](t, a, deadLetters).Messages...), step.left)
	}
}

func TestDiscardRejectsInvalidRequests(t *testing.T) {
	a := newDeadLetterAPI(t)
	long := strings.Repeat("x", record.MaxReasonBytes+1)
	for body, field := range map[string]string{
		`{"discard":true,"to":"orders"}`:        "to",
		`{"filter":{"search":"` + long + `"}}`:  "filter.search",
		`{"filter":{"pattern":"` + long + `"}}`: "filter.pattern",
	} {
		wantError(t, field, new(a.do(t, "POST", dead+"/redrive", body).apiError()), queue.CodeInvalidArgument, field)
	}
	wantError(t, "not UTF-8", new(a.do(t, "GET", deadLetters+"search=%ff", "").apiError()), queue.CodeInvalidArgument, "search")
}

func TestRedriveHidesItsSearchAndForeignSubscriptions(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a")
	a.ok(t, nil, "DELETE", billing, "")
	r := a.runRedrive(t, wire.RedriveRequest{Filter: wire.RedriveFilter{Pattern: "timeout", Search: "time"}})
	a = a.withDeps(rest.Deps{Tokens: []rest.Token{{Secret: "s", Rights: []rest.Right{rest.RightMonitor}, Prefixes: []string{"dead"}}}})
	a.ok(t, &r, "GET", dead+"/redrive/"+r.ID, "", "Authorization", "Bearer s")
	wantEqual(t, "filter", r.Filter, wire.RedriveFilter{Pattern: record.HiddenName, Search: record.HiddenName})
	wantEqual(t, r.Reason, strings.HasPrefix(r.Reason, `the subscription "_hidden" of the topic "_hidden"`), true)
}

func TestEmptySelectorsDoNotDiscardEverything(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "timeout", "a")
	wantRejected := func(discard bool, name, value string) {
		body := fmt.Sprintf(`{"discard":%t,"filter":{%q:%s}}`, discard, name, value)
		wantError(t, body, new(a.do(t, "POST", dead+"/redrive", body).apiError()), queue.CodeInvalidArgument, "filter."+name)
	}
	for name, empty := range map[string]string{
		"search": `""`, "pattern": `""`, "reason": `""`, "key": `""`, "key_base64": `""`, "from": `""`, "until": `""`, "headers": "{ }", "ids": "[]",
	} {
		wantRejected(true, name, empty)
		wantRejected(true, name, "null")
	}
	wantRejected(false, "search", `""`)
	wantRejected(false, "pattern", `""`)

	a.ok(t, nil, "POST", dead+"/redrive", `{"filter":{"reason":"","key":"","headers":{}}}`)
	a.Must(a.Redrive.Run(t.Context()))
	wantEqual(t, "redriven", len(a.claim(t, "")), 1)
	a.ok(t, nil, "POST", dead+"/redrive", `{"discard":true,"filter":{}}`) // the console's "Discard all"
}

func TestDiscardUpToADryRun(t *testing.T) {
	a := newDeadLetterAPI(t)
	a.fail(t, "declined", "counted")
	var counted wire.RedriveEffect
	a.ok(t, &counted, "POST", dead+"/dead-letters/dry-run", `{"discard":true}`)
	a.fail(t, "declined", "later")
	a.wantFailure(t, "POST", dead+"/redrive", `{"discard":true,"up_to":""}`, queue.CodeInvalidArgument, "up_to")
	r := a.runRedrive(t, wire.RedriveRequest{Discard: true, UpTo: counted.UpTo})
	wantEqual(t, "counted and discarded", []uint64{counted.Messages, r.Discarded}, []uint64{1, 1})
}
