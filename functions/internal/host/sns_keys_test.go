package host_test

import (
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/sqshost"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	operatorKey = "[operator]\naws_access_key_id=O\naws_secret_access_key=other\nrights=admin\n"
	teamKey     = "[team]\naws_access_key_id=A\naws_secret_access_key=hush\nrights=admin\nprefixes=orders,jobs\n"
	revoked     = "the token or key that set it was revoked"
	unverified  = "the keys cannot be read"
)

// keySecret is what Secrets Manager responds with.
type keySecret struct {
	status int
	keys   string
}

func (a *account) readSecret() *http.Response {
	a.secretReads.Add(1)
	secret := a.secret.Load()
	body, _ := json.Marshal(map[string]string{"SecretString": secret.keys, "__type": "Exception"})
	return &http.Response{StatusCode: secret.status, Body: io.NopCloser(strings.NewReader(string(body)))}
}

// subscribeWithKey has the key A subscribe the queue jobs to the SNS topic orders.
func (a *account) subscribeWithKey(keys string) {
	a.secret.Store(&keySecret{http.StatusOK, keys})
	a.env = map[string]string{"SPILLWAY_SQS_KEYS": "arn"}
	a.consume, a.leader = a.start("consume", io.Discard), a.start("leader", io.Discard)
	f := a.startKeyed()
	f.post("sqs", "CreateQueue&QueueName=jobs", "<QueueUrl>")
	f.post("sns", "CreateTopic&Name=orders", "<TopicArn>")
	f.post("sns", "Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:jobs"+ordersTopic, "<SubscriptionArn>")
	a.running.Wait()
}

func (a *account) startKeyed() snsFunction {
	return snsFunction{sqshost.API(a.start("sqs", io.Discard).Host, a.config("sqs")), a.t}
}

// publishAndExpect publishes a message with keys of its own, and then checks the queue and the problem that consume and the leader report.
func (a *account) publishAndExpect(delivered uint64, problem string) {
	a.t.Helper()
	a.startSNS().post("sns", "Publish&Message=m"+ordersTopic, "<MessageId>")
	a.tick(nil)
	a.tick(nil)
	if got, err := a.leader.System.Topics.Status(a.t.Context(), "jobs"); err != nil || got.Messages != delivered {
		a.t.Errorf("the queue has %d messages, %v; want %d", got.Messages, err, delivered)
	}
	m, err := a.leader.System.Catalog.Reload(a.t.Context(), "orders.sns")
	if err != nil {
		a.t.Fatal(err)
	}
	status := call(a.t, a.consume, event("GET", "/v1/topics/orders.sns/subscriptions/"+m.Triggered()[0].Name, "", nil))
	overview := call(a.t, a.leader, event("GET", "/v1/overview", "", nil))
	for _, body := range []string{status.Body, overview.Body} {
		for _, text := range []string{revoked, unverified} {
			if strings.Contains(body, text) != (text == problem) {
				a.t.Errorf("want the problem %q in %s", problem, body)
			}
		}
	}
}

func TestSubscriptionsOfARemovedKeyAreSuspended(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.subscribeWithKey(operatorKey + teamKey)
		a.publishAndExpect(1, "")
		rotated := strings.NewReplacer("team", "next", "=A", "=B", "hush", "new").Replace(teamKey)
		a.secret.Store(&keySecret{http.StatusOK, operatorKey + rotated})
		a.publishAndExpect(2, "")

		a.secret.Store(&keySecret{http.StatusOK, operatorKey})
		a.publishAndExpect(2, revoked)
		if alarms := a.leader.System.Overview.Summary().Errors; len(alarms) != 1 {
			t.Errorf("the leader alarms on %v, want the subscription", alarms)
		}
		a.secret.Store(&keySecret{http.StatusOK, strings.Replace(teamKey, "orders,", "", 1)})
		a.publishAndExpect(2, revoked)
		a.secret.Store(&keySecret{http.StatusOK, teamKey})
		a.publishAndExpect(5, "")

		a.env = nil // the stack has no secret any more
		a.consume, a.leader = a.start("consume", io.Discard), a.start("leader", io.Discard)
		a.publishAndExpect(5, revoked)
	})
}

func TestUnreadableKeysHoldMessagesWithoutRevoking(t *testing.T) {
	for name, failure := range map[string]keySecret{
		"outage": {status: http.StatusInternalServerError}, "denied": {status: http.StatusBadRequest}, "invalid": {http.StatusOK, "[team"},
	} {
		t.Run(name, func(t *testing.T) {
			inAccount(t, func(_ *testing.T, a *account) {
				a.subscribeWithKey(teamKey)
				a.secret.Store(&failure)
				a.publishAndExpect(0, unverified)
				a.secret.Store(&keySecret{http.StatusOK, teamKey})
				a.publishAndExpect(2, "")
			})
		})
	}
}

func TestSubscriptionsOfAnUnlimitedKeyNeedNoKeys(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.subscribeWithKey(strings.Replace(teamKey, "prefixes=orders,jobs", "", 1))
		a.secret.Store(&keySecret{status: http.StatusBadRequest})
		before := a.secretReads.Load()
		a.publishAndExpect(1, "")
		if reads := a.secretReads.Load() - before; reads != 0 {
			t.Errorf("the secret was read %d times", reads)
		}
	})
}

func TestSubscriptionOfANewKeyIsNotSuspendedByCachedKeys(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.secret.Store(&keySecret{http.StatusOK, operatorKey})
		a.env = map[string]string{"SPILLWAY_SQS_KEYS": "arn"}
		running := a.start("consume", io.Discard)
		scopeAt := func(at time.Time) string {
			scope, err := running.System.Triggers.KeyScope(t.Context(), queue.Millis(at.UnixMilli()))
			if err != nil {
				return "unknown"
			}
			return strconv.FormatBool(scope.Covers("orders.sns"))
		}
		old := time.Now().Add(-time.Hour)
		got := []string{scopeAt(old)}
		time.Sleep(time.Second)
		a.secret.Store(&keySecret{http.StatusOK, teamKey})
		got = append(got, scopeAt(old), scopeAt(time.Now()))

		// During an outage the cached keys last for a while, but say nothing about later subscriptions.
		a.secret.Store(&keySecret{status: http.StatusInternalServerError})
		time.Sleep(10 * time.Minute)
		got = append(got, scopeAt(old), scopeAt(time.Now()))
		time.Sleep(6 * time.Minute)
		got = append(got, scopeAt(old))
		if want := "false false true true unknown unknown"; strings.Join(got, " ") != want {
			t.Errorf("the topic is managed: %q, want %s", got, want)
		}
	})
}
