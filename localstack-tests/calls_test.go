//go:build localstack

package localstack

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// rejectedRequests sends requests that are rejected before they reach the native API. At a function URL, the function rejects
// unknown routes itself.
func rejectedRequests(t *testing.T, d *deployment) {
	for _, c := range []struct{ name, method, path string }{
		{"no such path", "GET", "/nothing"},
		{"no such method", "POST", "/v1/topics"},
		{"the local server's metrics", "GET", "/metrics"},
		{"one part too many", "GET", "/v1/topics/a/b/c/d/e"},
	} {
		a := d.call(t, c.method, c.path, nil)
		if fromFunction := a.code() != ""; a.status != http.StatusNotFound || fromFunction != (d.FunctionUrl != "") {
			t.Errorf("%s: %v", c.name, a)
		}
	}
	unsigned := d.request(t, "GET", "/v1/topics", nil)
	a, err := d.send(t.Context(), "", unsigned, nil)
	if err != nil || a.status != http.StatusForbidden {
		t.Errorf("an unsigned call: %v, %v", a, err)
	}
}

// unusualRequests sends unusual requests that reach a function, which must respond in the API's own format.
func unusualRequests(t *testing.T, d *deployment) {
	d.topic(t, "odd", object{}, object{})
	const text = "Content-Type"
	for _, c := range []struct {
		name, method, path string
		body               any
		headers            []string
		status             int
		code               string
	}{
		{"no such topic", "GET", "/v1/topics/none", nil, nil, 404, "topic_not_found"},
		{"no such subscription", "POST", "/v1/topics/odd/subscriptions/none/claims", object{}, nil, 404, "subscription_not_found"},
		{"no JSON", "POST", "/v1/topics/odd/messages", "{", nil, 400, "invalid_argument"},
		{"no body", "POST", "/v1/topics/odd/messages", nil, nil, 400, "invalid_argument"},
		{"unknown field", "POST", "/v1/topics/odd/messages", `{"messages":[],"more":1}`, nil, 400, "invalid_argument"},
		{"another snowman", "GET", "/v1/topics/%E2%98%83", nil, nil, 400, "invalid_argument"},
		{"a plus", "GET", "/v1/topics/a+b", nil, nil, 400, "invalid_argument"},
		{"a blank", "GET", "/v1/topics/a%20b", nil, nil, 400, "invalid_argument"},
		{"an odd query", "GET", "/v1/topics?limit=many", nil, nil, 400, "invalid_argument"},
		{"not a batch", "POST", "/v1/topics/odd/messages", "\x00\xff\xfe", []string{text, "application/vnd.spillway.batch"}, 400, "invalid_argument"},
		{"other config", "PUT", "/v1/topics/odd", object{"max_message_bytes": 7}, nil, 409, "topic_exists"},
	} {
		a := d.call(t, c.method, c.path, c.body, c.headers...)
		if a.status != c.status || a.code() != c.code || a.header.Get("X-Request-Id") == "" {
			t.Errorf("%s: %v, request id %q", c.name, a, a.header.Get("X-Request-Id"))
		}
	}
	// API Gateway passes other text content types to the function in base64.
	a := d.call(t, "POST", "/v1/topics/odd/messages", `{"messages":[{"body":"x"}]}`, text, "application/octet-stream")
	if a.status != 200 && a.status != 400 && a.status != 415 {
		t.Errorf("JSON as octets: %v", a)
	}
}

// document checks that the API serves its OpenAPI document.
func document(t *testing.T, d *deployment) {
	a := d.call(t, "GET", "/v1/openapi.yaml", nil)
	if a.status != 200 || !strings.HasPrefix(string(a.body), "openapi: 3.1") {
		t.Errorf("%.300v", a)
	}
	for _, path := range []string{"/healthz", "/readyz"} {
		if a := d.call(t, "GET", path, nil); a.status != 200 {
			t.Errorf("%s: %v", path, a)
		}
	}
}

// schedules checks, using metrics, that the schedules alone run the leader and the compactor, and that the leader
// promotes messages that no claim has promoted.
func schedules(t *testing.T, d *deployment) {
	d.topic(t, "nobody", object{"default_delay": 1}, object{})
	d.produce(t, "nobody", object{"body": "promoted by the schedule"})
	const patience = 150 * time.Second // more than two periods of the schedules
	within(t, patience, "a delayed message is promoted", func() bool {
		var status struct {
			Messages struct{ Stored, Delayed int }
		}
		d.call(t, "GET", "/v1/topics/nobody", nil).into(t, &status)
		return status.Messages.Stored == 1 && status.Messages.Delayed == 0
	})
	for _, function := range []string{"Leader", "Compactor"} {
		within(t, patience, "a run of "+function, func() bool {
			runs := d.runs(t, d.stack, function)
			for _, r := range runs {
				if r.Faults != 0 || r.Table != d.TableName {
					t.Errorf("%s: got run %+v, want no faults and table %s; its errors:\n%s",
						function, r, d.TableName, strings.Join(d.loggedErrors(t, d.stack, function), "\n"))
				}
			}
			return len(runs) > 0
		})
	}
	d.awaitReportedPromotion(t)
	for _, r := range d.runs(t, d.stack, "Leader") {
		if r.OldestMessageAge == nil {
			t.Errorf("the leader does not report the age of the oldest message: %+v", r)
		}
	}
	// The promoted message waits for a subscription that nobody claims from.
	within(t, patience, "the leader reports a waiting message", func() bool {
		return slices.ContainsFunc(d.runs(t, d.stack, "Leader"), func(r run) bool { return r.OldestMessageAge != nil && *r.OldestMessageAge > 0 })
	})
}

// awaitReportedPromotion waits until the leader's metrics report a promoted message. The log of a run appears only when
// the run ends, which can be long after the promotion.
func (d *deployment) awaitReportedPromotion(t *testing.T) {
	t.Helper()
	eventually(t, "the leader's metrics report a promotion", func() bool {
		return d.reported(t, "Leader", func(r run) bool { return r.Promoted > 0 })
	})
}

// reported reports whether a line of the function's metrics matches. Unlike runs, it also works with bulk metrics.
func (d *deployment) reported(t *testing.T, function string, matches func(run) bool) bool {
	t.Helper()
	return slices.ContainsFunc(d.logs(t, d.stack, function), func(line string) bool {
		var r run
		return json.Unmarshal([]byte(line), &r) == nil && matches(r)
	})
}

// sideBySide checks that a second deployment shares nothing with the first.
func sideBySide(t *testing.T, one, two *deployment) {
	if two.TableName == one.TableName || two.BucketName == one.BucketName || two.api == one.api {
		t.Fatalf("the deployments share a resource: %+v, %+v", one, two)
	}
	one.topic(t, "shared", object{}, object{})
	one.produce(t, "shared", object{"body": "one's"})
	if a := two.call(t, "GET", "/v1/topics/shared", nil); a.status != http.StatusNotFound {
		t.Errorf("the second deployment has the first one's topic: %v", a)
	}
	two.topic(t, "shared", object{}, object{})
	two.produce(t, "shared", object{"body": "two's"})
	for d, want := range map[*deployment]string{one: "one's", two: "two's"} {
		got := d.claim(t, "shared", object{"max_messages": 10, "wait": 5})
		if len(got) != 1 || got[0].Body != want {
			t.Errorf("%s claimed %+v", d.stack, got)
			continue
		}
		// A receipt is valid only in its own deployment.
		if d == one {
			if r := two.settle(t, "shared", "ack", object{"receipts": []string{got[0].Receipt}}); r[0].OK {
				t.Error("the second deployment accepted the first one's receipt")
			}
		}
		d.ack(t, "shared", got...)
	}
}
