package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const hiddenWord = "payroll"

// accessFixture is a system with the queues shop-a, shop-b and payroll-a. A queue is a topic with the subscription "sqs".
type accessFixture struct {
	*testsys.System
	handler          http.Handler
	operator, tenant caller
	reader, monitor  caller
	tokens           []rest.Token
	markers          int

	mu        sync.Mutex // guards delivered and failure
	delivered string     // the bodies and headers that the targets of triggers have received
	failure   error      // what the targets of triggers return
}

// caller makes requests with a token.
type caller struct {
	fx     *accessFixture
	secret string
}

type response struct {
	status int
	header http.Header
	body   string
}

func (res response) succeeded() bool { return res.status < http.StatusMultipleChoices }

// runAccessCase runs test as a subtest on a new fixture, in simulated time.
func runAccessCase(t *testing.T, name string, test func(*accessFixture)) {
	t.Run(name, func(t *testing.T) { faketime.Test(t, func(t *testing.T) { test(newAccessFixture(t)) }) })
}

func newAccessFixture(t *testing.T) *accessFixture {
	fx := &accessFixture{}
	fx.operator, fx.tenant = caller{fx, "operator"}, caller{fx, "tenant"}
	fx.reader, fx.monitor = caller{fx, "reader"}, caller{fx, "monitor"}
	fx.System = testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{
		Profile:  testsys.Profile(t),
		Triggers: trigger.Hooks{Target: func(trigger.Config) (trigger.Target, error) { return fx, nil }},
	})
	for c, right := range map[caller]rest.Right{fx.tenant: rest.RightAdmin, fx.reader: rest.RightRead, fx.monitor: rest.RightMonitor} {
		fx.addToken(rest.Token{Name: c.secret, Secret: c.secret, Rights: []rest.Right{right}, Prefixes: []string{"ads-", "shop-"}})
	}
	var triggers sync.WaitGroup
	triggers.Go(func() { fx.Triggers.Run(t.Context()) })
	t.Cleanup(triggers.Wait)
	for _, name := range []string{"shop-a", "shop-b", "payroll-a"} {
		fx.createQueue(name)
	}
	return fx
}

// addToken replaces the handler with one that also accepts the token, in all three APIs.
func (fx *accessFixture) addToken(added rest.Token) caller {
	fx.Must(added.Validate())
	fx.tokens = append(fx.tokens, added)
	aws := snsapi.ForSystem(fx.Process.System, sqsapi.Deps{NoCooldown: true, Authenticate: func(req *http.Request, _ []byte) (*rest.Token, error) {
		for _, token := range fx.tokens {
			if req.Header.Get("Authorization") == "Bearer "+token.Secret {
				return &token, nil
			}
		}
		return nil, nil
	}})
	fx.handler = rest.New(fx.Process.System, rest.Deps{Token: fx.operator.secret, Tokens: fx.tokens, SQS: aws})
	return caller{fx, added.Secret}
}

// Deliver implements trigger.Target.
func (fx *accessFixture) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	for _, m := range b.Messages {
		fx.delivered += fmt.Sprintln(string(m.Body), m.Headers.Map())
	}
	return trigger.Result{Err: fx.failure}
}

// failDeliveries makes the targets of triggers fail from now on.
func (fx *accessFixture) failDeliveries(err error) {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	fx.failure = err
}

// deliveries waits for the triggers, and returns all that their targets have received.
func (fx *accessFixture) deliveries() string {
	fx.Advance(5 * time.Second)
	fx.mu.Lock()
	defer fx.mu.Unlock()
	return fx.delivered
}

// do makes a request, given as "METHOD PATH [BODY]", "SQS ACTION BODY" or "SNS ACTION FORM", and checks that a caller
// with prefixes sees no hidden name.
func (c caller) do(format string, args ...any) response {
	c.fx.T.Helper()
	request := fmt.Sprintf(format, args...)
	parts := append(strings.SplitN(request, " ", 3), "")
	req := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(parts[2]))
	switch parts[0] {
	case "SQS":
		req.Header.Set("X-Amz-Target", "AmazonSQS."+parts[1])
	case "SNS":
		req = httptest.NewRequest(http.MethodPost, "/", strings.NewReader("Version=2010-03-31&Action="+parts[1]+"&"+parts[2]))
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	default:
		req = httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2]))
	}
	return c.send(req, request)
}

func (c caller) send(req *http.Request, request string) response {
	c.fx.T.Helper()
	req.Header.Set("Authorization", "Bearer "+c.secret)
	w := httptest.NewRecorder()
	c.fx.handler.ServeHTTP(w, req)
	got := response{w.Code, w.Header(), w.Body.String()}
	if c != c.fx.operator && !strings.Contains(c.secret, "monitor=*") && !strings.Contains(request, hiddenWord) && strings.Contains(fmt.Sprint(got), hiddenWord) {
		c.fx.T.Errorf("%s shows a name outside the prefixes: %v", request, got)
	}
	if got.status == http.StatusInternalServerError {
		c.fx.T.Errorf("%s: %v", request, got)
	}
	return got
}

// must is do for a request that has to succeed; it returns the body.
func (c caller) must(format string, args ...any) string {
	c.fx.T.Helper()
	got := c.do(format, args...)
	if !got.succeeded() {
		c.fx.T.Fatalf("%s as the %s: %v", fmt.Sprintf(format, args...), c.secret, got)
	}
	return got.body
}

func decode[T any](t teststore.TB, body string) (v T) {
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

func (fx *accessFixture) createQueue(name string) {
	fx.operator.must(`SQS CreateQueue {"QueueName":%q}`, name)
}

func (fx *accessFixture) link(name, target string) {
	fx.operator.must(`PUT /v1/links/%s {"target":%q}`, name, target)
}

func (fx *accessFixture) rename(name, to string) {
	fx.operator.must(`POST /v1/topics/%s/rename {"to":%q}`, name, to)
}

func (fx *accessFixture) marker() string { return fmt.Sprintf("marker-%d.", fx.markers) }

// produce appends a message with a new marker.
func (fx *accessFixture) produce(topic string) {
	fx.markers++
	fx.operator.must(`POST /v1/topics/%s/messages {"messages":[{"body":%q}]}`, topic, fx.marker())
}

// sees reports whether the caller can read the latest marker in a topic.
func (c caller) sees(topic string) bool {
	return strings.Contains(c.do("GET /v1/topics/%s/messages", topic).body, c.fx.marker())
}

// deadLetter produces a marker and has a subscription dead-letter it. The marker stays if the dead-letter setting is
// suspended.
func (fx *accessFixture) deadLetter(topic, subscription string) {
	fx.produce(topic)
	path := "/v1/topics/" + topic + "/subscriptions/" + subscription
	got := fx.operator.do("POST %s/claims {}", path)
	if got.status != http.StatusOK {
		return
	}
	for _, m := range decode[wire.MessageList](fx.T, got.body).Messages {
		fx.operator.do(`POST %s/release {"receipts":[%q],"dead_letter":true}`, path, m.Receipt)
	}
}

func (fx *accessFixture) runRedrives() {
	fx.Must(fx.Redrive.Run(fx.T.Context()))
}

func (fx *accessFixture) runSchedules() {
	fx.Advance(time.Minute)
	fx.Must(fx.Schedules.Run(fx.T.Context()))
}
