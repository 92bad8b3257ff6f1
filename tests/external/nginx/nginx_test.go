//go:build postgres

package nginx_test

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestBehindNginx(t *testing.T) {
	binary := process.Build(t)
	for name, l := range map[string]layout{
		"no setting":       {},
		"public URL":       {publicURL: true},
		"prefix passed on": {publicURL: true, prefix: "/mq", edits: []string{"location / {", "location /mq {"}},
		"prefix removed, and no headers": {publicURL: true, prefix: "/mq", edits: []string{
			"location / {", "location /mq { rewrite ^/mq/?(.*) /$1 break;",
			"proxy_set_header Host $http_host;", "", "proxy_set_header X-Forwarded-Proto $scheme;", "",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			d := deploy(t, binary, l)
			d.roundTrip("many", lines(5000, 1000))
			d.roundTrip("large", lines(1, 2_000_000))
			d.checkSQS(1 << 20)
			d.checkSmallRequests()
		})
		t.Run(name+", with default limits", func(t *testing.T) {
			l.edits = append(slices.Clone(l.edits), "client_max_body_size 0;", "", "proxy_request_buffering off;", "")
			d := deploy(t, binary, l)
			d.roundTrip("many", lines(5000, 1000))
			d.wantContains(string(must(os.ReadFile(d.accessLog))), `" 413 `) // otherwise no batch had to be split
			_, stderr, err := d.try(lines(1, 2_000_000), "produce", "large", "--create")
			if err == nil {
				t.Error("a message of 2 MB passed nginx's limit of 1 MB")
			}
			d.wantContains(stderr, "client_max_body_size")
			d.checkSQS(256 << 10)
			d.checkSmallRequests()
		})
	}
}

func (d *deployment) checkSmallRequests() {
	d.checkReferences()
	d.checkLongPoll()
	d.checkSNSLinks()
	d.wantContains(d.request("GET", d.url+"/", "", "Accept", "text/html", "User-Agent", "Mozilla/5.0"), "200 OK "+d.url+"/console/\n")
}

// lines returns random text, so that compression cannot bring it below a limit.
func lines(n, size int) string {
	var b strings.Builder
	random := make([]byte, size)
	for range n {
		_, _ = rand.Read(random)
		b.WriteString(base64.StdEncoding.EncodeToString(random)[:size] + "\n")
	}
	return b.String()
}

// roundTrip sends each line as a message, and receives them all.
func (d *deployment) roundTrip(topic, input string) {
	d.Helper()
	d.run(input, "produce", topic, "--create")
	got := d.run("", "consume", topic, "s", "--create")
	if !slices.Equal(slices.Sorted(strings.Lines(got)), slices.Sorted(strings.Lines(input))) {
		d.Errorf("%s: the %d messages that arrived differ from the %d that were sent", topic, strings.Count(got, "\n"), strings.Count(input, "\n"))
	}
}

func (d *deployment) checkReferences() {
	body := lines(1, 500_000)
	d.run(body, "produce", "references", "--create", "--by-reference")
	must(d.client.CreateSubscription(d.Context(), "references", "s", client.SubscriptionConfig{}))
	claimed := must(d.client.Claim(d.Context(), "references", "s", client.ClaimOptions{ByReference: true}))
	if len(claimed) != 1 || string(must(claimed[0].Bytes(d.Context())))+"\n" != body {
		d.Errorf("claimed %d messages by reference, want the one that was uploaded", len(claimed))
	}
	for _, method := range []string{"PUT ", "GET "} {
		// nginx logs a request only after it has sent the response.
		request := method + strings.TrimPrefix(d.url, d.origin) + "/v1/objects/"
		wait.For(d, "nginx to log "+request, func() bool { return strings.Contains(string(must(os.ReadFile(d.accessLog))), request) })
	}
}

func (d *deployment) checkLongPoll() {
	must(d.client.CreateTopic(d.Context(), "polled", client.TopicConfig{}))
	must(d.client.CreateSubscription(d.Context(), "polled", "s", client.SubscriptionConfig{}))
	time.AfterFunc(300*time.Millisecond, func() {
		must(d.client.Produce(d.Context(), "polled", []client.Message{{Body: []byte("late")}}, client.Guard{}))
	})
	if got := must(d.client.Claim(d.Context(), "polled", "s", client.ClaimOptions{Wait: queue.MaxWait})); len(got) != 1 {
		d.Errorf("the long poll returned %d messages, want 1", len(got))
	}
}

func (d *deployment) awsConfig() aws.Config {
	return aws.Config{
		Region: "us-east-1", BaseEndpoint: &d.url, HTTPClient: d.http, Credentials: credentials.NewStaticCredentialsProvider(keyID, keySecret, ""),
	}
}

func (d *deployment) checkSQS(size int) {
	c, body := sqs.NewFromConfig(d.awsConfig()), lines(1, size-1)
	url := must(c.CreateQueue(d.Context(), &sqs.CreateQueueInput{QueueName: new("jobs")})).QueueUrl
	if want := d.url + "/000000000000/jobs"; *url != want {
		d.Errorf("the queue's URL is %s, want %s", *url, want)
	}
	must(c.SendMessage(d.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: &body}))
	got := must(c.ReceiveMessage(d.Context(), &sqs.ReceiveMessageInput{QueueUrl: url, WaitTimeSeconds: 20})).Messages
	if len(got) != 1 || *got[0].Body != body {
		d.Errorf("received %d messages, want the one that was sent", len(got))
	}

	// Other SDKs post to the endpoint without adding a slash, or to the queue's URL.
	for address, form := range map[string]string{d.url: "Action=ListQueues", *url: "Action=ListQueueTags"} {
		r := must(http.NewRequestWithContext(d.Context(), "POST", address, strings.NewReader(form)))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		key, hash := aws.Credentials{AccessKeyID: keyID, SecretAccessKey: keySecret}, fmt.Sprintf("%x", sha256.Sum256([]byte(form)))
		if err := v4.NewSigner().SignHTTP(d.Context(), key, r, hash, "sqs", "us-east-1", time.Now()); err != nil {
			d.Fatal(err)
		}
		d.wantContains(d.send(r), "200 OK "+address+"\n")
	}
}

func (d *deployment) checkSNSLinks() {
	type envelope struct{ SubscribeURL, SigningCertURL, UnsubscribeURL string }
	received := make(chan envelope, 10)
	subscriber := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var e envelope
		if err := json.NewDecoder(r.Body).Decode(&e); err != nil {
			d.Error(err)
		}
		received <- e
	}))
	defer subscriber.Close()
	next := func() (e envelope) {
		select {
		case e = <-received:
		case <-time.After(wait.Limit):
			d.Fatal("the subscriber received nothing")
		}
		return e
	}

	c := sns.NewFromConfig(d.awsConfig())
	topic := must(c.CreateTopic(d.Context(), &sns.CreateTopicInput{Name: new("events")})).TopicArn
	must(c.Subscribe(d.Context(), &sns.SubscribeInput{TopicArn: topic, Protocol: new("http"), Endpoint: &subscriber.URL}))
	d.wantContains(d.request("GET", next().SubscribeURL, ""), "200 OK "+d.url+"/?Action=ConfirmSubscription")
	must(c.Publish(d.Context(), &sns.PublishInput{TopicArn: topic, Message: new("hello")}))
	notification := next()
	d.wantContains(notification.UnsubscribeURL, d.url+"/?Action=Unsubscribe")
	d.wantContains(notification.SigningCertURL, d.url+"/SimpleNotificationService-")
	d.wantContains(d.request("GET", notification.SigningCertURL, ""), "BEGIN CERTIFICATE")
}

func TestLongestPollThroughNginx(t *testing.T) {
	d := deploy(t, process.Build(t), layout{})
	d.run("", "topic", "create", "idle")
	d.run("", "subscription", "create", "idle", "s")
	started := time.Now()
	poll := fmt.Sprintf(`{"wait":%v}`, queue.MaxWait.Seconds())
	got := d.request("POST", d.url+"/v1/topics/idle/subscriptions/s/claims", poll, "Authorization", "Bearer "+token, "Content-Type", "application/json")
	if waited := time.Since(started); !strings.HasPrefix(got, "20") || waited < queue.MaxWait-time.Second {
		t.Errorf("got %s after %v, want an empty success after %v", got, waited, queue.MaxWait)
	}
}

func TestBasicAuthenticationOfNginx(t *testing.T) {
	_, location := guideBlocks(t)
	users := writeFile(t, "users", "operator:{PLAIN}"+password+"\n")
	d := deploy(t, process.Build(t), layout{publicURL: true, edits: []string{
		"location / {", location + "location / {", "/etc/nginx/queue.htpasswd", users, "Bearer TOKEN", "Bearer " + token,
	}})
	d.run("", "topic", "create", "orders") // programs still use their own token
	basic := "Basic " + base64.StdEncoding.EncodeToString([]byte("operator:"+password))
	for _, c := range []struct{ method, path, authorization, site, want string }{
		{"GET", "/staff/console/", "", "none", "401 "},
		{"GET", "/staff/v1/topics", "", "same-origin", "401 "},
		{"GET", "/v1/topics", basic, "same-origin", "401 "},
		{"GET", "/staff/console/", basic, "cross-site", "200 "},
		{"GET", "/staff/v1/topics", basic, "same-origin", "200 "},
		{"POST", "/staff/v1/topics/orders/pause", basic, "same-origin", "200 "},
		{"POST", "/staff/v1/topics/orders/resume", basic, "cross-site", "403 "},
		{"POST", "/staff/v1/topics/orders/resume", basic, "same-site", "403 "},
	} {
		if got := d.request(c.method, d.origin+c.path, "", "Authorization", c.authorization, "Sec-Fetch-Site", c.site); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: got %.300s", c, got)
		}
	}
}
