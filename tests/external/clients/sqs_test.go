//go:build clients

package clients

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

// kombu's tests hard-code these credentials.
const accessKey, signingKey = "TestUsername", "TestPassword"

// awsKeys is the file of --aws-keys.
const awsKeys = "[clients]\nrights = admin\naws_access_key_id = " + accessKey + "\naws_secret_access_key = " + signingKey

// sqsServer starts a server that verifies signatures. It returns the URL and the result of awsEnvironment.
func sqsServer(t *testing.T) (url string, env []string) {
	t.Helper()
	url = serveWith(t, "--aws-keys", awsKeys, "--webhook-allow", "localhost").URL()
	return url, awsEnvironment(t, url)
}

// awsEnvironment returns an environment that points AWS clients to url only.
func awsEnvironment(t *testing.T, url string) []string {
	t.Helper()
	outside := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("a client tried to call %s", r.Host)
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(outside.Close)
	return []string{
		"https_proxy=" + outside.URL, "no_proxy=127.0.0.1",
		"AWS_ENDPOINT_URL=" + url, "AWS_ACCESS_KEY_ID=" + accessKey, "AWS_SECRET_ACCESS_KEY=" + signingKey,
		"AWS_REGION=us-east-1", "AWS_DEFAULT_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true",
		"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull,
	}
}

func TestSQS(t *testing.T) {
	t.Parallel()
	url, env := sqsServer(t)
	runSQSClients(t, url, env)
}

func TestSQSExtendedClient(t *testing.T) {
	t.Parallel()
	_, python, _ := installed(t)
	run(t, "sqs", []string{python + "/python", "with_extended_client.py"}, extendedClientEnvironment(t)...)
}

// extendedClientEnvironment starts a server, and a bucket for the bodies of an Extended Client.
func extendedClientEnvironment(t *testing.T) []string {
	t.Helper()
	_, env := sqsServer(t)
	handler, _ := fakes3.New(t)
	bucket := fakes3.Serve(t, handler)
	return append(env, "AWS_ENDPOINT_URL_S3="+bucket.Endpoint, "BUCKET="+bucket.Name)
}

// runSQSClients runs the programs of sqs/, which check what they get, side by side on one endpoint.
func runSQSClients(t *testing.T, url string, env []string) {
	tools, python, node := installed(t)
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("sqs")); err != nil {
		t.Fatal(err)
	}
	for name, command := range map[string][]string{
		"cli":         {"env", "PATH=" + python + ":" + os.Getenv("PATH"), "bash", "with_cli.sh"},
		"boto3":       {"env", "PROTOCOL=json", python + "/python", "with_boto3.py"},
		"boto3-query": {"env", "PROTOCOL=query", "PYTHONPATH=" + tools + "/query", python + "/python", "with_boto3.py"},
		"celery":      {python + "/python", "with_celery.py"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, dir, command, env...)
		})
	}
	t.Run("javascript", func(t *testing.T) {
		t.Parallel()
		run(t, dir, []string{"ln", "-s", node, "node_modules"})
		compile(t, dir)
		run(t, dir, []string{"node", "with_javascript.mjs"}, env...)
	})
	t.Run("go", func(t *testing.T) {
		t.Parallel()
		withGo(t, sqs.New(sqs.Options{
			BaseEndpoint: &url, Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider(accessKey, signingKey, ""),
		}))
	})
}

func withGo(t *testing.T, c *sqs.Client) {
	ctx := t.Context()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(name string, attributes map[string]string) *string {
		t.Helper()
		out, err := c.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
		check(out, err)
		return out.QueueUrl
	}
	receive := func(queue *string, want string) (receipt *string) {
		t.Helper()
		out, err := c.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue, WaitTimeSeconds: 20})
		check(out, err)
		if len(out.Messages) != 1 || *out.Messages[0].Body != want {
			t.Fatalf("got %+v, want %s", out.Messages, want)
		}
		return out.Messages[0].ReceiptHandle
	}

	dead := create("go-dead", nil)
	queue := create("go", map[string]string{
		"RedrivePolicy": `{"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:go-dead", "maxReceiveCount": 2}`,
	})
	check(c.SendMessageBatch(ctx, &sqs.SendMessageBatchInput{QueueUrl: queue, Entries: []types.SendMessageBatchRequestEntry{
		{Id: new("a"), MessageBody: new("late"), DelaySeconds: 900}, {Id: new("b"), MessageBody: new("soon"), DelaySeconds: 1},
	}}))
	for range 2 {
		check(c.ChangeMessageVisibility(ctx, &sqs.ChangeMessageVisibilityInput{QueueUrl: queue, ReceiptHandle: receive(queue, "soon")}))
	}
	check(c.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue}))
	receive(dead, "soon")

	fifo := create("go.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
	for body := range strings.SplitSeq("abac", "") {
		check(c.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: fifo, MessageBody: &body, MessageGroupId: new("g")}))
	}
	for body := range strings.SplitSeq("abc", "") {
		check(c.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: fifo, ReceiptHandle: receive(fifo, body)}))
	}

	_, err := c.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: new("missing")})
	if !errors.As(err, new(*types.QueueDoesNotExist)) {
		t.Errorf("a missing queue: %v", err)
	}
}
