package server_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// postSigned signs a form for one URL and sends it to another, as a proxy does that changes the host and the path.
func postSigned(t *testing.T, signedFor, sentTo, form string) string {
	t.Helper()
	r, err := http.NewRequest("POST", signedFor, strings.NewReader(form))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	key, hash := aws.Credentials{AccessKeyID: "KEY", SecretAccessKey: "secret"}, fmt.Sprintf("%x", sha256.Sum256([]byte(form)))
	if err := v4.NewSigner().SignHTTP(t.Context(), key, r, hash, "sqs", "us-east-1", time.Now()); err != nil {
		t.Fatal(err)
	}
	r.Host = ""
	if r.URL, err = url.Parse(sentTo); err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

func TestSignaturesForThePublicURL(t *testing.T) {
	const public, created, rejected = "https://queue.example/mq", "/mq/000000000000/q</QueueUrl>", "SignatureDoesNotMatch"
	keys := sqsauth.Keys{"KEY": {Secret: "secret", Rights: []rest.Right{rest.RightAdmin}}}
	s := startWith(t, server.Config{Access: server.Access{Keys: keys}, PublicURL: "https://queue.example:443/mq/"})
	for _, c := range []struct{ signedFor, path, want string }{
		{public, "/mq", created},
		{public, "/", created},
		{public + "/", "/mq/", created},
		{public + "/", "/", created},
		{public + "/000000000000/q", "/mq/000000000000/q", created},
		{public + "/000000000000/q", "/000000000000/q", created},
		{s.URL(), "/", created},
		{public + "/000000000000/other", "/000000000000/q", rejected},
		{"https://queue.example/other", "/", rejected},
		{"https://queue.example/", "/", rejected},
		{"https://other.example/mq", "/mq", rejected},
	} {
		if got := postSigned(t, c.signedFor, s.URL()+c.path, "Action=CreateQueue&QueueName=q"); !strings.Contains(got, c.want) {
			t.Errorf("signed for %s and sent to %s: got %s, want %s", c.signedFor, c.path, got, c.want)
		}
	}
}

func TestPathsWorkWithAndWithoutThePrefix(t *testing.T) {
	s := startWith(t, server.Config{PublicURL: "https://queue.example/mq", Console: true})
	for path, want := range map[string]string{
		"/v1/topics": "200 /v1/topics", "/mq/v1/topics": "200 /mq/v1/topics", "/mq/readyz": "200 /mq/readyz", "/mq/mq/readyz": "404 /mq/mq/readyz",
		"/": "200 /console/", "/mq": "200 /mq/console/", "/mq/": "200 /mq/console/", "/mq/console": "200 /mq/console/",
	} {
		r, err := http.NewRequest("GET", s.URL()+path, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		r.Host, r.Header = "queue.example", http.Header{"Accept": {"text/html, */*"}, "User-Agent": {"Mozilla/5.0"}}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if got := fmt.Sprint(resp.StatusCode, " ", resp.Request.URL.Path); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
	if got := call(http.DefaultClient, "GET", s.URL()+"/other/v1/topics", nil); !strings.Contains(got.body, "--public-url") {
		t.Errorf("an unknown prefix: got %+v, want a hint", got)
	}
}

func TestPublicURLAppliesToExistingSubscriptions(t *testing.T) {
	const public, topic = "https://queue.example/mq", "&TopicArn=arn:aws:sns:us-east-1:000000000000:t"
	records := memmeta.New(t)
	aws := func(s *server.Server, query string) string {
		r := call(http.DefaultClient, "GET", s.URL()+"/?Action="+query, nil)
		if r.status != http.StatusOK {
			t.Fatalf("%s: got %+v, want 200", query, r)
		}
		return r.body
	}
	before := start(t, server.Options{Meta: records})
	aws(before, "CreateQueue&QueueName=q")
	aws(before, "CreateTopic&Name=t")
	aws(before, "Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:q"+topic)
	if err := before.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	after := start(t, server.Options{Meta: records, Config: server.Config{PublicURL: public, Triggers: target.Options{BaseURL: "http://inner.example"}}})
	aws(after, "Publish&Message=hello"+topic)
	got := aws(after, "ReceiveMessage&QueueUrl=q&WaitTimeSeconds=20")
	for _, link := range []string{public + "/?Action=Unsubscribe", public + "/SimpleNotificationService-"} {
		if !strings.Contains(got, link) {
			t.Errorf("got %s, want the link %s", got, link)
		}
	}
}

func TestPublicURLIsValidated(t *testing.T) {
	validate := func(public string) error {
		return (&server.Config{Access: server.Access{Listen: server.DefaultListen}, PublicURL: public}).Validate()
	}
	for public := range strings.FieldsSeq("http://q http://[::1]:80/ https://q.example:8443/a/b.c-d_e~/ https://q/queue https://q/v1/spillway https://q/consoles") {
		if err := validate(public); err != nil {
			t.Errorf("%s: %v", public, err)
		}
	}
	for public := range strings.FieldsSeq("q.example /mq ftp://q https:// http://0.0.0.0:80 https://u:hush@q https://u:hush@q:x https://q? https://q/#x " +
		"https://q// https://q/a//b https://q/a/../b https://q/a%2Fb https://q/ä https://q/v1 https://q/v1/topics/x https://q/console https://q/metrics https://q/peer") {
		if err := validate(public); !queue.Is(err, queue.KindInvalid) || strings.Contains(err.Error(), "hush") {
			t.Errorf("%s: got %v, want Invalid and no password", public, err)
		}
	}
}
