// Package invoke calls Lambda functions, identified by name or ARN with an optional version or alias. It signs and
// sends the request itself, because the SDK's Lambda client would make up a tenth of a function's binary.
//
// A request is sent once and is bounded only by its context. It never inherits this process's trace header, with which
// Lambda detects and stops recursive invocations. Callers pass a header, or bound their own loops.
package invoke

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"

	"github.com/spillway-mq/spillway/internal/aws/partition"
)

const (
	// MaxBytes is Lambda's size limit for the event of a Call, and approximately the limit for its response.
	MaxBytes = 6 << 20
	// MaxSendBytes is the size limit for the event of a Send.
	MaxSendBytes = 1_000_000
)

// Client calls functions. Safe for concurrent use.
type Client struct {
	config   aws.Config
	endpoint string
	signer   *v4.Signer
}

// New returns a client that uses the credentials, region and HTTP client of config. endpoint is an emulator's URL, or
// empty.
func New(config aws.Config, endpoint string) *Client {
	if client, ok := config.HTTPClient.(*awshttp.BuildableClient); ok { // the stores' client times out after seconds
		config.HTTPClient = client.WithTransportOptions(func(t *http.Transport) { t.ResponseHeaderTimeout = 0 })
	}
	return &Client{config: config, endpoint: strings.TrimSuffix(endpoint, "/"), signer: v4.NewSigner()}
}

// ErrNoEndpoint means that a client would call AWS, and not an emulator.
var ErrNoEndpoint = errors.New("no endpoint is configured for Lambda")

// ForEmulator returns a copy of c that signs with dummy credentials, and never asks for those of c, whose lookup can call
// AWS. It returns ErrNoEndpoint if c is nil or has no endpoint.
func ForEmulator(c *Client) (*Client, error) {
	if c == nil || c.endpoint == "" {
		return nil, ErrNoEndpoint
	}
	isolated := *c
	isolated.config.Region = cmp.Or(c.config.Region, "us-east-1")
	isolated.config.Credentials = aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
	})
	return &isolated, nil
}

// Endpoint returns the emulator URL set in the environment, or "".
func Endpoint(getenv func(string) string) string {
	return cmp.Or(getenv("AWS_ENDPOINT_URL_LAMBDA"), getenv("AWS_ENDPOINT_URL"))
}

// ErrNoCredentials means that a request could not be signed because no credentials are available.
var ErrNoCredentials = errors.New("no AWS credentials")

// ServiceError is an error from the Lambda service, as opposed to one from the function.
type ServiceError struct {
	Status int
	// Type is the name of the error in Lambda's API, such as ResourceNotReadyException; empty if the response has none.
	Type    string
	Message string
}

func (e *ServiceError) Error() string {
	name := cmp.Or(e.Type, http.StatusText(e.Status))
	return strings.TrimSuffix(fmt.Sprintf("Lambda responded with %d %.100s: %s", e.Status, name, e.Message), ": ")
}

// FunctionError means that the function ran and failed. Its text omits the function's message, which may quote the event.
type FunctionError struct {
	Type string
	// StackTrace has the function's message and stack trace. It must not be logged.
	StackTrace string
}

func (e *FunctionError) Error() string { return fmt.Sprintf("the function failed: %.100s", e.Type) }

// Call invokes a function synchronously and returns its response.
func (c *Client) Call(ctx context.Context, function string, event []byte) ([]byte, error) {
	return c.CallTraced(ctx, function, event, "")
}

// CallTraced is like Call. trace is the X-Ray header to continue, or empty.
func (c *Client) CallTraced(ctx context.Context, function string, event []byte, trace string) ([]byte, error) {
	return c.do(ctx, "RequestResponse", function, event, trace)
}

// Send queues an event for a function, which may get it late, twice or never.
func (c *Client) Send(ctx context.Context, function string, event []byte) error {
	return c.SendTraced(ctx, function, event, "")
}

// SendTraced is like Send, and continues an X-Ray header as CallTraced does.
func (c *Client) SendTraced(ctx context.Context, function string, event []byte, trace string) error {
	_, err := c.do(ctx, "Event", function, event, trace)
	return err
}

// DryRun checks that a function exists and may be called.
func (c *Client) DryRun(ctx context.Context, function string) error {
	_, err := c.do(ctx, "DryRun", function, []byte("{}"), "")
	return err
}

// Timeout returns how long a function may run. It needs the permission lambda:GetFunctionConfiguration.
func (c *Client) Timeout(ctx context.Context, function string) (time.Duration, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.urlOf(function)+"/configuration", nil)
	if err == nil {
		err = c.sign(req, function, nil)
	}
	if err != nil {
		return 0, err
	}
	body, err := c.send(req)
	if err != nil {
		return 0, err
	}
	var configuration struct{ Timeout int32 }
	if json.Unmarshal(body, &configuration) != nil || configuration.Timeout <= 0 {
		return 0, errors.New("the response has no timeout") // a decoding error could quote the function's environment
	}
	return time.Duration(configuration.Timeout) * time.Second, nil
}

// arnRegion is strict, since the region becomes part of a host name.
var arnRegion = regexp.MustCompile(`^arn:[a-z-]+:lambda:([a-z]+(?:-[a-z]+)+-\d+):`)

// Region returns the region in the function's ARN, or else the client's region.
func (c *Client) Region(function string) string {
	if m := arnRegion.FindStringSubmatch(function); m != nil {
		return m[1]
	}
	return c.config.Region
}

func (c *Client) urlOf(function string) string {
	return cmp.Or(c.endpoint, partition.URL("lambda", c.Region(function))) + "/2015-03-31/functions/" + url.QueryEscape(function)
}

func (c *Client) sign(req *http.Request, function string, body []byte) error {
	credentials, err := c.config.Credentials.Retrieve(req.Context())
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoCredentials, err)
	}
	sum := sha256.Sum256(body)
	return c.signer.SignHTTP(req.Context(), credentials, req, hex.EncodeToString(sum[:]), "lambda", c.Region(function), time.Now())
}

func (c *Client) request(ctx context.Context, kind, function string, event []byte) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.urlOf(function)+"/invocations", bytes.NewReader(event))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Amz-Invocation-Type", kind)
	return req, c.sign(req, function, event)
}

func (c *Client) do(ctx context.Context, kind, function string, event []byte, trace string) ([]byte, error) {
	req, err := c.request(ctx, kind, function, event)
	if err != nil {
		return nil, err
	}
	if trace != "" { // not signed, because proxies may change it
		req.Header.Set("X-Amzn-Trace-Id", trace)
	}
	return c.send(req)
}

func (c *Client) send(req *http.Request) ([]byte, error) {
	resp, err := c.config.HTTPClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 2*MaxBytes))
	failed := resp.Header.Get("X-Amz-Function-Error")
	if resp.StatusCode < http.StatusMultipleChoices && failed == "" {
		return body, err
	}
	var details struct{ Message, ErrorType string }
	_ = json.Unmarshal(body, &details) // the status and headers suffice if the body is not JSON
	if failed != "" {
		return nil, &FunctionError{Type: cmp.Or(details.ErrorType, failed), StackTrace: stackTraceOf(body)}
	}
	errorType, _, _ := strings.Cut(resp.Header.Get("X-Amzn-ErrorType"), ":") // a URL may follow the name
	return nil, &ServiceError{Status: resp.StatusCode, Type: errorType, Message: details.Message}
}
