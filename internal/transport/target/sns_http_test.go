package target

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// endpoint replaces the network. It responds with status, or never if that is 0.
type endpoint struct {
	status    int
	latency   time.Duration
	onRequest func()

	mu      sync.Mutex // guards the fields below
	start   time.Time
	seconds []int
	bodies  []string
	header  http.Header
}

func (e *endpoint) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	e.mu.Lock()
	if e.start.IsZero() {
		e.start = time.Now()
	}
	e.seconds = append(e.seconds, int(time.Since(e.start).Round(time.Second).Seconds()))
	e.bodies = append(e.bodies, string(body))
	e.header = r.Header
	first := len(e.bodies) == 1
	e.mu.Unlock()
	if first && e.onRequest != nil {
		e.onRequest()
	}
	time.Sleep(e.latency)
	if e.status == 0 {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return &http.Response{StatusCode: e.status, Body: http.NoBody}, err
}

// subscribeHTTP creates the pending subscription "h".
func (f *snsFixture) subscribeHTTP(status int, s record.SNSSubscription) *endpoint {
	e := &endpoint{status: status}
	f.targets.transports["http"].RegisterProtocol("http", e)
	s.Protocol, s.Endpoint = "http", "http://user:secret@127.0.0.1/hook"
	f.subscribe("h", s)
	f.Must(snsmsg.RequestConfirmation(f.ctx, f.Produce, snsTopic, "h"))
	return e
}

func (f *snsFixture) confirm(p *testsys.Process) error {
	return p.Topics.ConfirmTrigger(f.ctx, snsTopic, "h", f.Topic(snsTopic).Subscriptions["h"].Trigger)
}

func TestSNSRetriesFollowTheDeliveryPolicy(t *testing.T) {
	const phases = `{"healthyRetryPolicy":{"numRetries":7,"numNoDelayRetries":2,"numMinDelayRetries":1,"numMaxDelayRetries":1,"minDelayTarget":1,"maxDelayTarget":5}}`
	for _, c := range []struct {
		status         int
		policy, reason string
		seconds        []int
	}{
		{500, "", "the endpoint responded with 500 Internal Server Error", []int{0, 20, 40, 60}},
		{429, phases, "the endpoint responded with 429 Too Many Requests", []int{0, 0, 0, 1, 2, 5, 10, 15}},
		{404, "", "the endpoint responded with 404 Not Found", []int{0}},
		{0, "", "no response within the timeout", []int{0, 35, 70, 105}},
	} {
		t.Run(c.reason, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				e := f.subscribeHTTP(c.status, record.SNSSubscription{DeliveryPolicy: c.policy, RedrivePolicy: toDeadJSON})
				f.Must(f.confirm(f.Process))
				f.publish("dropped")
				health := f.dispatch("h")
				f.want("health", []any{health.Drops.Messages, health.LastError}, []any{uint64(1), c.reason})
				f.want("times", e.seconds, c.seconds)
				f.createQueue("dead", topics.Config{})
				f.publish("kept")
				f.dispatch("h")
				f.want("dead letter", string(f.receive("dead")[0].Body), e.bodies[len(c.seconds)])
			})
		})
	}
}

func TestSNSRawRequestsAreThrottledAndHaveHeaders(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		e := f.subscribeHTTP(204, record.SNSSubscription{
			RawMessageDelivery: true, DeliveryPolicy: `{"throttlePolicy":{"maxReceivesPerSecond":1},"requestPolicy":{"headerContentType":"text/csv"}}`,
		})
		f.Must(f.confirm(f.Process))
		f.publish("a", "a", "a")
		f.dispatch("h")
		f.want("requests", []any{e.seconds, e.bodies}, []any{[]int{0, 1, 2}, []string{"a", "a", "a"}})
		for name, value := range (headers{
			"x-amz-sns-message-type": "Notification", "x-amz-sns-topic-arn": topicARN, "x-amz-sns-subscription-arn": topicARN + ":h",
			"x-amz-sns-rawdelivery": "true", "content-type": "text/csv", "authorization": "Basic dXNlcjpzZWNyZXQ=",
		}) {
			f.want(name, e.header.Get(name), value)
		}
	})
}

func TestSNSConfirmationSurvivesAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateSNS(t, func(f *snsFixture) {
			e := f.subscribeHTTP(200, record.SNSSubscription{RawMessageDelivery: true})
			p := f.NewProcess(testsys.WithFaults(plan))
			_ = f.dispatchIn(p)
			time.Sleep(2 * time.Minute)
			f.dispatch("h")
			f.want("type", f.parse([]byte(e.bodies[0])).Type, "SubscriptionConfirmation")
			e.bodies = nil
			f.publish("discarded")
			f.dispatch("h")
			f.publish("skipped")
			if f.confirm(p) != nil {
				f.Must(f.confirm(f.Process))
			}
			f.publish("delivered")
			f.Must(f.confirm(f.Process))
			f.dispatch("h")
			f.want("notifications", e.bodies, []string{"delivered"})
		})
	})
}

func TestSNSConfirmationInAnotherProcessLosesNoMessage(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		e := f.subscribeHTTP(200, record.SNSSubscription{RawMessageDelivery: true})
		f.publish(strings.Split("0123456789", "")...) // enough for the dispatcher to take the lease and keep claiming
		e.onRequest = func() {
			time.Sleep(100 * time.Millisecond)
			f.want("error", f.confirm(f.NewProcess()), nil)
			f.Must(f.NewProcess().Scale.Split(f.ctx, scale.SplitRequest{Topic: snsTopic, Segment: f.Topic(snsTopic).Open[0].ID, Into: 2}))
			f.publish("delivered")
		}
		f.Must(f.dispatchIn(f.Process))
		f.dispatch("h")
		f.want("notifications", e.bodies[1:], []string{"delivered"})
	})
}

type targetFunc func(context.Context, trigger.Batch) trigger.Result

func (f targetFunc) Deliver(ctx context.Context, b trigger.Batch) trigger.Result { return f(ctx, b) }

func TestSNSBatchWithAnOutdatedPendingStateIsNotAcknowledged(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.subscribeHTTP(200, record.SNSSubscription{})
		var result trigger.Result
		f.Triggers.Target = func(c trigger.Config) (trigger.Target, error) {
			inner, err := f.targets.Target(c)
			return targetFunc(func(ctx context.Context, b trigger.Batch) trigger.Result {
				f.want("error", f.confirm(f.NewProcess()), nil)
				result = inner.Deliver(ctx, b)
				return result
			}), err
		}
		f.dispatch("h")
		f.want("unsent messages", result.Unsent, 1)
	})
}

func TestSNSFailedConfirmationReachesNoQueue(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{})
		f.subscribe("dead", record.SNSSubscription{})
		e := f.subscribeHTTP(503, record.SNSSubscription{RedrivePolicy: toDeadJSON})
		reason := f.dispatch("h").LastError
		f.want(reason, strings.Contains(reason, "subscribe again"), true)
		f.want("times", e.seconds, []int{0, 20, 40, 60})
		f.dispatch("dead")
		f.wantMessages("dead")
	})
}

func TestSNSEndpointsPassTheAddressGuard(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	address := strings.Replace(server.URL, "//", "//user:secret@", 1)
	targets, c := New(Options{}), trigger.Config{SNS: record.SNSSubscription{Protocol: "https", Endpoint: address}}
	if err := targets.Check(t.Context(), c); !queue.Is(err, queue.KindInvalid) || strings.Contains(err.Error(), "secret") {
		t.Errorf("subscribing a private address: %v", err)
	}
	s, b := &httpSubscriber{subscriber: &subscriber{SNSSubscription: c.SNS, targets: targets}}, batchOf("a")
	err := s.post(t.Context(), &b, s.policy.Effective(snspolicy.TopicPolicy{}), http.Header{}, nil)
	if !errors.Is(err, errNotAllowed) || strings.Contains(err.Error(), "secret") {
		t.Errorf("posting to a private address: %v", err)
	}
}

func TestSNSConfirmationRequestCostsOtherEndpointsNoClaim(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		e := f.subscribeHTTP(200, record.SNSSubscription{RawMessageDelivery: true})
		f.Must(f.confirm(f.Process))
		f.dispatch("h")
		acknowledged := f.metrics.acknowledged.Load()
		pending := f.Topic(snsTopic).Subscriptions["h"].Trigger.SNS
		for _, name := range []string{"a", "b", "c", "d"} {
			f.Must(f.Topics.CreateSubscription(f.ctx, snsTopic, name, topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartLatest}))
			f.Must(f.Triggers.Put(f.ctx, snsTopic, name, trigger.Config{SNS: pending}))
			f.Must(snsmsg.RequestConfirmation(f.ctx, f.Produce, snsTopic, name))
			f.dispatch(name)
		}
		f.want("acks", f.metrics.acknowledged.Load()-acknowledged, int64(4))
		f.want("confirmation requests", len(e.bodies), 4)
		f.publish("delivered")
		f.dispatch("h")
		f.want("last request", e.bodies[len(e.bodies)-1], "delivered")
	})
}
