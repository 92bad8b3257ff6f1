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

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var secret = "whsec_" + strings.Repeat("test", 10) + "AAA="

const secondFails = `{"batchItemFailures":[{"itemIdentifier":"` + segment + `-1"}]}`

func deliverTo(t *testing.T, targets *Targets, c trigger.Config, b trigger.Batch) trigger.Result {
	t.Helper()
	made, err := targets.Target(c)
	if err != nil {
		t.Fatal(err)
	}
	return made.Deliver(t.Context(), b)
}

// receiver is a webhook over HTTPS, and a way to deliver to a path of it.
func receiver(t *testing.T, handle http.HandlerFunc) func(path string, b trigger.Batch) trigger.Result {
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
	post := receiver(t, func(_ http.ResponseWriter, r *http.Request) {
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
		t.Error("a retry has another id")
	}
	if id(func(b *trigger.Batch) { b.Subscription = "audit" }) == first || id(func(b *trigger.Batch) { b.Messages[0].ID.Offset++ }) == first {
		t.Error("a receiver would drop another message as a duplicate")
	}
}

func TestWebhookAnswers(t *testing.T) {
	post := receiver(t, func(w http.ResponseWriter, r *http.Request) {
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
			t.Errorf("%s: %+v, want %s", path, got, want)
		}
	}
}

// TestGuard dials nothing.
func TestGuard(t *testing.T) {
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
				t.Errorf("%s: %v", a, got)
			}
		}
	}
}

func TestTheDialledAddressCounts(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ConnState = func(net.Conn, http.ConnState) { t.Error("a connection was made") }
	server.Start()
	defer server.Close()
	for _, scheme := range []string{"http", "https"} {
		c := trigger.Config{URL: strings.Replace(server.URL, "http://127.0.0.1", scheme+"://localhost", 1), Secret: secret}
		if got := deliverTo(t, New(Options{Allow: prefixes("192.0.2.0/24")}), c, batchOf("a")); !errors.Is(got.Err, errNotAllowed) || !got.Throttled {
			t.Errorf("%s: %+v", scheme, got)
		}
	}
}

func TestRefusedConfigs(t *testing.T) {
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
				t.Errorf("%+v: %v", c, e)
			}
		}
	}
}

func TestCommands(t *testing.T) {
	var input []byte
	targets := New(Options{Commands: map[string]Command{"c": func(ctx context.Context, _ *trigger.Batch, in io.Reader, answer io.Writer) error {
		if input, _ = io.ReadAll(in); answer != nil {
			_, _ = io.WriteString(answer, secondFails)
		}
		return ctx.Err()
	}}})
	if got := deliverTo(t, targets, trigger.Config{Command: "c", BatchSize: 1}, batchOf("\xff")); outcome(got) != "[]" || string(input) != "\xff" {
		t.Errorf("%+v after %q", got, input)
	}
	made, _ := targets.Target(trigger.Config{Command: "c", BatchSize: 2})
	if got := made.Deliver(t.Context(), batchOf("a", "b")); outcome(got) != "[1]" || len(records[any](t, event{json: input})) != 2 {
		t.Errorf("%+v after %q", got, input)
	}
	late, cancel := context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	if got := made.Deliver(late, batchOf("a", "b")); fmt.Sprint(got.Err) != "no answer within the timeout" {
		t.Errorf("%+v", got)
	}
}
