package rest_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// An error that says that nothing was changed must be true, whichever store call failed. That includes the calls that
// only read the status for the response.
func TestErrorsReportWhetherAnythingChanged_Slow(t *testing.T) {
	const topic, sub = "/v1/topics/orders", "/v1/topics/orders/subscriptions/billing"
	setup := [][3]string{{"PUT", topic, `{"default_delay":1}`}, {"POST", topic + "/messages", `{"messages":[{"body":"x","delay":0}]}`}}
	subscribed := slices.Concat(setup, [][3]string{{"PUT", sub, `{}`}})
	for name, c := range map[string]struct {
		before [][3]string
		call   [3]string
	}{
		"create topic":        {nil, setup[0]},
		"update topic":        {setup, [3]string{"PATCH", topic, `{"default_ttl":60}`}},
		"create subscription": {setup, [3]string{"PUT", sub, `{}`}},
		"update subscription": {subscribed, [3]string{"PATCH", sub, `{"max_in_flight":7}`}},
		"seek":                {subscribed, [3]string{"POST", sub + "/seek", `{"to":"latest"}`}},
		"delete subscription": {subscribed, [3]string{"DELETE", sub, ""}},
		"delete topic":        {subscribed, [3]string{"DELETE", topic, ""}},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				began := time.Now()
				clock := func() time.Time { return began }
				store := memmeta.New(t)
				for _, b := range c.before {
					newSystemOn(t, store, clock).ok(t, nil, b[0], b[1], b[2])
				}
				// snapshot returns the state as another process sees it.
				snapshot := func() string {
					other := newSystemOn(t, store, clock)
					return string(other.do(t, http.MethodGet, topic, "").body) + string(other.do(t, http.MethodGet, sub, "").body)
				}
				before := snapshot()
				got := newSystemOn(t, fault.Meta(store, plan), clock).do(t, c.call[0], c.call[1], c.call[2])
				plan.Release()
				after := snapshot()
				switch code := got.apiError().Code; code {
				case queue.CodeOutcomeUnknown, queue.CodeCanceled:
				case "":
					if after == before {
						t.Errorf("got %d, but nothing was changed: %s", got.StatusCode, after)
					}
				default:
					if after != before {
						t.Errorf("got %s, but the state changed from %s\nto %s", strings.TrimSpace(string(got.body)), before, after)
					}
				}
			}, append(fault.DefaultFaults(), fault.Throttle, fault.Late)...)
		})
	}
}

// Another client may delete a resource after a request has changed it and before the request reads its status. The
// change must still be reported as a success.
func TestChangeSucceedsThoughItsResourceIsDeletedRightAfter(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			method, resource, action, body string
			want                           int
		}{
			{"PUT", "/v1/topics/new", "", `{}`, http.StatusCreated},
			{"PUT", orders + "/subscriptions/new", "", `{}`, http.StatusCreated},
			{"PATCH", billing, "", `{"max_in_flight":7}`, http.StatusOK},
			{"POST", billing, "/seek", `{"to":"latest"}`, http.StatusOK},
			{"GET", billing, "", "", http.StatusNotFound},
		} {
			// Delete after each store call in turn. The last iteration deletes nothing.
			vanished := false
			for n, calls := 1, 1; n <= calls+1; n++ {
				a := newAPI(t)
				a.produce(t, `{}`)
				written, deleted := false, false
				calls = 0
				got := a.withHook(func(write bool) {
					written = written || write
					calls++
					if calls == n && (written || c.method == "GET") {
						a.Advance(time.Minute) // expires the caches of both processes
						deleted = a.do(t, "DELETE", c.resource, "").StatusCode == http.StatusNoContent
					}
				}).do(t, c.method, c.resource+c.action, c.body)
				emptyStatus := !strings.Contains(string(got.body), `"ready":1`)
				vanished = vanished || deleted && emptyStatus
				if deleted && got.StatusCode != c.want && (c.method != "GET" || emptyStatus) {
					t.Errorf("%s %s, deleted after store call %d: got %d %s, want %d", c.method, c.resource, n, got.StatusCode, got.body, c.want)
				}
			}
			if !vanished {
				t.Errorf("%s %s: no deletion came before the status was read", c.method, c.resource)
			}
		}
	})
}
