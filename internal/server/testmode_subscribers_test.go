package server_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const functionARN = "arn:aws:lambda:eu-west-1:123456789012:function:mailer"

// recordingAWS is the HTTP client and the credentials of a Lambda client. Nothing leaves the process.
type recordingAWS struct {
	t        *testing.T
	mu       sync.Mutex
	requests []*http.Request
}

func (r *recordingAWS) Do(request *http.Request) (*http.Response, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests = append(r.requests, request)
	return httptest.NewRecorder().Result(), nil
}

func (r *recordingAWS) Retrieve(context.Context) (aws.Credentials, error) {
	r.t.Error("the developer's credentials were looked up")
	return aws.Credentials{}, errors.New("no credentials")
}

func (r *recordingAWS) recorded() []*http.Request {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.requests
}

func (r *recordingAWS) triggers(endpoint string) target.Options {
	return target.Options{Lambda: func() (*invoke.Client, error) {
		return invoke.New(aws.Config{HTTPClient: r, Credentials: r}, endpoint), nil
	}}
}

func TestFunctionsNeedAnEndpointInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		lambda := &recordingAWS{t: t}
		for _, triggers := range []target.Options{{}, lambda.triggers("")} {
			_, api := startTestMode(t, server.Config{Triggers: triggers})
			api.aws("CreateTopic&Name=events")
			q := api.nativeQueue("jobs", "{}", "{}")
			for _, refusal := range []string{
				api.expect(http.StatusBadRequest, "GET", "/?Action=Subscribe&Protocol=lambda&TopicArn="+topicARN+"&Endpoint="+functionARN, ""),
				api.expect(http.StatusBadRequest, "PUT", q.path+"/subscriptions/s/trigger", `{"lambda":"`+functionARN+`"}`),
			} {
				if !strings.Contains(refusal, "test mode never calls AWS") || !strings.Contains(refusal, "AWS_ENDPOINT_URL_LAMBDA") {
					t.Errorf("got %s, want the reason and the remedy", refusal)
				}
			}
		}
		if n := len(lambda.recorded()); n > 0 {
			t.Errorf("%d requests were made", n)
		}
	})
}

func TestFunctionsGetDummyCredentialsInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		lambda := &recordingAWS{t: t}
		_, api := startTestMode(t, server.Config{Triggers: lambda.triggers("http://127.0.0.1:1")})
		api.aws("CreateTopic&Name=events")
		api.aws("Subscribe&Protocol=lambda&TopicArn=" + topicARN + "&Endpoint=" + functionARN)
		api.aws("Publish&Message=m&TopicArn=" + topicARN)
		time.Sleep(time.Second)
		requests := lambda.recorded()
		if len(requests) != 2 {
			t.Errorf("got %d requests, want a dry run and an invocation", len(requests))
		}
		for _, r := range requests {
			if signature := r.Header.Get("Authorization"); r.URL.Host != "127.0.0.1:1" || !strings.Contains(signature, "Credential=test/") {
				t.Errorf("got a request for %s with %q", r.URL, signature)
			}
		}
	})
}

func TestUndeliverableSubscribersInTestMode(t *testing.T) {
	for protocol, endpoint := range map[string]string{
		"email": "ops@example.invalid", "email-json": "ops@example.invalid", "sms": "+1-555-0100",
		"application": "arn:aws:sns:us-east-1:000000000000:endpoint/GCM/app/1", "firehose": "arn:aws:firehose:us-east-1:000000000000:deliverystream/s",
	} {
		t.Run(protocol, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				_, api := startTestMode(t, server.Config{})
				api.subscribe("audit", "")
				subscribe := "/?Action=Subscribe&TopicArn=" + topicARN + "&Protocol=" + protocol + "&Endpoint="
				api.expect(http.StatusBadRequest, "GET", subscribe+"nonsense", "")
				w := api.send("GET", subscribe+url.QueryEscape(endpoint), "")
				arn := element(w.Body.String(), "SubscriptionArn")
				if !strings.HasPrefix(arn, topicARN+":") || !strings.Contains(w.Header().Get("Spillway-Warning"), "delivers nothing") {
					t.Fatalf("got %s with the headers %v, want a subscription and a warning", w.Body, w.Header())
				}
				api.aws("Publish&Message=m&TopicArn=" + topicARN)
				api.wantMessages("audit", 1)
				if got := api.aws("ListSubscriptionsByTopic&TopicArn=" + topicARN); !strings.Contains(got, "<Endpoint>"+endpoint+"<") {
					t.Errorf("the list is %s", got)
				}
				time.Sleep(time.Second)
				native := api.expect(http.StatusOK, "GET", "/v1/topics/events.sns/subscriptions/"+strings.TrimPrefix(arn, topicARN+":"), "")
				for _, want := range []string{`"endpoint":"` + endpoint + `"`, `"ready":0`, `"in_flight":0`, `"delayed":0`} {
					if !strings.Contains(native, want) {
						t.Errorf("got %s, want %s", native, want)
					}
				}
				api.aws("Unsubscribe&SubscriptionArn=" + arn)
			})
		})
	}
}
