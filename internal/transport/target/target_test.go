package target

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var secret = "whsec_" + strings.Repeat("test", 10) + "AAA="

const secondFails = `{"batchItemFailures":[{"itemIdentifier":"` + segment + `-1"}]}`

func deliverTo(t *testing.T, targets *Targets, c trigger.Config, b trigger.Batch) trigger.Result {
	t.Helper()
	target, err := targets.Target(c)
	if err != nil {
		t.Fatal(err)
	}
	return target.Deliver(t.Context(), b)
}

// startWebhook starts an HTTPS webhook, and returns a function that delivers a batch to one of its paths.
func startWebhook(t *testing.T, handle http.HandlerFunc) func(path string, b trigger.Batch) trigger.Result {
	server := httptest.NewTLSServer(handle)
	t.Cleanup(server.Close)
	targets := New(Options{Allow: prefixes("127.0.0.1/32")})
	targets.transports["https"].TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig
	return func(path string, b trigger.Batch) trigger.Result {
		return deliverTo(t, targets, trigger.Config{URL: server.URL + path, Secret: secret}, b)
	}
}

func TestWebhooksAreSigned(t *testing.T) {
	verifier, _ := webhooks.NewWebhook(secret)
	ids := make(chan string, 1)
	post := startWebhook(t, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if err := verifier.Verify(body, r.Header); err != nil {
			t.Error(err)
		}
		ids <- r.Header.Get(webhooks.HeaderWebhookID)
	})
	id := func(change func(*trigger.Batch)) string {
		b := batchOf("ä")
		change(&b)
		if got := post("", b); got.Err != nil {
			t.Fatal(got.Err)
		}
		return <-ids
	}
	first := id(func(*trigger.Batch) {})
	if id(func(b *trigger.Batch) { b.Messages[0].Attempt++ }) != first {
		t.Error("a retry has a different webhook ID, want the same")
	}
	if id(func(b *trigger.Batch) { b.Subscription = "audit" }) == first || id(func(b *trigger.Batch) { b.Messages[0].ID.Offset++ }) == first {
		t.Error("a receiver would drop another message as a duplicate")
	}
}

func TestWebhookResponsesAreClassified(t *testing.T) {
	post := startWebhook(t, func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.URL.Path[1:])
		w.Header().Set("Location", "/204")
		for name, values := range r.URL.Query() {
			w.Header()[name] = values
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, secondFails)
	})
	for path, want := range map[string]string{
		"/204": "[] 0s", "/200": "[1] 0s", "/302": "all 0s", "/307": "all 0s", "/400?private=1": "all 0s", "/200?Content-Length=999": "all 0s",
		"/429?Retry-After=7": "uncounted 7s", "/503?Retry-After=Fri,+01+Jan+2100+00:00:00+GMT": "all 1h0m0s", "/503?Retry-After=-1": "all 0s",
	} {
		got := post(path, batchOf("a", "b"))
		if text := fmt.Sprint(got.Err); outcome(got)+" "+got.RetryAfter.String() != want || strings.Contains(text, "private") || strings.Contains(text, segment) {
			t.Errorf("%s: got %+v, want %s", path, got, want)
		}
	}
}

func TestWebhookErrorResponsesAreExcerpted(t *testing.T) {
	for _, c := range []struct {
		status         int
		response, want string
	}{
		{500, "password\r\n\x1b expired\xff", "password expired"},
		{422, strings.Repeat("ä", 500), strings.Repeat("ä", maxExcerptBytes/2)},
		{403, "an internal page", ""},
		{500, "cannot POST /in/abc", ""},
		{500, `bad token: private0123\/`, ""},
	} {
		post := startWebhook(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.response)
		})
		if got := post("/in/abc?token=private0123%2F", batchOf("a")).Response; got != c.want {
			t.Errorf("%d %q: got the excerpt %q, want %q", c.status, c.response, got, c.want)
		}
	}
}

// This test only classifies addresses. It opens no connection.
func TestGuardClassifiesAddresses(t *testing.T) {
	allow, err := ParseNetworks([]string{" 10.1.0.0/16", "", "fd12::1"})
	if err != nil {
		t.Fatal(err)
	}
	for want, addresses := range map[[2]bool]string{ // with TLS, and without
		{true, true}:  "10.1.2.3 ::ffff:10.1.2.3 fd12::1",
		{true, false}: "1.2.3.4 172.32.0.1 100.128.0.1 2a00::1 64:ff9b::1.2.3.4",
		{}: `0.0.0.0 127.0.0.2 10.2.0.1 172.31.0.1 192.168.1.1 169.254.169.254 169.254.170.2 100.100.100.200 168.63.129.16 192.0.0.192
			224.0.0.1 255.255.255.255 :: ::1 ::127.0.0.1 ::ffff:169.254.169.254 fe80::1%eth0 fd00:ec2::254 fd12::2 ff02::1
			64:ff9b::169.254.169.254 64:ff9b:1::1 2002:7f00:1:: 2001::1`,
	} {
		for word := range strings.FieldsSeq(addresses) {
			a := netip.MustParseAddr(word)
			if got := [2]bool{guard{allow, true}.check(a) == nil, guard{allow, false}.check(a) == nil}; got != want {
				t.Errorf("%s: allowed with and without TLS: got %v, want %v", a, got, want)
			}
		}
	}
}

func TestGuardChecksTheResolvedAddress(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ConnState = func(net.Conn, http.ConnState) { t.Error("a connection was made") }
	server.Start()
	defer server.Close()
	for _, scheme := range []string{"http", "https"} {
		c := trigger.Config{URL: strings.Replace(server.URL, "http://127.0.0.1", scheme+"://localhost", 1), Secret: secret}
		if got := deliverTo(t, New(Options{Allow: prefixes("192.0.2.0/24")}), c, batchOf("a")); !errors.Is(got.Err, errNotAllowed) || !got.Throttled {
			t.Errorf("%s: got %+v, want a throttled errNotAllowed", scheme, got)
		}
	}
}

func TestCheckRejectsInvalidConfigs(t *testing.T) {
	const url = "https://example.com"
	for field, configs := range map[string][]trigger.Config{
		"url":      {{URL: "example.com"}, {URL: "ftp://example.com"}, {URL: "http://example.com"}, {URL: "https://a:private@example.com"}, {URL: "https://[::1]"}},
		"secret":   {{URL: url}, {URL: url, Secret: "whsec_private"}, {URL: url, Secret: secret + "!"}},
		"function": {{Function: "a/b"}, {Function: "without-aws"}},
		"command":  {{Command: "true"}},
	} {
		for _, c := range configs {
			e, ok := errors.AsType[*queue.Error](New(Options{}).Check(t.Context(), c))
			if !ok || e.Field != field || strings.Contains(e.Message, "private") {
				t.Errorf("%+v: got error %v, want one about %s that quotes no secret", c, e, field)
			}
		}
	}
}

func TestCommandsReceiveABodyOrAnEvent(t *testing.T) {
	var input []byte
	targets := New(Options{Commands: map[string]Command{"c": func(ctx context.Context, _ *trigger.Batch, in io.Reader, response io.Writer) error {
		input, _ = io.ReadAll(in)
		if response != nil {
			_, _ = io.WriteString(response, secondFails)
		}
		return ctx.Err()
	}}})
	if got := deliverTo(t, targets, trigger.Config{Command: "c", BatchSize: 1}, batchOf("\xff")); outcome(got) != "[]" || string(input) != "\xff" {
		t.Errorf("got %+v for input %q, want success for the raw body", got, input)
	}
	target, _ := targets.Target(trigger.Config{Command: "c", BatchSize: 2})
	if got := target.Deliver(t.Context(), batchOf("a", "b")); outcome(got) != "[1]" || len(records[any](t, event{json: input})) != 2 {
		t.Errorf("got %+v for input %q, want message 1 to fail in an event of 2 records", got, input)
	}
	//checks:realtime the deadline has always passed
	late, cancel := context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	if got := target.Deliver(late, batchOf("a", "b")); fmt.Sprint(got.Err) != "no response within the timeout" {
		t.Errorf("got %+v, want a timeout", got)
	}
}
