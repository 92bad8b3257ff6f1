package target

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const subscriberARN = "arn:aws:lambda:us-east-1:000000000000:function:fn:live"

// asyncLambda replaces the network. It rejects as many requests as failures says, and records the asynchronous events.
type asyncLambda struct {
	mu               sync.Mutex // guards all fields
	failures, status int
	errorType, trace string
	events           []string
}

func (l *asyncLambda) Do(r *http.Request) (*http.Response, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failures > 0 {
		l.failures--
		return &http.Response{StatusCode: l.status, Header: http.Header{"X-Amzn-Errortype": {l.errorType}}, Body: http.NoBody}, nil
	}
	body, err := io.ReadAll(r.Body)
	if r.Header.Get("X-Amz-Invocation-Type") == "Event" && strings.Contains(r.URL.Path, subscriberARN) {
		l.events = append(l.events, string(body))
		l.trace = r.Header.Get("X-Amzn-Trace-Id")
	}
	return &http.Response{StatusCode: http.StatusAccepted, Body: http.NoBody}, err
}

// subscribeFunction creates the subscription "fn", with the dead-letter queue "dead".
func (f *snsFixture) subscribeFunction(filter string) *asyncLambda {
	l := &asyncLambda{}
	client := invoke.New(aws.Config{HTTPClient: l, Credentials: credentials.NewStaticCredentialsProvider("test", "test", "")}, "http://127.0.0.1")
	f.targets.o.Lambda = func() (*invoke.Client, error) { return client, nil }
	f.createQueue("dead", topics.Config{})
	f.subscribe("fn", record.SNSSubscription{Protocol: "lambda", Endpoint: subscriberARN, FilterPolicy: filter, RedrivePolicy: toDeadJSON})
	return l
}

func TestSNSFunctionReceivesTheEventOfSNS(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		l := f.subscribeFunction(`{"n":[1]}`)
		content := snsmsg.Message{
			Body: []byte(`{"default":"other","lambda":"<a>"}`), Structured: true, Trace: "Root=1-0-0;Lineage=a87bd80c:1",
			Attributes: []sqsmsg.Attribute{{Name: "n", Type: "Number", Value: []byte("1")}},
		}
		var m produce.Message
		m.Headers, m.Body = content.Encode()
		f.Send(snsTopic, m, produce.Message{Body: []byte("filtered out")})
		f.dispatch("fn")
		f.want("events", len(l.events), 1)
		f.want("trace", l.trace, content.Trace)
		for _, part := range []string{
			`{"Records":[{"EventSource":"aws:sns","EventVersion":"1.0","EventSubscriptionArn":"` + topicARN + `:fn","Sns":{"Type":"Notification",`,
			`"Subject":null,"Message":"<a>"`, `"MessageAttributes":{"n":{"Type":"String","Value":"1"}}`,
		} {
			f.want(part+" in "+l.events[0], strings.Contains(l.events[0], part), true)
		}
		var e struct {
			Records []struct{ SNS map[string]any }
		}
		f.Must(json.Unmarshal([]byte(l.events[0]), &e))
		maps.DeleteFunc(e.Records[0].SNS, func(_ string, value any) bool { return value == "" })
		f.want("fields", slices.Sorted(maps.Keys(e.Records[0].SNS)), strings.Fields(
			"Message MessageAttributes MessageId Signature SignatureVersion SigningCertUrl Subject Timestamp TopicArn Type UnsubscribeUrl"))
	})
}

func TestSNSFunctionErrors(t *testing.T) {
	for name, c := range map[string]struct {
		status  int
		retried bool
	}{
		"TooManyRequests": {429, true}, "Service": {500, true}, "ExpiredToken": {403, true}, "ResourceConflict": {409, true},
		"ResourceNotFound": {404, false}, "AccessDenied": {403, false}, "RequestTooLarge": {413, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				l := f.subscribeFunction("")
				*l = asyncLambda{failures: 6, status: c.status, errorType: name + "Exception"}
				f.publish("m")
				f.dispatch("fn")
				if c.retried {
					f.want("events", len(l.events), 1)
					f.wantMessages("dead")
					return
				}
				f.want("unused failures", l.failures, 5)
				f.wantMessages("dead", "m")
				err := f.targets.Check(f.ctx, trigger.Config{SNS: record.SNSSubscription{Protocol: "lambda", Endpoint: subscriberARN}})
				f.want("the dry run fails", queue.Is(err, queue.KindInvalid), true)
			})
		})
	}
}

func TestSNSFunctionCountsHops(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		l := f.subscribeFunction("")
		for _, hops := range []string{"15", "16"} {
			f.Send(snsTopic, produce.Message{Body: []byte(hops), Headers: map[string]string{queue.HeaderHops: hops}})
		}
		f.dispatch("fn")
		f.wantMessages("dead", "16")
		f.want(l.events[0], strings.Contains(l.events[0], `"spillway-hops":{"Type":"String","Value":"16"}`), true)
	})
}

func TestSNSDeadLetterReturnsToItsFunction(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		l := f.subscribeFunction("")
		*l = asyncLambda{failures: 1, status: http.StatusNotFound, errorType: "ResourceNotFoundException"}
		f.publish("m")
		f.dispatch("fn")
		f.wantRedriven(1)
		f.dispatch("fn")
		f.want("events with the published message", strings.Count(strings.Join(l.events, ""), `"Message":"m"`), 1)
	})
}
