package rest_test

import (
	"encoding/base64"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const raw = orders + "/raw"

// RoundTrip implements http.RoundTripper, so that the Go SDK can read from the API.
func (a *api) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r.Clone(r.Context()))
	return w.Result(), nil
}

// storedOrders returns the messages of the topic orders.
func (a *api) storedOrders(t *testing.T) (all []*client.Received) {
	t.Helper()
	c, err := client.New("http://queue.test", client.Options{HTTPClient: &http.Client{Transport: a}})
	if err != nil {
		t.Fatal(err)
	}
	for m, err := range c.PeekAll(t.Context(), "orders", client.PeekOptions{}) {
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m)
	}
	return all
}

func (a *api) postRaw(t *testing.T, query, body string, headers ...string) (result wire.ProduceResult) {
	t.Helper()
	got := a.do(t, "POST", raw+query, body, headers...)
	if got.StatusCode != http.StatusOK {
		t.Fatalf("%s: got %d %s, want 200", query, got.StatusCode, got.body)
	}
	got.into(t, &result)
	return result
}

func TestRawBodyIsStoredUnchanged(t *testing.T) {
	for name, c := range map[string]struct{ contentType, body string }{
		"JSON with a byte order mark": {"application/json", "\ufeff{ \"messages\" : 1 }\n"},
		"form":                        {"application/x-www-form-urlencoded", "Action=SendMessage&a=%20"},
		"other charset":               {"text/plain; charset=latin1", "caf\xe9"},
		"malformed type":              {"/;;", "x"},
		"type of a batch":             {wire.MediaTypeBatch, "\x00\x1f\x8b"},
		"empty":                       {"", ""},
		"large":                       {"application/octet-stream", strings.Repeat("\xff", queue.DefaultMaxMessageBytes)},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAPI(t)
			ids := []string{a.postRaw(t, "", c.body, "Content-Type", c.contentType, "X-Other", "x").ID}
			chunked := httptest.NewRequest("POST", "/", io.MultiReader(strings.NewReader(c.body)))
			chunked.Header.Set("Content-Type", c.contentType)
			var result wire.ProduceResult
			a.sendTo(t, chunked, raw).into(t, &result)
			ids = append(ids, result.ID)

			want := map[string]string{}
			if c.contentType != "" {
				want["content-type"] = c.contentType
			}
			var stored []string
			for _, m := range a.storedOrders(t) {
				stored = append(stored, m.ID.String())
				if string(m.Body) != c.body || !maps.Equal(m.Headers(), want) || len(m.Key) > 0 {
					t.Errorf("got body %.40q, key %q and headers %v; want %.40q and %v", m.Body, m.Key, m.Headers(), c.body, want)
				}
			}
			if !slices.Equal(stored, ids) {
				t.Errorf("stored %v, want %v", stored, ids)
			}
		})
	}
}

func TestRawQueryDescribesTheMessage(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed","dedup_window":60}`)
	const fromHeaders = "?key_header=x-repository&dedup_id_header=X-Delivery&headers=X-Event,+X-Hub-Signature-256,X-Absent,X-Author"
	first := a.postRaw(t, fromHeaders, "a",
		"X-Repository", "shop", "X-Delivery", "1", "X-Event", "push", "X-Event", "tag", "X-Hub-Signature-256", "sha256=0")
	if again := a.postRaw(t, fromHeaders, "b", "X-Repository", "shop", "X-Delivery", "1"); !again.Duplicate || again.ID != first.ID {
		t.Errorf("got %+v, want a duplicate of %s", again, first.ID)
	}
	a.postRaw(t, "?key=caf%C3%A9&dedup_id=2", "c")
	if again := a.postRaw(t, "?dedup_id=2", "d"); !again.Duplicate {
		t.Errorf("got %+v, want a duplicate", again)
	}
	if later := a.postRaw(t, "?delay=1.5&ttl=60", "e"); later.DelayedID == "" || later.VisibleAt.Millis() != now+1500 || later.ExpiresAt.Millis() != now+60_000 {
		t.Errorf("got %+v, want a delay of 1.5 s and a ttl of 60 s", later)
	}
	stored := a.storedOrders(t)
	if len(stored) != 2 || string(stored[0].Key) != "shop" || string(stored[1].Key) != "café" {
		t.Fatalf("stored %+v, want messages with the keys shop and café", stored)
	}
	if got, want := stored[0].Headers(), map[string]string{"x-event": "push, tag", "x-hub-signature-256": "sha256=0"}; !maps.Equal(got, want) {
		t.Errorf("got the headers %v, want %v", got, want)
	}
}

func TestRawFailuresHaveAFailingStatus(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"ignored"}`)
	long := strings.Repeat("x", queue.MaxHeadersBytes)
	headers := []string{"X-Long", long, "X-Latin", "caf\xe9", "X-Id", "1", "Authorization", "Bearer secret", "Cookie", "secret"}
	for query, field := range map[string]string{
		"delay=5":                            "delay", // the topic ignores delays
		"dedup_id=1":                         "dedup_id",
		"dedup_id_header=X-Id":               "dedup_id",
		"delay=-1":                           "delay",
		"delay=5s":                           "delay",
		"ttl=0":                              "ttl",
		"key=" + long:                        "key",
		"key=a&key_header=X-Id":              "key_header",
		"key_header=X-Absent":                "key_header",
		"key_header=X-Long":                  "key_header",
		"key_header=":                        "key_header",
		"key_header=authorization":           "key_header",
		"dedup_id_header=Cookie":             "dedup_id_header",
		"headers=X-Id,Authorization":         "headers",
		"headers=Proxy-Authorization":        "headers",
		"headers=X-Amz-Security-Token":       "headers",
		"headers=X-Api-Key":                  "headers",
		"headers=X-Auth":                     "headers",
		"headers=X-Long":                     "headers",
		"headers=X-Latin":                    "headers",
		"headers=sqs:sizes":                  "headers",
		"headers=" + strings.Repeat(",", 99): "headers",
		"token=secret":                       "token",
	} {
		got := a.do(t, "POST", raw+"?"+query, "x", headers...)
		if e := got.apiError(); got.StatusCode != http.StatusBadRequest || e.Details.Field != field || strings.Contains(e.Message, "secret") {
			t.Errorf("%.50s: got %d %.200s, want 400 for %s", query, got.StatusCode, got.body, field)
		}
	}
	expect := func(code queue.Code, target, body string) {
		t.Helper()
		if got := a.do(t, "POST", target, body); got.apiError().Code != code {
			t.Errorf("%s: got %d %s, want %s", target, got.StatusCode, got.body, code)
		}
	}
	expect(queue.CodeTopicNotFound, "/v1/topics/absent/raw", "x")
	expect(queue.CodeTooLarge, raw, strings.Repeat("x", queue.DefaultMaxMessageBytes+1))
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed","max_delay":10}`)
	expect(queue.CodeInvalidArgument, raw+"?delay=11", "x")
	a.ok(t, nil, "PUT", orders+"/fence", `{"token":"writer"}`)
	expect(queue.CodeFenced, raw, "x")
	if stored := a.storedOrders(t); len(stored) > 0 {
		t.Errorf("stored %d messages, want none", len(stored))
	}
	a.postRaw(t, "", "x", wire.HeaderFence, "writer")
}

func TestRawRequestsAreIdempotent(t *testing.T) {
	a := newAPI(t)
	for _, guard := range [][]string{{wire.HeaderIdempotencyKey, "once"}, {wire.HeaderProducerID, "p", wire.HeaderProducerSequence, "1"}} {
		if first, again := a.postRaw(t, "?key=a", "x", guard...), a.postRaw(t, "?key=a", "x", guard...); first.ID != again.ID {
			t.Errorf("%s: got %s and %s, want one ID", guard[0], first.ID, again.ID)
		}
	}
	if got := a.do(t, "POST", raw+"?key=b", "x", wire.HeaderIdempotencyKey, "once"); got.apiError().Code != queue.CodeIdempotencyMismatch {
		t.Errorf("another key: got %d %s, want idempotency_mismatch", got.StatusCode, got.body)
	}
}

func TestRawAuthentication(t *testing.T) {
	a := newAPI(t, func(d *rest.Deps) {
		d.Token = "root"
		d.Tokens = []rest.Token{{Name: "hooks", Secret: "hook", Rights: []rest.Right{rest.RightSend}, Prefixes: []string{"in."}}}
	})
	if got := a.do(t, "PUT", "/v1/links/in.orders", `{"target":"orders"}`, "Authorization", "Bearer root"); got.StatusCode != http.StatusCreated {
		t.Fatalf("got %d %s", got.StatusCode, got.body)
	}
	const link = "/v1/topics/in.orders/raw"
	basic := func(credentials string, more ...string) []string {
		return append(more, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(credentials)))
	}
	for name, c := range map[string]struct {
		target    string
		headers   []string
		status    int
		challenge string
	}{
		"bearer":                {link, []string{"Authorization", "Bearer hook"}, 200, ""},
		"password":              {link, basic("anyone:hook"), 200, ""},
		"user name":             {link, basic("hook:"), 200, ""},
		"outside the prefix":    {raw, basic(":hook"), 403, ""},
		"wrong password":        {link, basic("hook:wrong"), 401, `Basic realm="spillway"`},
		"no credentials":        {link, nil, 401, `Basic realm="spillway"`},
		"browser":               {link, basic(":hook", "Sec-Fetch-Site", "cross-site"), 401, "Bearer"},
		"browser without HTTPS": {link, basic(":hook", "Origin", "http://other.test"), 401, "Bearer"},
		"other route":           {orders + "/purge", basic(":root"), 401, "Bearer"},
		"subscription raw":      {orders + "/subscriptions/raw", basic(":root"), 401, "Bearer"},
	} {
		got := a.do(t, "POST", c.target, "x", c.headers...)
		if challenge := got.Header.Get("WWW-Authenticate"); got.StatusCode != c.status || challenge != c.challenge {
			t.Errorf("%s: got %d with the challenge %q, want %d with %q", name, got.StatusCode, challenge, c.status, c.challenge)
		}
	}
}
