// Package cloudtest fakes AWS for the functions' tests. It runs DynamoDB and S3 in process, each behind a proxy that
// injects the faults that a test asks for.
//
// The fakes do not enforce signatures, permissions or service limits. The emulator of localstack-tests covers those.
package cloudtest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
)

// Names of the table and bucket that New creates.
const (
	Table  = "spillway-table"
	Bucket = "spillway-bucket"
)

// Cloud is a fake AWS account with one table and one bucket.
type Cloud struct {
	Dynamo, S3 *Proxy
}

// New returns a Cloud with an empty table and bucket.
func New(t testing.TB) *Cloud {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket(Bucket); err != nil {
		t.Fatal(err)
	}
	c := &Cloud{
		Dynamo: &Proxy{store: dynamotest.New()},
		S3:     &Proxy{store: gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server()},
	}
	if err := dynamometa.CreateTable(t.Context(), c.Client(), Table); err != nil {
		t.Fatal(err)
	}
	return c
}

// Client returns a DynamoDB client that bypasses fault injection.
func (c *Cloud) Client() *dynamodb.Client {
	return dynamodb.New(dynamodb.Options{
		Region: "us-east-1", BaseEndpoint: aws.String("http://dynamodb.test"),
		HTTPClient:  &http.Client{Transport: &Proxy{store: c.Dynamo.store}},
		Credentials: aws.CredentialsProviderFunc(Credentials),
	})
}

// Credentials returns dummy credentials that any emulator accepts.
func Credentials(context.Context) (aws.Credentials, error) {
	return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
}

// RoundTrip implements http.RoundTripper without a network, so that a test's clock can be simulated: requests to
// the host dynamodb.test go to the table, others to the bucket.
func (c *Cloud) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Hostname() == "dynamodb.test" {
		return c.Dynamo.RoundTrip(r)
	}
	return c.S3.RoundTrip(r)
}

// Outcome determines how a Proxy handles a request.
type Outcome struct {
	kind   kind
	status int
	body   string
}

type kind int

const (
	pass kind = iota
	reject
	hang
	lose
)

// Outcomes other than an error response.
var (
	// Pass forwards the request to the store.
	Pass = Outcome{}
	// Hang blocks until the caller cancels. The store never receives the request.
	Hang = Outcome{kind: hang}
	// Lose forwards the request, then drops the connection instead of responding.
	Lose = Outcome{kind: lose}
)

// Error responses, copied from AWS.
var (
	Throttled = Outcome{reject, http.StatusBadRequest, `{"__type":"com.amazonaws.dynamodb.v20120810#ProvisionedThroughputExceededException","message":"The level of configured provisioned throughput for the table was exceeded."}`}
	Expired   = Outcome{reject, http.StatusBadRequest, `{"__type":"com.amazon.coral.service#ExpiredTokenException","message":"The security token included in the request is expired"}`}
	SlowDown  = Outcome{reject, http.StatusServiceUnavailable, `<?xml version="1.0" encoding="UTF-8"?><Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>`}
	// ExpiredS3 is the S3 equivalent of Expired.
	ExpiredS3 = Outcome{reject, http.StatusBadRequest, `<?xml version="1.0" encoding="UTF-8"?><Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message></Error>`}
)

// Proxy injects faults into the requests to one store. It is an http.Handler for functions that run as separate
// processes, and an http.RoundTripper for those in the test's process. It is safe for concurrent use.
type Proxy struct {
	store http.Handler

	mu    sync.Mutex // guards what follows
	rule  func(n int, r *http.Request) Outcome
	times []time.Time
}

// Set installs a rule that decides each request's outcome, and clears the recorded requests. The rule receives the
// request's number since Set, starting at 1. A nil rule passes every request.
func (p *Proxy) Set(rule func(n int, r *http.Request) Outcome) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rule, p.times = rule, nil
}

// Seen returns the arrival times of the requests since Set.
func (p *Proxy) Seen() []time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]time.Time(nil), p.times...)
}

func (p *Proxy) evaluate(r *http.Request) Outcome {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.times = append(p.times, time.Now())
	if p.rule == nil {
		return Pass
	}
	return p.rule(len(p.times), r)
}

// do applies the rule to a request. ok is false if the connection must be dropped.
func (p *Proxy) do(r *http.Request) (rec *httptest.ResponseRecorder, ok bool) {
	rec = httptest.NewRecorder()
	switch o := p.evaluate(r); o.kind {
	case reject:
		rec.Header().Set("Content-Type", "application/x-amz-json-1.0")
		if strings.HasPrefix(o.body, "<") {
			rec.Header().Set("Content-Type", "application/xml")
		}
		rec.WriteHeader(o.status)
		_, _ = rec.WriteString(o.body)
		return rec, true
	case hang:
		_, _ = io.Copy(io.Discard, r.Body) // net/http detects a disconnect only after the body is read
		<-r.Context().Done()
		return rec, false
	case lose:
		p.store.ServeHTTP(rec, r)
		return rec, false
	}
	p.store.ServeHTTP(rec, r)
	return rec, true
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	rec, ok := p.do(r)
	if !ok {
		panic(http.ErrAbortHandler)
	}
	for name, values := range rec.Header() {
		w.Header()[name] = values
	}
	w.WriteHeader(rec.Code)
	_, _ = w.Write(rec.Body.Bytes())
}

// RoundTrip implements http.RoundTripper.
func (p *Proxy) RoundTrip(r *http.Request) (*http.Response, error) {
	in := r.Clone(r.Context())
	in.RequestURI, in.Host = r.URL.RequestURI(), r.URL.Host
	if in.Body == nil {
		in.Body = http.NoBody
	}
	if r.ContentLength > 0 {
		in.Header.Set("Content-Length", fmt.Sprint(r.ContentLength))
	}
	rec, ok := p.do(in)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	if !ok {
		return nil, io.ErrUnexpectedEOF
	}
	resp := rec.Result()
	resp.Request = r
	return resp, nil
}
