//go:build postgres

package postgres

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestSubscribeAndPublishOnDifferentServers publishes at a server that cached the topic before the subscription existed.
func TestSubscribeAndPublishOnDifferentServers(t *testing.T) {
	t.Parallel()
	const topic = "&TopicArn=arn:aws:sns:us-east-1:000000000000:news"
	// A missed wake-up would last until a lease expires after 10 s, or until the next tick.
	const promptSeconds = 5
	nodes := startNodes(t, servers.Database(t), 2)
	users := []*user{newUser(t, adminToken, nodes[0]), newUser(t, adminToken, nodes[1])}
	users[0].callSNS("CreateTopic&Name=news")
	var queues []sqsQueue
	publish := func(u *user, body string) {
		u.callSNS("Publish" + topic + "&Message=" + body)
		for _, q := range queues {
			out, err := q.api.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: q.url, MaxNumberOfMessages: 10, WaitTimeSeconds: promptSeconds})
			check(t, err)
			if len(out.Messages) != 1 || *out.Messages[0].Body != body {
				t.Fatalf("%s returned %d messages, want only %q", *q.url, len(out.Messages), body)
			}
			q.delete(out.Messages[0].ReceiptHandle)
		}
	}
	for i, subscriber := range users {
		publisher, name := users[1-i], fmt.Sprint("queue", i)
		q := subscriber.createSQSQueue(name, nil)
		publish(publisher, "before-"+name)
		subscriber.callSNS("Subscribe" + topic + "&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:" + name +
			"&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true")
		queues = append(queues, q)
		publish(publisher, "after-"+name)
	}
	for i := range 6 { // whichever server runs a dispatcher, half of these come from the other
		publish(users[i%2], fmt.Sprint(i))
	}
	for _, q := range queues {
		q.receive("")
	}
}

// callSNS sends a signed request, which must succeed. action is followed by its encoded parameters.
func (u *user) callSNS(action string) {
	u.Helper()
	form := "Version=2010-03-31&Action=" + action
	req, err := http.NewRequestWithContext(u.Context(), http.MethodPost, u.url+"/", strings.NewReader(form))
	u.must(err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	key := aws.Credentials{AccessKeyID: accessKey, SecretAccessKey: signingKey}
	u.must(v4.NewSigner().SignHTTP(u.Context(), key, req, fmt.Sprintf("%x", sha256.Sum256([]byte(form))), "sns", "us-east-1", time.Now()))
	resp, err := http.DefaultClient.Do(req)
	u.must(err)
	defer func() { _ = resp.Body.Close() }()
	if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		u.Fatalf("%s: status %d, %s, %v", action, resp.StatusCode, body, err)
	}
}
