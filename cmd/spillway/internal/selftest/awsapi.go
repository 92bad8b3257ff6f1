package selftest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// The environment variables with a key for the SQS and SNS APIs. AWS's own variables hold the caller's IAM credentials.
const (
	EnvKeyID  = "SPILLWAY_SQS_ACCESS_KEY_ID"
	EnvSecret = "SPILLWAY_SQS_SECRET_ACCESS_KEY" // #nosec G101 -- the name of a variable
)

const fixKeys = "set " + EnvKeyID + " and " + EnvSecret +
	" to a key of the deployment (serve --aws-keys, or the setting sqsKeys) that has the right admin and covers --prefix"

// AWSClient calls the SQS and SNS APIs in the query protocol, which both share, and SQS also in the JSON protocol.
type AWSClient struct {
	URL  string
	HTTP *http.Client
	// KeyID and Secret may be empty, because a server without tokens and keys accepts any signature.
	KeyID, Secret string
	// Host replaces the host of URL in the Host header, if it is set.
	Host string
}

// awsResponse holds the fields of all responses that the checks read.
type awsResponse struct {
	Code      string `xml:"Error>Code"`
	Message   string `xml:"Error>Message"`
	QueueURL  string `xml:"CreateQueueResult>QueueUrl"`
	TopicARN  string `xml:"CreateTopicResult>TopicArn"`
	Attribute string `xml:"GetQueueAttributesResult>Attribute>Value"`
	Body      string `xml:"ReceiveMessageResult>Message>Body"`
	Receipt   string `xml:"ReceiveMessageResult>Message>ReceiptHandle"`
}

// call sends one action in the query protocol. parameters alternates between names and values.
func (c *AWSClient) call(ctx context.Context, service, action string, parameters ...string) (out awsResponse, _ error) {
	form := url.Values{"Action": {action}, "Version": {map[string]string{"sqs": "2012-11-05", "sns": "2010-03-31"}[service]}}
	for i := 0; i+1 < len(parameters); i += 2 {
		form.Set(parameters[i], parameters[i+1])
	}
	resp, body, err := c.post(ctx, service, http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}, []byte(form.Encode()))
	if err != nil {
		return out, fmt.Errorf("%s: %w", action, err)
	}
	err = xml.Unmarshal(body, &out)
	return out, c.resultOf(action, resp.StatusCode, out, err)
}

// object holds the parameters of an action in the JSON protocol.
type object = map[string]any

// callSQS sends one action in the JSON protocol, with the headers that the current AWS SDKs send.
func (c *AWSClient) callSQS(ctx context.Context, action string, parameters object) (out awsResponse, _ error) {
	request, _ := json.Marshal(parameters) // strings and numbers always encode
	resp, body, err := c.post(ctx, "sqs", http.Header{
		"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}, "X-Amzn-Query-Mode": {"true"},
	}, request)
	if err != nil {
		return out, fmt.Errorf("%s: %w", action, err)
	}
	var decoded struct {
		Type     string `json:"__type"`
		Message  string
		QueueURL string
		Messages []struct{ Body, ReceiptHandle string }
	}
	err = json.Unmarshal(body, &decoded)
	out = awsResponse{Message: decoded.Message, QueueURL: decoded.QueueURL}
	if len(decoded.Messages) > 0 {
		out.Body, out.Receipt = decoded.Messages[0].Body, decoded.Messages[0].ReceiptHandle
	}
	// Like the SDKs, prefer the query protocol's code to the error's type.
	code, _, _ := strings.Cut(resp.Header.Get("X-Amzn-Query-Error"), ";")
	out.Code = cmp.Or(code, decoded.Type[strings.LastIndex(decoded.Type, "#")+1:])
	return out, c.resultOf(action, resp.StatusCode, out, err)
}

// response is an HTTP response without its body.
type response struct {
	StatusCode int
	Header     http.Header
}

// post signs and sends a request, and returns the response with its body.
func (c *AWSClient) post(ctx context.Context, service string, header http.Header, body []byte) (response, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL+"/", bytes.NewReader(body))
	if err != nil {
		return response{}, nil, err
	}
	req.Header, req.Host = header, cmp.Or(c.Host, req.Host)
	key := aws.Credentials{AccessKeyID: cmp.Or(c.KeyID, "selftest"), SecretAccessKey: cmp.Or(c.Secret, "selftest")}
	sum := sha256.Sum256(body)
	const anyRegion = "us-east-1"
	if err := v4.NewSigner().SignHTTP(ctx, key, req, hex.EncodeToString(sum[:]), service, anyRegion, time.Now()); err != nil {
		return response{}, nil, err
	}
	resp, err := c.HTTP.Do(req)
	if err != nil {
		return response{}, nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err = io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	return response{resp.StatusCode, resp.Header}, body, err
}

// responseError is an error response of the SQS or SNS API, or of a proxy in front of them.
type responseError struct {
	action        string
	status        int
	code, message string
}

// Error implements error.
func (e *responseError) Error() string {
	return fmt.Sprintf("%s: %s: %s", e.action, cmp.Or(e.code, fmt.Sprint("HTTP ", e.status)), cmp.Or(e.message, http.StatusText(e.status)))
}

// resultOf returns the error that a response stands for, or nil. decodeErr is the error of decoding it into out.
func (c *AWSClient) resultOf(action string, status int, out awsResponse, decodeErr error) error {
	err := &responseError{action, status, out.Code, out.Message}
	switch {
	case status == http.StatusOK && decodeErr == nil:
		return nil
	case status == http.StatusOK:
		return fmt.Errorf("%s: invalid response: %w", action, decodeErr)
	case status != http.StatusForbidden && status != http.StatusUnauthorized:
		return err
	case c.KeyID == "":
		return &skipError{"this API needs a key, and none was given", fixKeys}
	case out.Code == "SignatureDoesNotMatch":
		return &diagnosedError{err, "check " + EnvSecret + ", this machine's clock, and that no proxy changes the Host header or the path"}
	case out.Code == "InvalidClientTokenId":
		return &diagnosedError{err, fixKeys}
	}
	return &skipError{err.Error(), fixKeys}
}

// diagnosedError is a rejected request with its own advice, such as for a key that was not accepted. Unlike a missing right,
// that fails the check, because the cause may be in the deployment.
type diagnosedError struct {
	error
	fix string
}
