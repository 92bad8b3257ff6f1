//go:build localstack

package localstack

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// sqsKeyID is also the ID of the emulator's own credentials, because MiniStack rejects unknown IDs even at a function URL
// without authentication. The secret differs, so only the function can verify a signature.
const sqsKeyID = "test"

// sqsKeys stores a key for the SQS API and returns the setting that refers to it.
func (e *endpoint) sqsKeys(t *testing.T) string {
	t.Helper()
	var secret struct{ ARN string }
	e.service(t, "secretsmanager", "POST", "/", "secretsmanager.CreateSecret", object{
		"Name": "sqs-keys", "ClientRequestToken": strings.Repeat("1", 32),
		"SecretString": "[all]\naws_access_key_id = " + sqsKeyID + "\naws_secret_access_key = right\nrights = admin",
	}, &secret)
	return "sqsKeys=" + secret.ARN
}

// sqs sends an SQS API request.
func (d *deployment) sqs(t *testing.T, secret, path, action string, in object) response {
	t.Helper()
	body, _ := json.Marshal(in)
	req := d.request(t, "POST", path, body, "Content-Type", "application/x-amz-json-1.0", "X-Amz-Target", "AmazonSQS."+action)
	return d.sendWithKey(t, "sqs", secret, path, req, body)
}

// sendWithKey sends a request to the sqs function. It signs the path that the function sees, without the emulator's prefix.
func (d *deployment) sendWithKey(t *testing.T, service, secret, path string, req *http.Request, body []byte) response {
	t.Helper()
	address := *req.URL
	req.URL.Path = path
	if d.SqsFunctionUrl != "" { // the function also sees the URL's own host
		address.Path = "/_aws/lambda-url/" + idOf(t, d.SqsFunctionUrl) + path
		req.Host = hostOf(t, d.SqsFunctionUrl)
	}
	key := aws.Credentials{AccessKeyID: sqsKeyID, SecretAccessKey: secret}
	if err := v4.NewSigner().SignHTTP(t.Context(), key, req, fmt.Sprintf("%x", sha256.Sum256(body)), service, region, time.Now()); err != nil {
		t.Fatal(err)
	}
	req.URL, req.Host = &address, address.Host
	a, err := d.send(t.Context(), "", req, body)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// sqsAPI sends a message that is large enough to be stored in the bucket through a FIFO queue, which exercises the
// function's permissions.
func sqsAPI(t *testing.T, d *deployment) {
	const path = "/" + account + "/jobs.fifo"
	if a := d.sqs(t, "wrong", "/", "ListQueues", object{}); a.status != http.StatusForbidden || !strings.Contains(a.header.Get("X-Amzn-Query-Error"), "SignatureDoesNotMatch") {
		t.Errorf("a wrong secret: %v", a)
	}
	d.sqs(t, "right", "/", "CreateQueue", object{"QueueName": "jobs.fifo", "Attributes": object{"FifoQueue": "true"}}).into(t, &object{})
	var body string
	for i := range 500 {
		body += fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i)))
	}
	for range 2 {
		d.sqs(t, "right", path, "SendMessage", object{"MessageBody": body, "MessageGroupId": "g", "MessageDeduplicationId": "1"}).into(t, &object{})
	}
	var peeked, got struct {
		Messages []struct{ Body, ReceiptHandle string }
	}
	d.call(t, "GET", "/v1/topics/jobs.fifo/messages", nil).into(t, &peeked)
	d.sqs(t, "right", path, "ReceiveMessage", object{"WaitTimeSeconds": 5}).into(t, &got)
	if len(peeked.Messages) != 1 || len(got.Messages) != 1 || got.Messages[0].Body != body {
		t.Fatalf("stored %.100v, received %.100v", peeked, got)
	}
	for _, action := range []string{"DeleteMessage", "PurgeQueue", "DeleteQueue"} {
		if a := d.sqs(t, "right", path, action, object{"ReceiptHandle": got.Messages[0].ReceiptHandle}); a.status != http.StatusOK {
			t.Errorf("%s: %v", action, a)
		}
	}
}

// sqsReceivesUpload checks that an SQS client receives a body that was uploaded through the native API.
func sqsReceivesUpload(t *testing.T, d *deployment) {
	d.sqs(t, "right", "/", "CreateQueue", object{"QueueName": "uploaded"}).into(t, &object{})
	body := noise(50_000)
	d.produceUpload(t, "uploaded", "k", []byte(body))
	if got := d.receive(t, "uploaded", 1); len(got) != 1 || got[0] != body {
		t.Errorf("received %.300q", got)
	}
}
