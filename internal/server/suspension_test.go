package server

import (
	"context"
	"io"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const (
	shopSubscription = "/v1/topics/shop.jobs/subscriptions/s"
	countTrigger     = `{"command":"count"}`
)

// countingServer is a server whose command "count" counts its calls.
type countingServer struct {
	*Server
	t *testing.T
}

func startCounting(t *testing.T, o Options, calls *atomic.Int64) countingServer {
	o.Listen, o.Listener, o.Token = "127.0.0.1:0", make(idleListener), "operator"
	o.Triggers.Commands = map[string]target.Command{"count": func(context.Context, *trigger.Batch, io.Reader, io.Writer) error {
		calls.Add(1)
		return nil
	}}
	s, err := Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return countingServer{s, t}
}

func (s countingServer) stop() { _ = s.Close(context.Background()) }

func (s countingServer) as(token, method, path, body string) string {
	s.t.Helper()
	request, response := httptest.NewRequest(method, "http://127.0.0.1"+path, strings.NewReader(body)), httptest.NewRecorder()
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+token)
	s.http.Handler.ServeHTTP(response, request)
	if response.Code >= 300 {
		s.t.Fatalf("%s %s: got %s, want success", method, path, response.Body)
	}
	return response.Body.String()
}

func (s countingServer) setUp(token string) {
	s.as(token, "PUT", "/v1/topics/shop.jobs", `{}`)
	s.as(token, "PUT", shopSubscription, `{}`)
	s.as(token, "PUT", shopSubscription+"/trigger", countTrigger)
}

func (s countingServer) send() {
	s.as("operator", "POST", "/v1/topics/shop.jobs/messages", `{"messages":[{"body":"job"}]}`)
}

func (s countingServer) wantShown(path, part string, want bool) {
	s.t.Helper()
	if got := s.as("operator", "GET", path, ""); strings.Contains(got, part) != want {
		s.t.Errorf("GET %s: got %s, want it to contain %q: %t", path, got, part, want)
	}
}

func (s countingServer) reload(keys sqsauth.Keys, tokens ...rest.Token) {
	s.t.Helper()
	if err := s.Reload(Access{Token: "operator", Tokens: tokens, Keys: keys}, nil, nil); err != nil {
		s.t.Fatal(err)
	}
}

func wantCalls(t *testing.T, when string, after time.Duration, calls *atomic.Int64, want int64) {
	t.Helper()
	time.Sleep(after)
	synctest.Wait()
	if got := calls.Load(); got != want {
		t.Errorf("%s: got %d calls, want %d", when, got, want)
	}
}

func teamToken(name string, right rest.Right, prefixes ...string) rest.Token {
	return rest.Token{Name: name, Secret: name, Rights: []rest.Right{right}, Prefixes: prefixes, Targets: rest.Targets{Commands: []string{"count"}}}
}

func TestRevokedTokensTriggerIsSuspended(t *testing.T) {
	shop := teamToken("shop", rest.RightAdmin, "shop.")
	for name, remaining := range map[string][]rest.Token{
		"removed":            nil,
		"narrowed":           {teamToken("shop", rest.RightAdmin, "shop.mail.")},
		"no longer an admin": {teamToken("shop", rest.RightConsume, "shop.")},
		"beside others":      {teamToken("hr", rest.RightAdmin, "hr."), teamToken("root", rest.RightAdmin)},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				stores := teststore.New(t, teststore.Options{RealTime: true})
				var calls atomic.Int64
				s := startCounting(t, Options{Meta: stores.Meta, Blob: stores.Blob, Config: Config{Access: Access{Tokens: []rest.Token{shop}}}}, &calls)
				defer func() { s.stop() }()
				s.setUp("shop")
				s.send()
				wantCalls(t, "before", 10*time.Second, &calls, 1)

				s.reload(nil, remaining...)
				s.send()
				wantCalls(t, "after the reload", 5*time.Minute, &calls, 1)
				s.wantShown(shopSubscription+"/trigger", `"suspended":true`, true)
				s.wantShown("/v1/overview", "the token or key that set it was revoked", true)

				s.stop()
				s = startCounting(t, Options{Meta: stores.Meta, Blob: stores.Blob, Config: Config{Access: Access{Tokens: remaining}}}, &calls)
				wantCalls(t, "after a restart", 5*time.Minute, &calls, 1)

				s.as("operator", "PUT", shopSubscription+"/trigger", countTrigger)
				wantCalls(t, "set again by the operator", time.Second, &calls, 2)
				s.wantShown(shopSubscription+"/trigger", "suspended", false)
			})
		})
	}
}

func TestRotationOfATokenInterruptsNoTrigger(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		var calls atomic.Int64
		o := Options{Meta: stores.Meta, Blob: stores.Blob, Profile: system.AWSProcess()}
		o.Tokens, o.NoOwnership = []rest.Token{teamToken("old", rest.RightAdmin, "shop.")}, true
		a, b := startCounting(t, o, &calls), startCounting(t, o, &calls)
		defer a.stop()
		defer b.stop()
		a.setUp("old")
		sent := int64(0)
		wantDelivery := func(when string) {
			t.Helper()
			for _, s := range []countingServer{a, b} {
				s.send()
				sent++
				wantCalls(t, when, 10*time.Second, &calls, sent)
				s.wantShown(shopSubscription+"/trigger", "suspended", false)
			}
		}
		rotated := teamToken("new", rest.RightAdmin, "billing.", "shop.")
		a.reload(nil, rotated)
		wantDelivery("after the first reload")
		b.reload(nil, rotated)
		wantDelivery("after the second reload")
		a.reload(sqsauth.Keys{"key": &rotated})
		wantDelivery("with a key in place of the token")

		a.reload(nil)
		b.reload(nil)
		a.send()
		wantCalls(t, "without the token", 5*time.Minute, &calls, sent)
		a.reload(nil, rotated)
		b.reload(nil, rotated)
		wantCalls(t, "with the token back", 70*time.Second, &calls, sent+1)
	})
}

func TestCopyHoldsBackItsTriggersFromItsStart(t *testing.T) {
	for name, resume := range map[string]func(*bucketowner.Gate, context.Context) error{
		"takeover": (*bucketowner.Gate).TakeOver,
		"command":  func(g *bucketowner.Gate, ctx context.Context) error { _, err := g.ResumeDeliveries(ctx); return err },
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				stores := teststore.New(t, teststore.Options{RealTime: true})
				owner := &bucketowner.Stores{Meta: stores.Meta, Blob: stores.Blob, Clock: time.Now, Table: "live", Bucket: "bodies"}
				var liveCalls, copyCalls atomic.Int64
				live := startCounting(t, Options{Meta: stores.Meta, Blob: stores.Blob, Owner: owner, Profile: system.AWSProcess()}, &liveCalls)
				defer live.stop()
				time.Sleep(time.Minute)
				live.setUp("operator")
				live.as("operator", "PATCH", "/v1/topics/shop.jobs", `{"default_delay":60}`)
				live.send()
				copied := owner.With(stores.Records.Clone(), stores.Blob)
				copied.Table = "staging"
				wantCalls(t, "the original", 2*bucketowner.RotationInterval, &liveCalls, 1)

				o := Options{Meta: copied.Meta, Blob: copied.Blob, Owner: copied, Profile: system.AWSProcess()}
				o.Tokens = []rest.Token{teamToken("shop", rest.RightMonitor, "shop.")}
				s := startCounting(t, o, &copyCalls)
				defer s.stop()
				s.wantShown("/v1/overview", "spillway resume-copy --aws --table staging --bucket bodies", true)
				wantCalls(t, "the copy", 5*time.Minute, &copyCalls, 0)
				s.wantShown("/v1/overview", "The trigger is suspended, because this deployment is a copy.", true)
				s.wantShown("/v1/overview", "still fire", false)
				s.wantShown("/metrics", `code="deliveries_held"`, true)
				if got := s.as("shop", "GET", "/v1/overview", ""); !strings.Contains(got, "deliveries_held") || strings.Contains(got, "staging") {
					t.Errorf("a token with prefixes gets %s, want the problem without the name of the table", got)
				}

				stores.Must(resume(copied.Gate(), t.Context()))
				wantCalls(t, "the resumed copy", 75*time.Second, &copyCalls, 1)
				s.wantShown("/v1/overview", "deliveries_held", false)
				s.wantShown("/v1/overview", "gate_closed", name == "command")
			})
		})
	}
}
