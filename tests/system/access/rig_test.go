package access

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const secretWord = "payroll"

// rig is a system with the queues shop-a, shop-b and payroll-a. A queue is a topic with the subscription "sqs".
type rig struct {
	t                *testing.T
	system           *system.System
	handler          http.Handler
	operator, tenant caller
	markers          int

	mu        sync.Mutex // guards delivered
	delivered string     // the bodies and headers that the targets of triggers have received
}

// caller makes requests with a token.
type caller struct {
	r      *rig
	secret string
}

type response struct {
	status int
	header http.Header
	body   string
}

func (r response) succeeded() bool { return r.status < http.StatusMultipleChoices }

// run runs a test on a new rig, on a simulated clock.
func run(t *testing.T, name string, test func(*rig)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(newRig(t)) }) })
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	r.operator, r.tenant = caller{r, "operator"}, caller{r, "tenant"}
	r.system = system.New(system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
		Triggers: trigger.Hooks{Target: func(trigger.Config) (trigger.Target, error) { return r, nil }},
	})
	tenant := rest.Token{Name: "tenant", Secret: r.tenant.secret, Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"ads-", "shop-"}}
	sqs := sqsapi.Over(r.system, sqsapi.Deps{NoCooldown: true, Authenticate: func(req *http.Request, _ []byte) (*rest.Token, error) {
		if req.Header.Get("Authorization") == "Bearer "+tenant.Secret {
			return &tenant, nil
		}
		return nil, nil
	}})
	r.handler = rest.New(r.system, rest.Deps{Token: r.operator.secret, Tokens: []rest.Token{tenant}, SQS: sqs})
	var triggers sync.WaitGroup
	triggers.Go(func() { r.system.Triggers.Run(t.Context()) })
	t.Cleanup(triggers.Wait)
	for _, name := range []string{"shop-a", "shop-b", "payroll-a"} {
		r.createQueue(name)
	}
	return r
}

// Deliver implements trigger.Target.
func (r *rig) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range b.Messages {
		r.delivered += fmt.Sprintln(string(m.Body), m.Headers.Map())
	}
	return trigger.Result{}
}

// deliveries waits for the triggers, and returns all that their targets have received.
func (r *rig) deliveries() string {
	time.Sleep(5 * time.Second)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.delivered
}

// do makes a request, given as "METHOD PATH [BODY]" or "SQS ACTION BODY", and checks that the tenant learns no hidden name.
func (c caller) do(format string, args ...any) response {
	c.r.t.Helper()
	request := fmt.Sprintf(format, args...)
	parts := append(strings.SplitN(request, " ", 3), "")
	req := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(parts[2]))
	if parts[0] == "SQS" {
		req.Header.Set("X-Amz-Target", "AmazonSQS."+parts[1])
	} else {
		req = httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2]))
	}
	return c.send(req, request)
}

func (c caller) send(req *http.Request, request string) response {
	c.r.t.Helper()
	req.Header.Set("Authorization", "Bearer "+c.secret)
	w := httptest.NewRecorder()
	c.r.handler.ServeHTTP(w, req)
	got := response{w.Code, w.Header(), w.Body.String()}
	if c == c.r.tenant && !strings.Contains(request, secretWord) && strings.Contains(fmt.Sprint(got), secretWord) {
		c.r.t.Errorf("%s shows a name outside the prefixes: %v", request, got)
	}
	if got.status == http.StatusInternalServerError {
		c.r.t.Errorf("%s: %v", request, got)
	}
	return got
}

// must is do for a request that has to succeed; it returns the body.
func (c caller) must(format string, args ...any) string {
	c.r.t.Helper()
	got := c.do(format, args...)
	if !got.succeeded() {
		c.r.t.Fatalf("%s as the %s: %v", fmt.Sprintf(format, args...), c.secret, got)
	}
	return got.body
}

func decode[T any](t *testing.T, body string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(body), &v); err != nil {
		t.Fatalf("%v in %s", err, body)
	}
	return v
}

func arn(queue string) string { return "arn:aws:sqs:us-east-1:000000000000:" + queue }

func redrivePolicy(queue string) string {
	return fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":5}`, arn(queue))
}

func (r *rig) createQueue(name string) { r.operator.must(`SQS CreateQueue {"QueueName":%q}`, name) }

func (r *rig) link(name, target string) {
	r.operator.must(`PUT /v1/links/%s {"target":%q}`, name, target)
}

func (r *rig) rename(name, to string) {
	r.operator.must(`POST /v1/topics/%s/rename {"to":%q}`, name, to)
}

func (r *rig) marker() string { return fmt.Sprintf("marker-%d.", r.markers) }

// produce appends a message with a new marker.
func (r *rig) produce(topic string) {
	r.markers++
	r.operator.must(`POST /v1/topics/%s/messages {"messages":[{"body":%q}]}`, topic, r.marker())
}

// sees reports whether the caller can read the latest marker in a topic.
func (c caller) sees(topic string) bool {
	return strings.Contains(c.do("GET /v1/topics/%s/messages", topic).body, c.r.marker())
}

// deadLetter produces a marker, and has a subscription give it up. That fails if the dead-letter setting does not work.
func (r *rig) deadLetter(topic, subscription string) {
	r.produce(topic)
	path := "/v1/topics/" + topic + "/subscriptions/" + subscription
	got := r.operator.do("POST %s/claims {}", path)
	if got.status != http.StatusOK {
		return
	}
	for _, m := range decode[wire.MessageList](r.t, got.body).Messages {
		r.operator.do(`POST %s/release {"receipts":[%q],"dead_letter":true}`, path, m.Receipt)
	}
}

func (r *rig) runRedrives() {
	if err := r.system.Redrive.Run(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) runSchedules() {
	time.Sleep(time.Minute)
	if _, err := r.system.Schedules.Run(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}
