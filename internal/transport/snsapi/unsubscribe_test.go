package snsapi_test

import (
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withLoopback returns a process in real time that delivers to endpoints on this machine.
func withLoopback(t *testing.T) *fixture {
	loopback, _ := target.ParseNetworks([]string{"localhost"})
	deps := system.Deps{Triggers: trigger.Hooks{Target: target.New(target.Options{Allow: loopback}).Target}}
	f := (&fixture{T: t, shared: testsys.New(teststore.New(t, teststore.Options{RealTime: true}), deps)}).process()
	var running sync.WaitGroup
	running.Go(func() { f.Triggers.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return f
}

func (f *fixture) visit(link string) response {
	return f.serve(httptest.NewRequest("GET", link, http.NoBody))
}

func TestUnsubscribeConfirmationRestoresTheSubscription(t *testing.T) {
	t.Parallel()
	f := withLoopback(t)
	topic := f.topic("a-t", "SignatureVersion", "2")
	endpoint, next := f.startEndpoint()
	f.call("Subscribe", topic, endpoint, attributes("FilterPolicyScope", "MessageBody", "FilterPolicy", `{"kind":["paid"]}`))
	arn := f.visit(next()["SubscribeURL"]).text("SubscriptionArn")
	sub := "SubscriptionArn=" + arn
	settings := f.call("GetSubscriptionAttributes", sub).attributes()

	f.wantEqual(f.call("Unsubscribe", sub).Header().Get(wire.HeaderWarning), "")
	removal := next()
	f.wantEqual(removal["Type"], "UnsubscribeConfirmation")
	f.wantEqual(strings.HasPrefix(removal["Message"], "You have chosen to deactivate subscription "+arn+".\n"), true)
	f.wantSigned(removal, x509.SHA256WithRSA)
	f.call("Unsubscribe", sub) // sends nothing, or next would return it below
	f.call("Publish", topic, `Message={"kind":"paid","missed":true}`)

	token, locked := "Token="+removal["Token"], f.process()
	locked.api.Authenticate = func(r *http.Request, body []byte) (*rest.Token, error) {
		return sqsauth.Keys{}.Verify(r, body, f.api.Clock())
	}
	f.wantEqual(strings.HasPrefix(locked.visit(removal["SubscribeURL"]).text("Message"), "An admin has removed this subscription."), true)
	f.wantEqual(locked.visit(strings.Replace(removal["SubscribeURL"], "Token=", "Token=0&Token=", 1)).Code, 403)
	f.withKey(rest.RightConsume).wantError("403 AuthorizationError", "ConfirmSubscription", topic, token)
	f.withKey(rest.RightAdmin).wantError("403 AuthorizationError", "ConfirmSubscription", topic, token) // its webhooks exclude the URL
	f.wantError(badParameter+"Token", "ConfirmSubscription", f.topic("other"), token)
	f.wantError(badParameter+"Token", "ConfirmSubscription", topic+"-missing", token)
	f.wantError("404 NotFound", "GetSubscriptionAttributes", sub)

	for range 2 {
		f.wantEqual(f.visit(removal["SubscribeURL"]).text("SubscriptionArn"), arn)
		f.wantEqual(f.call("GetSubscriptionAttributes", sub).attributes(), settings)
	}
	f.call("Publish", topic, `Message={"kind":"open"}`)
	id := f.call("Publish", topic, `Message={"kind":"paid"}`).text("MessageId")
	f.wantEqual(next()["MessageId"], id)

	f.call("DeleteTopic", topic)
	f.wantError(badParameter+"Token", "ConfirmSubscription", f.topic("a-t"), token)
}

func TestUnsubscribeConfirmationAttempts(t *testing.T) {
	t.Parallel()
	f := withLoopback(t)
	topic := f.topic("t")
	guarded := f.process()
	elsewhere, _ := target.ParseNetworks([]string{"127.0.0.2"})
	guarded.Triggers.Target = target.New(target.Options{Allow: elsewhere}).Target
	declaring := f.process()
	handler := declaring.handler
	declaring.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r.WithContext(snsapi.Declaring(r.Context(), "")))
	})
	for name, c := range map[string]struct {
		caller   *fixture
		pending  bool
		status   int
		attempts int32
		warning  string
	}{
		"server error":       {caller: f, status: 503, attempts: 3, warning: "the endpoint responded with 503"},
		"client error":       {caller: f, status: 404, attempts: 1, warning: "the endpoint responded with 404"},
		"address forbidden":  {caller: guarded, warning: "webhook-allow does not name it"},
		"never confirmed":    {caller: f, pending: true},
		"configuration file": {caller: declaring},
	} {
		var attempts atomic.Int32
		endpoint, next := f.startEndpointWith(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("X-Amz-Sns-Message-Type") != "UnsubscribeConfirmation" {
				return false
			}
			attempts.Add(1)
			w.WriteHeader(c.status)
			return true
		})
		sub := "SubscriptionArn=" + f.call("Subscribe", topic, endpoint, "ReturnSubscriptionArn=true").text("SubscriptionArn")
		if link := next()["SubscribeURL"]; !c.pending {
			f.wantEqual(f.visit(link).Code, 200)
		}
		warning := c.caller.call("Unsubscribe", sub).Header().Get(wire.HeaderWarning)
		if attempts.Load() != c.attempts || !strings.Contains(warning, c.warning) || (warning == "") != (c.warning == "") {
			t.Errorf("%s: got %d attempts and the warning %q, want %d and %q", name, attempts.Load(), warning, c.attempts, c.warning)
		}
		f.wantError("404 NotFound", "GetSubscriptionAttributes", sub)
	}
}

func TestRestoreCanBeRetriedAfterAnyStoreFailure(t *testing.T) {
	// All runs share one signing key, because generating it is slow.
	s := teststore.New(t, teststore.Options{})
	signer, err := new(snsmsg.Keyring).LoadOrCreate(t.Context(), s.Meta, s.IDs)
	s.Must(err)
	key, _, err := meta.Fetch[*record.SigningKey](t.Context(), s.Meta, new(record.SigningKey).Key())
	s.Must(err)
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			f.shared.PutRecord(key)
			topic := f.topic("t")
			removed := record.SNSSubscription{Protocol: "https", Endpoint: "https://localhost/", TopicARN: topicARNs + "t"}
			token := "Token=" + signer.RestoreToken(f.Topic("t.sns").ID(), removed, f.api.Clock.Millis().Add(time.Hour))
			if r := f.process(testsys.WithFaults(plan)).try("ConfirmSubscription", topic, token); r.Code != http.StatusOK {
				if r.Code < 500 && r.text("Code") != "Throttling" {
					f.Errorf("SDKs do not retry %s", r.Body)
				}
				f.call("ConfirmSubscription", topic, token)
			}
			counts := f.call("GetTopicAttributes", topic).attributes()
			f.wantEqual([]string{counts["SubscriptionsConfirmed"], counts["SubscriptionsPending"]}, []string{"1", "0"})
		})
	})
}
