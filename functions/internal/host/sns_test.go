package host_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/sqshost"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const ordersTopic = "&TopicArn=arn:aws:sns:us-east-1:000000000000:orders"

// snsFunction is an instance of the sqs function.
type snsFunction struct {
	*host.API
	t *testing.T
}

func (a *account) startSNS() snsFunction {
	secrets := memnet.Serve(a.t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"SecretString":"[a]\naws_access_key_id=A\naws_secret_access_key=hush\nrights=admin"}`)
	}))
	return snsFunction{sqshost.API(a.start("sqs", io.Discard).Host, host.Config{SQSKeys: "arn", SecretsURL: secrets.URL, AWS: aws.Config{
		Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""), HTTPClient: secrets.Client(),
	}}), a.t}
}

// post sends a signed request, and expects the response to contain want.
func (f snsFunction) post(service, action, want string) {
	f.t.Helper()
	body := "Action=" + action
	r := httptest.NewRequestWithContext(f.t.Context(), "POST", "https://queues.example/", strings.NewReader(body))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	key, hash := aws.Credentials{AccessKeyID: "A", SecretAccessKey: "hush"}, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
	if err := v4.NewSigner().SignHTTP(f.t.Context(), key, r, hash, service, "us-east-1", time.Now()); err != nil {
		f.t.Fatal(err)
	}
	f.expect(throughURL(r, body), want)
}

// get sends a request without credentials, both to the function URL and through API Gateway.
func (f snsFunction) get(target, want string) {
	f.t.Helper()
	e := throughURL(httptest.NewRequestWithContext(f.t.Context(), "GET", "https://queues.example"+target, http.NoBody), "")
	f.expect(e, want)
	e.RouteKey = "GET /"
	if name := e.RawPath[1:]; name != "" {
		e.RouteKey, e.PathParameters = "GET /{account}", map[string]string{"account": name}
	}
	f.expect(e, want)
}

func (f snsFunction) expect(e events.APIGatewayV2HTTPRequest, want string) {
	f.t.Helper()
	if got := call(f.t, f.API, e); !strings.Contains(got.Body, want) {
		f.t.Fatalf("route %s: %d %s, want %s", e.RouteKey, got.StatusCode, got.Body, want)
	}
}

func TestPublishWakesNewSubscriberWithoutTick(t *testing.T) {
	inAccount(t, func(_ *testing.T, a *account) {
		admin, publisher := a.startSNS(), a.startSNS()
		admin.post("sqs", "CreateQueue&QueueName=jobs", "<QueueUrl>")
		admin.post("sns", "CreateTopic&Name=orders", "<TopicArn>")
		publisher.post("sns", "Publish&Message=early"+ordersTopic, "<MessageId>") // caches the topic without a subscriber
		admin.post("sns", "Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:jobs"+ordersTopic, "<SubscriptionArn>")
		time.Sleep(500 * time.Millisecond) // for the dispatcher that Subscribe wakes
		publisher.post("sns", "Publish&Message=late"+ordersTopic, "<MessageId>")
		admin.post("sqs", "ReceiveMessage&WaitTimeSeconds=3&QueueUrl=https://queues.example/000000000000/jobs",
			"https://queues.example"+snsmsg.CertificatePrefix)
	})
}

func TestHTTPSubscriberNeedsNoCredentials(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.losing.Store(true) // no dispatcher runs, so neither address is called
		f := a.startSNS()
		f.post("sns", "CreateTopic&Name=orders", "<TopicArn>")
		f.post("sns", "Subscribe&Protocol=http&Endpoint=http://127.0.0.3/"+ordersTopic, "<Error>")
		f.post("sns", "Subscribe&Protocol=http&Endpoint=http://127.0.0.2/"+ordersTopic, "pending confirmation")
		signer, err := new(snsmsg.Keyring).LoadOrCreate(t.Context(), a.deps.Meta, a.deps.IDs)
		if err != nil {
			t.Fatal(err)
		}
		m, err := f.System.Catalog.Reload(t.Context(), "orders.sns")
		if err != nil {
			t.Fatal(err)
		}
		const confirm = "/?Action=ConfirmSubscription" + ordersTopic + "&Token="
		f.get(signer.CertificatePath, string(signer.Certificate))
		f.get(confirm+"wrong", "InvalidParameter")
		f.get(confirm+signer.ConfirmationToken(m.Triggered()[0].Trigger), "<SubscriptionArn>")
		f.get("/?Action=ListTopics", "MissingAuthenticationToken")
		f.get("/metrics", "404 page not found")
	})
}

func TestFunctionSubscriberNeedsOnlyTheDispatchersPermission(t *testing.T) {
	const subscribe = "Subscribe" + ordersTopic + "&Protocol=lambda&Endpoint=arn:aws:lambda:eu-west-1:000000000000:function:"
	inAccount(t, func(t *testing.T, a *account) {
		f := a.startSNS()
		f.post("sns", "CreateTopic&Name=orders", "<TopicArn>")
		f.post("sns", subscribe+"denied", "aws lambda add-permission")
		f.post("sns", subscribe+"billing", "<SubscriptionArn>")
		f.post("sns", "Publish&Message=m"+ordersTopic, "<MessageId>")
		a.running.Wait()
		if got := a.handled.Load(); got != 1 {
			t.Errorf("the function received %d records, want 1", got)
		}
	})
}

func TestGetCallerIdentityNamesTheKey(t *testing.T) {
	inAccount(t, func(_ *testing.T, a *account) {
		f := a.startSNS()
		f.post("sts", "GetCallerIdentity&Version=2011-06-15", "<Arn>arn:aws:iam::000000000000:user/a</Arn>")
		f.post("sts", "AssumeRole&Version=2011-06-15", "supports only GetCallerIdentity")
		f.get("/?Action=GetCallerIdentity", "MissingAuthenticationToken")
	})
}

// The test runs in real time, because the subscriber listens on a socket.
func TestSQSFunctionSendsUnsubscribeConfirmation_Slow(t *testing.T) {
	t.Parallel()
	received := make(chan snsmsg.Envelope, 1)
	subscriber := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var e snsmsg.Envelope
		if err := json.NewDecoder(r.Body).Decode(&e); err != nil {
			t.Error(err)
		}
		received <- e
	}))
	defer subscriber.Close()
	a := newAccount(t)
	defer a.running.Wait()
	a.losing.Store(true) // no dispatcher runs
	a.env = map[string]string{"SPILLWAY_WEBHOOK_ALLOW": "localhost"}
	f := a.startSNS()
	f.post("sns", "CreateTopic&Name=orders", "<TopicArn>")
	f.post("sns", "Subscribe&Protocol=http&Endpoint="+subscriber.URL+ordersTopic, "pending confirmation")
	signer, err := new(snsmsg.Keyring).LoadOrCreate(t.Context(), a.deps.Meta, a.deps.IDs)
	if err != nil {
		t.Fatal(err)
	}
	m, err := f.System.Catalog.Reload(t.Context(), "orders.sns")
	if err != nil {
		t.Fatal(err)
	}
	const confirm = "ConfirmSubscription" + ordersTopic + "&Token="
	sub := m.Triggered()[0]
	arn := "&SubscriptionArn=arn:aws:sns:us-east-1:000000000000:orders:" + sub.Name
	f.post("sns", confirm+signer.ConfirmationToken(sub.Trigger), sub.Name)

	f.post("sns", "Unsubscribe"+arn, "<UnsubscribeResponse")
	e := wait.Receive(t, "the UnsubscribeConfirmation", received)
	f.get(strings.TrimPrefix(e.SubscribeURL, "https://queues.example"), "An admin has removed this subscription")
	f.post("sns", confirm+e.Token, sub.Name)
	f.post("sns", "GetSubscriptionAttributes"+arn, "<key>PendingConfirmation</key><value>false</value>")
}
