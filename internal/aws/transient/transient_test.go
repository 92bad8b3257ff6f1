package transient_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const limit = 5 * time.Minute

// account is CloudFormation with a provider of credentials that last an hour. Each fault applies to one attempt.
type account struct {
	// responses holds error codes, "" for a success and "refused" for a network error.
	responses  []string
	retrievals []error
	requests   []string
	retrieved  int
	notices    []string
}

func (a *account) Do(r *http.Request) (*http.Response, error) {
	request, _ := io.ReadAll(r.Body)
	a.requests = append(a.requests, string(request))
	code, status, body := "", http.StatusOK, ""
	if len(a.responses) > 0 {
		code, a.responses = a.responses[0], a.responses[1:]
	}
	if code == "refused" {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	if code != "" {
		status, body = http.StatusBadRequest, "<ErrorResponse><Error><Code>"+code+"</Code><Message>text</Message></Error></ErrorResponse>"
	}
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func (a *account) Retrieve(context.Context) (_ aws.Credentials, err error) {
	a.retrieved++
	if len(a.retrievals) > 0 {
		err, a.retrievals = a.retrievals[0], a.retrievals[1:]
	}
	return aws.Credentials{AccessKeyID: "key", SecretAccessKey: "secret", CanExpire: true, Expires: time.Now().Add(time.Hour)}, err
}

func (a *account) connect() func(context.Context) error {
	cfg := transient.TrackCredentials(aws.Config{
		Region: "us-east-1", BaseEndpoint: new("http://127.0.0.1"), HTTPClient: a, RetryMaxAttempts: 1, Credentials: aws.NewCredentialsCache(a),
	})
	api := cloudformation.NewFromConfig(transient.Wait(cfg, transient.WaitOptions{
		Limit: limit, Backoff: queue.Backoff{First: time.Second, Last: 10 * time.Second},
		Notify: func(line string) { a.notices = append(a.notices, line) },
	}))
	return func(ctx context.Context) error {
		_, err := api.DeleteStack(ctx, &cloudformation.DeleteStackInput{StackName: new("s")})
		return err
	}
}

func TestWait(t *testing.T) {
	down := errors.New("the provider is down")
	throttled, denied := &smithy.GenericAPIError{Code: "Throttling"}, &smithy.GenericAPIError{Code: "AccessDenied"}
	for name, c := range map[string]struct {
		account
		// earlier is how long before the call under test another call succeeded, or 0 if it is the first.
		earlier time.Duration
		// notice is empty if the call must fail at once.
		notice    string
		denied    bool
		retrieved int
	}{
		"throttling":                 {account{responses: []string{"Throttling", "Throttling"}}, 0, "CloudFormation DeleteStack: text (Throttling)", false, 1},
		"a throttled KMS key":        {account{responses: []string{"KMS.ThrottlingException"}}, 0, "KMS", false, 1},
		"an internal error":          {account{responses: []string{"InternalFailure"}}, 0, "InternalFailure", false, 1},
		"a denied request":           {account{responses: []string{"AccessDenied"}}, 0, "", true, 1},
		"the quota of stacks":        {account{responses: []string{"LimitExceededException"}}, 0, "", false, 1},
		"a wrong endpoint":           {account{responses: []string{"refused"}}, 0, "", false, 1},
		"a lost network":             {account{responses: []string{"", "refused"}}, time.Second, "connection refused", false, 1},
		"no credentials":             {account{retrievals: []error{context.DeadlineExceeded}}, 0, "", true, 1},
		"a throttled provider":       {account{retrievals: []error{throttled}}, 0, "credentials are unavailable", false, 2},
		"a failed renewal":           {account{retrievals: []error{nil, down, down}}, 2 * time.Hour, "unavailable: the provider is down", false, 4},
		"a denied renewal":           {account{retrievals: []error{nil, denied}}, 2 * time.Hour, "", true, 2},
		"expired from the beginning": {account{responses: []string{"ExpiredToken"}}, 0, "", true, 1},
		"expired in transit":         {account{responses: []string{"", "ExpiredToken"}}, time.Second, "ExpiredToken", false, 2},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				call := c.connect()
				if c.earlier > 0 {
					if err := call(t.Context()); err != nil {
						t.Fatal(err)
					}
					time.Sleep(c.earlier)
				}
				start := time.Now()
				err := call(t.Context())
				if c.notice == "" && (err == nil || time.Since(start) > 0 || len(c.notices) > 0 || transient.IsDenied(err) != c.denied) {
					t.Errorf("got %v (denied: %t) after %v and %q, want a failure at once", err, transient.IsDenied(err), time.Since(start), c.notices)
				}
				if c.notice != "" && (err != nil || len(c.notices) != 1 || !strings.Contains(c.notices[0], c.notice)) {
					t.Errorf("got %v and %q, want a success and one notice with %q", err, c.notices, c.notice)
				}
				if c.account.retrieved != c.retrieved {
					t.Errorf("got %d retrievals of credentials, want %d", c.account.retrieved, c.retrieved)
				}
				for _, request := range c.requests {
					if !strings.Contains(request, "StackName=s") {
						t.Errorf("an attempt had the body %q", request)
					}
				}
			})
		})
	}
}

func TestWaitEnds(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := &account{responses: strings.Fields(strings.Repeat("Throttling ", 1000))}
		call, start := a.connect(), time.Now()
		if err := call(t.Context()); !transient.Is(err) || time.Since(start).Truncate(time.Minute) != limit || len(a.notices) != 5 {
			t.Errorf("got %v after %v, with the notices %q", err, time.Since(start), a.notices)
		}
		ctx, interrupt := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, interrupt)
		start = time.Now()
		if err := call(transient.WithoutCancel(ctx)); !errors.Is(err, context.Canceled) || time.Since(start) != time.Minute {
			t.Errorf("got %v after %v, want the interruption", err, time.Since(start))
		}
	})
}

// A command that signs its requests to a deployment waits for a renewal as it does for an outage.
func TestFailedRenewalIsRetryableForTheClient(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		down := errors.New("down")
		a := &account{retrievals: []error{down, nil, down}}
		credentials := transient.TrackCredentials(aws.Config{Credentials: aws.NewCredentialsCache(a)}).Credentials
		signer, err := sigv4.New(credentials, sigv4.Options{Region: "us-east-1"})
		if err != nil {
			t.Fatal(err)
		}
		c, err := client.New("http://127.0.0.1", client.Options{Signer: signer, Retry: client.RetryPolicy{Attempts: 1}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.GetTopic(t.Context(), "t"); !queue.Is(err, queue.KindDenied) {
			t.Errorf("without credentials: got %v, want Denied", err)
		}
		if _, err := credentials.Retrieve(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Hour)
		if _, err := c.GetTopic(t.Context(), "t"); !queue.Retryable(err) {
			t.Errorf("after a failed renewal: got %v, want a retryable error", err)
		}
	})
}
