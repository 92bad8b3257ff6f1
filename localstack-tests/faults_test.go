//go:build localstack

package localstack

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// sequenced returns a produce request with a sequence number and one message that is too large to be stored inline.
func sequenced(producer string) (call object, body string) {
	body = producer + noise(20_000)
	return object{"messages": []object{{"body": body}}, "producer": object{"id": producer, "sequence": 1}}, body
}

// retried repeats a request, as a client would, until its message is accepted. It also retries the errors that API
// Gateway returns for a crashed function.
func (d *deployment) retried(t *testing.T, topic string, in object) (id string, calls int) {
	t.Helper()
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(300 * time.Millisecond) {
		calls++
		a := d.call(t, "POST", "/v1/topics/"+topic+"/messages", in)
		var out struct {
			Results []struct {
				ID    string
				Error *struct {
					Code      string
					Retryable bool
				}
			}
			Error *struct {
				Code      string
				Retryable bool
			}
		}
		_ = json.Unmarshal(a.body, &out)
		switch {
		case a.status == http.StatusOK && len(out.Results) == 1 && out.Results[0].Error == nil:
			return out.Results[0].ID, calls
		case out.Error != nil && !out.Error.Retryable, len(out.Results) == 1 && out.Results[0].Error != nil && !out.Results[0].Error.Retryable:
			t.Fatalf("got a non-retryable error: %v", a)
		case a.status < 500 && a.status != http.StatusTooManyRequests && a.status != http.StatusOK:
			t.Fatalf("got response %v, want status 200, 429 or 5xx", a)
		}
	}
	t.Fatal("not accepted within a minute")
	return "", 0
}

// once claims everything and expects exactly one copy of the message.
func (d *deployment) once(t *testing.T, topic, id, body string) {
	t.Helper()
	got := d.claim(t, topic, object{"max_messages": 10, "wait": 2})
	if len(got) != 1 || got[0].ID != id || got[0].Body != body {
		t.Errorf("accepted %s, claimed %.300v", id, got)
	}
	d.ack(t, topic, got...)
}

// storeThrottles checks that a message is stored exactly once after a few seconds of DynamoDB throttling or S3 SlowDown
// errors.
func storeThrottles(t *testing.T, d *deployment) {
	p, _, restore := d.behind(t, "Produce")
	defer restore()
	for name, c := range map[string]struct {
		v     verdict
		table bool
	}{
		"throttled": {verdict{status: http.StatusBadRequest, body: throttled}, true},
		"slow-down": {verdict{status: http.StatusServiceUnavailable, body: slowDown}, false},
	} {
		t.Run(name, func(t *testing.T) {
			d.topic(t, name, object{}, object{})
			began, rejected := time.Now(), 0
			p.set(func(_ int, r *http.Request) verdict {
				if ofTable(r) == c.table && time.Since(began) < 6*time.Second {
					rejected++
					return c.v
				}
				return verdict{}
			})
			call, body := sequenced("p-" + name)
			id, calls := d.retried(t, name, call)
			p.set(nil)
			t.Logf("%d calls, %d requests rejected", calls, rejected)
			if rejected == 0 {
				t.Error("no request went through the proxy")
			}
			d.once(t, name, id, body)
		})
	}
}

// killedInMidCall kills the function's process at each of its store calls, once before and once after the call takes
// effect. The client's retry with the same sequence number must result in one message, and no acknowledged message may
// be lost.
func killedInMidCall(t *testing.T, d *deployment) {
	p, f, restore := d.behind(t, "Produce")
	defer restore()
	d.topic(t, "killed", object{}, object{"visibility_timeout": 30})
	stages := 0
	for _, done := range []bool{false, true} {
		for n := 1; n < 20; n++ {
			call, body := sequenced(fmt.Sprintf("p-%v-%d", done, n))
			held, release := make(chan struct{}), make(chan struct{})
			p.set(func(i int, _ *http.Request) verdict {
				if i == n {
					return verdict{held: held, release: release, done: done}
				}
				return verdict{}
			})
			first := d.start(t, "POST", "/v1/topics/killed/messages", call)
			reached := false
			select {
			case <-held:
				reached = true
			case a := <-first:
				if a.status != http.StatusOK {
					t.Fatalf("a request without a fault failed: %v", a)
				}
			}
			if reached {
				stages++
				if d.kill(t, f) == 0 {
					t.Fatal("the emulator runs the functions where this test cannot kill them")
				}
				close(release)
				if a := wait.Receive(t, "the response to the request whose function was killed", first); a.status < 500 {
					t.Errorf("request %d, done %v: %v", n, done, a)
				}
			}
			p.set(nil)
			id, _ := d.retried(t, "killed", call)
			d.once(t, "killed", id, body)
			if !reached {
				break
			}
		}
	}
	t.Logf("killed at %d stages", stages)
	if stages < 4 {
		t.Errorf("only %d stages of a call were seen", stages)
	}
}

// consumerKilled checks that a message can be claimed again after the function crashes during a claim or an ack.
func consumerKilled(t *testing.T, d *deployment) {
	d.topic(t, "claim-killed", object{}, object{"visibility_timeout": 3})
	p, f, restore := d.behind(t, "Consume")
	defer restore()
	for n := 1; n <= 3; n++ {
		for _, how := range []string{"claims", "ack"} {
			sent := d.produce(t, "claim-killed", object{"body": "x"})
			in := object{}
			if how == "ack" {
				got := d.claim(t, "claim-killed", object{"wait": 5})
				if len(got) != 1 {
					t.Fatalf("claimed %v", got)
				}
				in = object{"receipts": []string{got[0].Receipt}}
			}
			held, release := make(chan struct{}), make(chan struct{})
			p.set(func(i int, _ *http.Request) verdict {
				if i == n {
					return verdict{held: held, release: release, done: true}
				}
				return verdict{}
			})
			call := d.start(t, "POST", "/v1/topics/claim-killed/subscriptions/s/"+how, in)
			acked := false
			select {
			case <-held:
				d.kill(t, f)
				close(release)
				if a := wait.Receive(t, "a response", call); a.status < 500 {
					t.Errorf("%s, request %d: %v", how, n, a)
				}
				acked = how == "ack" // the ack may have taken effect
			case a := <-call: // the call finished in fewer than n store calls
				acked = how == "ack" && a.status == http.StatusOK
			}
			p.set(nil)
			var got []message
			within(t, 20*time.Second, "the message can be claimed again, or is acked", func() bool {
				got = d.claim(t, "claim-killed", object{"wait": 4})
				return len(got) > 0 || acked
			})
			if len(got) > 0 && got[0].ID != sent[0].ID {
				t.Errorf("sent %v, claimed %v", sent, got)
			}
			d.ack(t, "claim-killed", got...)
		}
	}
}

// wrongSettings checks how a function reports a table that is missing or that it may not use, to the client and in its
// log.
func wrongSettings(t *testing.T, d *deployment) {
	f := d.function(t, "Produce")
	defer d.with(t, f, map[string]string{"SPILLWAY_TABLE": "no-such-table"})()
	a := d.call(t, "POST", "/v1/topics/any/messages", object{"messages": []object{{"body": "x"}}})
	if a.status != http.StatusServiceUnavailable || a.code() != "unavailable" || !strings.Contains(string(a.body), `"retryable":true`) || a.header.Get("Retry-After") == "" {
		t.Errorf("%v", a)
	}
	if strings.Contains(string(a.body), "no-such-table") {
		t.Errorf("the response reveals the table's name: %v", a)
	}
	eventually(t, "a log line that names the table", func() bool {
		for _, line := range d.logs(t, d.stack, "Produce") {
			// A role that may use only its own table gets an access error, not a missing-table error.
			mentionsTable := strings.Contains(line, "the table is missing") || strings.Contains(line, "DynamoDB does not accept the credentials")
			if mentionsTable && strings.Contains(line, `"status":503`) {
				return true
			}
		}
		// The emulator collects a function's log lines on its next invocation.
		d.call(t, "POST", "/v1/topics/any/messages", object{"messages": []object{{"body": "x"}}})
		return false
	})
}

// bodies sends bodies near the limits of Lambda (6 MB, with binary data a third larger) and API Gateway (10 MB). Each
// must be accepted in full or rejected in full with a 4xx status. Which limit applies differs between AWS and the
// emulators.
func bodies(t *testing.T, d *deployment) {
	d.topic(t, "bodies", object{"max_message_bytes": 8 << 20}, object{})
	for _, c := range []struct {
		size  int
		taken bool // the body must be accepted
		kind  string
	}{
		{5_900_000, true, "application/json"},
		{6_300_000, false, "application/json"},
		{4_400_000, true, "application/json; charset=utf-8"},
		{9_900_000, false, "application/json"},
		{10_600_000, false, "application/json"},
	} {
		body := strings.Repeat("b", c.size)
		a := d.call(t, "POST", "/v1/topics/bodies/messages", `{"messages":[{"body":"`+body+`"}]}`, "Content-Type", c.kind)
		var out results
		_ = json.Unmarshal(a.body, &out)
		taken := a.status == http.StatusOK && len(out.Results) == 1 && out.Results[0].ID != ""
		if c.taken && !taken || !taken && a.status >= 500 {
			t.Errorf("%d bytes: %.300v", c.size, a)
		}
		t.Logf("%d bytes: %d, accepted %v", c.size, a.status, taken)
		got := d.claim(t, "bodies", object{"max_messages": 10, "max_bytes": 16 << 20})
		if taken != (len(got) == 1) || len(got) == 1 && got[0].ID != out.Results[0].ID {
			t.Errorf("%d bytes: accepted %v, claimed %.300v", c.size, taken, got)
		}
		d.ack(t, "bodies", got...)
	}
}
