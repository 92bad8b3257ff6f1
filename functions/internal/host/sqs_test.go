package host_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/sqshost"
)

// createQueue returns a signed SQS CreateQueue request.
func createQueue(t *testing.T, method, path, secret string) events.APIGatewayV2HTTPRequest {
	const body = `{"QueueName":"jobs"}`
	r := httptest.NewRequestWithContext(t.Context(), method, "https://queues.example"+path, strings.NewReader(body))
	r.Header.Set("X-Amz-Target", "AmazonSQS.CreateQueue")
	key := aws.Credentials{AccessKeyID: "A", SecretAccessKey: secret}
	if err := v4.NewSigner().SignHTTP(t.Context(), key, r, fmt.Sprintf("%x", sha256.Sum256([]byte(body))), "sqs", "us-east-1", time.Now()); err != nil {
		t.Fatal(err)
	}
	e := event(method, path, body, map[string]string{"host": r.Host, "x-forwarded-proto": "https"})
	for name := range r.Header {
		e.Headers[strings.ToLower(name)] = r.Header.Get(name)
	}
	return e
}

func TestSQSFunction(t *testing.T) {
	const keys = `{"SecretString":"[a]\naws_access_key_id=A\naws_secret_access_key=hush\nrights=admin"}`
	for _, c := range []struct {
		arn            string
		status         int
		response, used string
		reads          int32
		want           string
	}{
		{"arn", 200, keys, "hush", 1, "https://queues.example/000000000000/jobs"},
		{"arn", 200, keys, "wrong", 1, "InvalidSignature"},
		{"", 200, keys, "hush", 0, "AccessDenied"},
		{"arn", 200, `{"SecretString":"hush"}`, "hush", 1, "UnrecognizedClient"},
		{"arn", 400, `{"__type":"ResourceNotFoundException"}`, "hush", 1, "UnrecognizedClient"},
		{"arn", 400, `{"__type":"ThrottlingException"}`, "hush", 3, "ServiceUnavailable"},
		{"arn", 502, "", "hush", 3, "ServiceUnavailable"},
	} {
		var reads atomic.Int32
		secrets := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			reads.Add(1)
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.response)
		}))
		t.Cleanup(secrets.Close)
		own, log := newHost(t)
		h := sqshost.API(own.Host, host.Config{SQSKeys: c.arn, SecretsURL: secrets.URL, AWS: aws.Config{
			Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""), HTTPClient: secrets.Client(),
		}})
		if a := call(t, h, createQueue(t, "POST", "/", c.used)); !strings.Contains(a.Body, c.want) || reads.Load() != c.reads {
			t.Errorf("%+v: %d %s after %d reads", c, a.StatusCode, a.Body, reads.Load())
		}
		for _, path := range []string{"/v1/topics", "/v1/events", "/000000000000/../v1/topics", "/v1/topics/jobs/purge"} {
			for _, method := range []string{"GET", "POST"} {
				if a := call(t, h, createQueue(t, method, path, c.used)); a.StatusCode != http.StatusNotFound {
					t.Errorf("%s %s: %d %s", method, path, a.StatusCode, a.Body)
				}
			}
		}
		if strings.Contains(log.String(), "hush") {
			t.Errorf("the secret is in the log: %s", log)
		}
	}
}
