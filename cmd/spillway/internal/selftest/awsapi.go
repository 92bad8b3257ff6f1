package selftest

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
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

// AWSClient calls the SQS and SNS APIs with the query protocol, which both share.
type AWSClient struct {
	URL  string
	HTTP *http.Client
	// KeyID and Secret may be empty, because a server without tokens and keys accepts any signature.
	KeyID, Secret string
	// Output is the stack output that Reachable turned into URL, if any.
	Output string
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

// asReceived returns req as the server will see it, sharing its headers. An emulator removes its own path, and passes a
// function URL's host to the function.
func (c *AWSClient) asReceived(req *http.Request) *http.Request {
	if !strings.HasPrefix(req.URL.Path, "/_aws/") {
		return req
	}
	received := *req
	received.URL = &url.URL{Scheme: req.URL.Scheme, Host: req.URL.Host, Path: "/"}
	if output, err := url.Parse(c.Output); err == nil && IsFunctionURL(c.Output) {
		received.Host = output.Hostname()
	}
	return &received
}

// call sends one action. parameters alternates between names and values.
func (c *AWSClient) call(ctx context.Context, service, action string, parameters ...string) (out awsResponse, _ error) {
	form := url.Values{"Action": {action}, "Version": {map[string]string{"sqs": "2012-11-05", "sns": "2010-03-31"}[service]}}
	for i := 0; i+1 < len(parameters); i += 2 {
		form.Set(parameters[i], parameters[i+1])
	}
	body := form.Encode()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL+"/", strings.NewReader(body))
	if err != nil {
		return out, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	key := aws.Credentials{AccessKeyID: cmp.Or(c.KeyID, "selftest"), SecretAccessKey: cmp.Or(c.Secret, "selftest")}
	sum := sha256.Sum256([]byte(body))
	const anyRegion = "us-east-1"
	if err := v4.NewSigner().SignHTTP(ctx, key, c.asReceived(req), hex.EncodeToString(sum[:]), service, anyRegion, time.Now()); err != nil {
		return out, err
	}
	resp, err := c.HTTP.Do(req)
	if err != nil {
		return out, fmt.Errorf("%s: %w", action, err)
	}
	defer func() { _ = resp.Body.Close() }()
	err = xml.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&out)
	if resp.StatusCode != http.StatusOK {
		return out, c.errorOf(action, resp.StatusCode, out)
	}
	if err != nil {
		return out, fmt.Errorf("%s: invalid response: %w", action, err)
	}
	return out, nil
}

func (c *AWSClient) errorOf(action string, status int, out awsResponse) error {
	err := fmt.Errorf("%s: %s: %s", action, cmp.Or(out.Code, fmt.Sprint("HTTP ", status)), cmp.Or(out.Message, http.StatusText(status)))
	switch {
	case status != http.StatusForbidden && status != http.StatusUnauthorized:
		return err
	case c.KeyID == "":
		return &skipError{"this API needs a key, and none was given", fixKeys}
	case out.Code == "SignatureDoesNotMatch":
		return &keyError{err, "check " + EnvSecret + ", this machine's clock, and that no proxy changes the Host header or the path"}
	case out.Code == "InvalidClientTokenId":
		return &keyError{err, fixKeys}
	}
	return &skipError{err.Error(), fixKeys}
}

// keyError means that the given key was not accepted. Unlike a missing right, that fails the check, because the cause may
// be in the deployment.
type keyError struct {
	error
	fix string
}

// receive waits for a message with the given body, and deletes it.
func (c *AWSClient) receive(ctx context.Context, queueURL, body string) error {
	for {
		got, err := c.call(ctx, "sqs", "ReceiveMessage", "QueueUrl", queueURL, "WaitTimeSeconds", "1")
		switch {
		case err != nil:
			return err
		case got.Receipt == "":
			continue
		case got.Body != body:
			return errWrongBody
		}
		_, err = c.call(ctx, "sqs", "DeleteMessage", "QueueUrl", queueURL, "ReceiptHandle", got.Receipt)
		return err
	}
}

func (p *probe) createQueue(ctx context.Context) (queueURL string, _ error) {
	if p.AWS == nil {
		return "", &skipError{"this endpoint does not serve the SQS and SNS APIs", "deploy with the setting sqsKeys, pass --stack, and " + fixKeys}
	}
	if strings.Contains(p.topic, ".") {
		return "", &skipError{"the name of a queue cannot contain a dot", "use a token and a key that allow a --prefix without a dot"}
	}
	err := p.create(ctx, p.topic, func(ctx context.Context) error {
		out, err := p.AWS.call(ctx, "sqs", "CreateQueue", "QueueName", p.topic)
		queueURL = out.QueueURL
		return err
	}, p.orNatively(p.topic, func(ctx context.Context) error {
		_, err := p.AWS.call(ctx, "sqs", "DeleteQueue", "QueueUrl", queueURL)
		return err
	}))
	return queueURL, err
}

// orNatively returns a removal that falls back to the native API, which works even if the SQS API is what failed.
func (p *probe) orNatively(topic string, remove func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if remove(ctx) == nil {
			return nil
		}
		return p.deleteTopic(ctx, topic)
	}
}

func (p *probe) checkSQS(ctx context.Context) error {
	queueURL, err := p.createQueue(ctx)
	if err != nil {
		return err
	}
	body := rand.Text()
	if _, err := p.AWS.call(ctx, "sqs", "SendMessage", "QueueUrl", queueURL, "MessageBody", body); err != nil {
		return err
	}
	return p.AWS.receive(ctx, queueURL, body)
}

func (p *probe) checkSNS(ctx context.Context) error {
	queueURL, err := p.createQueue(ctx)
	if err != nil {
		return err
	}
	queueARN, err := p.AWS.call(ctx, "sqs", "GetQueueAttributes", "QueueUrl", queueURL, "AttributeName.1", "QueueArn")
	if err != nil {
		return err
	}
	var topicARN string
	err = p.create(ctx, p.topic+".sns", func(ctx context.Context) error {
		out, err := p.AWS.call(ctx, "sns", "CreateTopic", "Name", p.topic)
		topicARN = out.TopicARN
		return err
	}, p.orNatively(p.topic+".sns", func(ctx context.Context) error {
		_, err := p.AWS.call(ctx, "sns", "DeleteTopic", "TopicArn", topicARN)
		return err
	}))
	if err != nil {
		return err
	}
	if _, err := p.AWS.call(ctx, "sns", "Subscribe", "TopicArn", topicARN, "Protocol", "sqs", "Endpoint", queueARN.Attribute,
		"Attributes.entry.1.key", "RawMessageDelivery", "Attributes.entry.1.value", "true"); err != nil {
		return err
	}
	body := rand.Text()
	if _, err := p.AWS.call(ctx, "sns", "Publish", "TopicArn", topicARN, "Message", body); err != nil {
		return err
	}
	return p.AWS.receive(ctx, queueURL, body)
}
