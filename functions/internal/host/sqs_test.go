package host_test

import (
	"crypto/sha256"
	"encoding/base64"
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
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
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
	faketime.Test(t, func(t *testing.T) {
		const keys = `{"SecretString":"[a]\naws_access_key_id=A\naws_secret_access_key=hush\nrights=admin"}`
		for _, c := range []struct {
			arn            string
			status         int
			response, used string
			reads          int32
			want           string
		}{
			{"arn", 200, keys, "hush", 1, "https://queues.example/123456789012/jobs"},
			{"arn", 200, keys, "wrong", 1, "InvalidSignature"},
			{"", 200, keys, "hush", 0, "AccessDenied"},
			{"arn", 200, `{"SecretString":"hush"}`, "hush", 1, "UnrecognizedClient"},
			{"arn", 400, `{"__type":"ResourceNotFoundException"}`, "hush", 1, "UnrecognizedClient"},
			{"arn", 400, `{"__type":"ThrottlingException"}`, "hush", 3, "ServiceUnavailable"},
			{"arn", 502, "", "hush", 3, "ServiceUnavailable"},
		} {
			var reads atomic.Int32
			secrets := memnet.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				reads.Add(1)
				w.WriteHeader(c.status)
				_, _ = io.WriteString(w, c.response)
			}))
			own, log := newHost(t)
			h := sqshost.API(own.Host, host.Config{Account: "123456789012", SQSKeys: c.arn, SecretsURL: secrets.URL, AWS: aws.Config{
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
	})
}

// throughURL converts a signed request to the event of a function URL without authentication. It joins repeated headers,
// adds its own, encodes a form in base64, and turns + in the query into a space.
func throughURL(r *http.Request, body string) events.APIGatewayV2HTTPRequest {
	e := atURL("", r.Method, r.URL.EscapedPath()+"?"+strings.ReplaceAll(r.URL.RawQuery, "+", " "), body)
	e.RequestContext.AccountID = "anonymous"
	e.Headers = map[string]string{"host": r.Host, "x-forwarded-proto": "https", "x-forwarded-port": "443"}
	for name, values := range r.Header {
		e.Headers[strings.ToLower(name)] = strings.Join(values, ",")
	}
	e.Headers["x-amzn-trace-id"] = "Root=1-replaced"
	if cookie := r.Header.Get("Cookie"); cookie != "" {
		e.Cookies = strings.Split(cookie, "; ")
	}
	if r.Header.Get("X-Amz-Target") == "" {
		e.Body, e.IsBase64Encoded = base64.StdEncoding.EncodeToString([]byte(body)), true
	}
	return e
}

func TestSQSAtFunctionURL(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		secrets := memnet.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"SecretString":"[a]\naws_access_key_id=A\naws_secret_access_key=hush\nrights=admin"}`)
		}))
		start := func(settings map[string]string) *host.API {
			return sqshost.API(newURLFunction(t, "sqs", settings).Host, host.Config{Account: "000000000000", SQSKeys: "arn", SecretsURL: secrets.URL, AWS: aws.Config{
				Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""), HTTPClient: secrets.Client(),
			}})
		}
		const origin, jobs = "https://abc.lambda-url.us-east-1.on.aws", "/000000000000/jobs"
		signed := func(secret, method, target, action, body string) events.APIGatewayV2HTTPRequest {
			r := httptest.NewRequestWithContext(t.Context(), method, origin+target, strings.NewReader(body))
			r.Header = http.Header{
				"Content-Type": {"application/x-www-form-urlencoded"}, "X-Repeated": {"a", "b, c"}, "Cookie": {"a=1; b=2"}, "X-Amzn-Trace-Id": {"Root=1-own"},
			}
			if action != "" {
				r.Header.Set("Content-Type", "application/x-amz-json-1.0")
				r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
			}
			query, hash := r.URL.RawQuery, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
			key := aws.Credentials{AccessKeyID: "A", SecretAccessKey: secret}
			if err := v4.NewSigner().SignHTTP(t.Context(), key, r, hash, "sqs", "us-east-1", time.Now()); err != nil {
				t.Fatal(err)
			}
			r.URL.RawQuery = query
			if secret == "" { // the signer rewrites the query in its canonical form
				r.Header.Del("Authorization")
			}
			return throughURL(r, body)
		}
		h := start(map[string]string{"SPILLWAY_URL_ADMINS": "*"})
		for _, c := range []struct {
			secret, method, target, action, body string
			status                               int
			want                                 string
		}{
			{"hush", "POST", "/", "CreateQueue", `{"QueueName":"jobs"}`, 200, origin + jobs},
			{"hush", "GET", jobs + "?MessageBody=a+b%20c%2Bd%2F%C3%BC&Action=SendMessage&Version", "", "", 200, "<MessageId>"},
			{"hush", "POST", jobs + "/", "", "Action=ReceiveMessage", 200, "a b c+d/ü"},
			{"hush", "POST", "/queue/jobs", "", "Action=SendMessage&MessageBody=a", 200, "<MessageId>"},
			{"hush", "POST", "/queue/us-east-1" + jobs, "SendMessage", `{"MessageBody":"a"}`, 200, `"MessageId"`},
			{"", "POST", "/queue/jobs", "", "Action=PurgeQueue", 403, "MissingAuthenticationToken"},
			{"hush", "POST", "/222222222222/jobs", "", "Action=DeleteQueue", 400, "NonExistentQueue"},
			{"wrong", "POST", "/", "ListQueues", `{}`, 403, "InvalidSignature"},
			{"", "POST", "/", "ListQueues", `{}`, 403, "MissingAuthenticationToken"},
			{"hush", "GET", "/v1/topics?Action=ListQueues", "", "", 404, ""},
			{"hush", "POST", "/v1/topics/jobs/purge", "ListQueues", `{}`, 404, ""},
			{"hush", "GET", "/healthz", "", "", 404, ""},
			{"hush", "DELETE", jobs + "?Action=DeleteQueue", "", "", 404, ""},
		} {
			if a := call(t, h, signed(c.secret, c.method, c.target, c.action, c.body)); a.StatusCode != c.status || !strings.Contains(a.Body, c.want) {
				t.Errorf("%+v: %d %s", c, a.StatusCode, a.Body)
			}
		}
		off := start(map[string]string{"SPILLWAY_FUNCTION_URL": ""})
		if a := call(t, off, signed("hush", "POST", "/", "ListQueues", `{}`)); a.StatusCode != http.StatusForbidden {
			t.Errorf("without the option: %d %s", a.StatusCode, a.Body)
		}
	})
}
