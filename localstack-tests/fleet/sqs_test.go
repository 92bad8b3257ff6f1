//go:build localstack

package fleet

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	sqsKeys   = "[all]\naws_access_key_id = ALL\naws_secret_access_key = right\nrights = admin\n"
	sqsQueues = `queues:
  jobs: {VisibilityTimeout: 300}
  orders.fifo: {}
  delayed.fifo: {DelaySeconds: 6}
  failing:
    RedrivePolicy: {deadLetterTargetArn: failed, maxReceiveCount: 1}
  failed: {}
`
)

// sqsAPI starts two processes with keys and declared queues, and uses each queue through both.
func sqsAPI(t *testing.T, w *launcher) {
	keys, config := filepath.Join(w.dir, "keys"), filepath.Join(w.dir, "queues.yaml")
	if err := errors.Join(os.WriteFile(keys, []byte(sqsKeys), 0o600), os.WriteFile(config, []byte(sqsQueues), 0o600)); err != nil {
		t.Fatal(err)
	}
	flags := []string{"--aws-keys", keys, "--config", config}
	first, second := w.startAs(t, w.environment, flags...), w.startAs(t, w.environment, flags...)
	for code, client := range map[string]*sqs.Client{
		"SignatureDoesNotMatch": first.sqs("ALL", "wrong"), "InvalidClientTokenId": second.sqs("OTHER", "right"),
	} {
		_, err := client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: aws.String(first.url + "/000000000000/jobs"), MessageBody: &code})
		if apiErr, ok := errors.AsType[smithy.APIError](err); !ok || apiErr.ErrorCode() != code {
			t.Errorf("%v, want %s", err, code)
		}
	}
	var parts sync.WaitGroup
	for name, part := range map[string]func(t *testing.T, a, b sqsQueue){
		"jobs": sendAndDelete, "orders.fifo": deduplicate, "delayed.fifo": lowerDelay, "failing": failAndMove,
	} {
		parts.Go(func() {
			t.Run(name, func(t *testing.T) {
				part(t, openQueue(t, first.sqs("ALL", "right"), name), openQueue(t, second.sqs("ALL", "right"), name))
			})
		})
	}
	parts.Wait()
}

func sendAndDelete(t *testing.T, a, b sqsQueue) {
	var large string // large enough to be stored in the bucket
	for range 1000 {
		large += rand.Text()
	}
	a.send(t, "small")
	a.send(t, large)
	b.consume(t, "small", large)
	a.wantEmpty(t)
}

func deduplicate(t *testing.T, a, b sqsQueue) {
	bodies := []string{"1", "2", "3"}
	for _, body := range bodies {
		other := make(chan string)
		go func() { other <- b.send(t, body) }()
		if one, two := a.send(t, body), <-other; one != two {
			t.Errorf("message %s has the sequence numbers %s and %s", body, one, two)
		}
	}
	b.consume(t, bodies...)
	a.send(t, bodies[0]) // still deduplicated after the message is deleted
	a.wantEmpty(t)
}

// lowerDelay removes the queue's delay while two messages are delayed. Later messages must be ordered after both.
func lowerDelay(t *testing.T, a, b sqsQueue) {
	began := time.Now()
	numbers := []string{a.send(t, "1"), a.send(t, "2")}
	if _, err := b.SetQueueAttributes(t.Context(), &sqs.SetQueueAttributesInput{QueueUrl: b.url, Attributes: map[string]string{"DelaySeconds": "0"}}); err != nil {
		t.Fatal(err)
	}
	numbers = append(numbers, b.send(t, "3"), a.send(t, "4"))
	if !slices.IsSorted(numbers) {
		t.Errorf("sequence numbers %v", numbers)
	}
	b.consume(t, "1", "2", "3", "4")
	if took := time.Since(began); took < 6*time.Second {
		t.Errorf("the messages arrived after %v, before their delay ended", took)
	}
}

func failAndMove(t *testing.T, a, b sqsQueue) {
	a.send(t, "poison")
	if _, err := a.ChangeMessageVisibility(t.Context(), &sqs.ChangeMessageVisibilityInput{QueueUrl: a.url, ReceiptHandle: b.await(t)[0].ReceiptHandle}); err != nil {
		t.Fatal(err)
	}
	failed := openQueue(t, b.Client, "failed")
	wait.For(t, "the dead letter", func() bool {
		if len(a.receive(t, 0)) > 0 {
			t.Fatal("a message was received more often than maxReceiveCount")
		}
		return failed.attributes(t)["ApproximateNumberOfMessages"] == "1"
	})
	arn := failed.attributes(t)["QueueArn"]
	if _, err := b.StartMessageMoveTask(t.Context(), &sqs.StartMessageMoveTaskInput{SourceArn: &arn}); err != nil {
		t.Fatal(err)
	}
	a.consume(t, "poison")
	wait.For(t, "the end of the move task", func() bool {
		tasks, err := a.ListMessageMoveTasks(t.Context(), &sqs.ListMessageMoveTasksInput{SourceArn: &arn})
		if err != nil || len(tasks.Results) != 1 {
			t.Fatalf("%+v, %v", tasks, err)
		}
		return *tasks.Results[0].Status == "COMPLETED" && tasks.Results[0].ApproximateNumberOfMessagesMoved == 1
	})
	failed.wantEmpty(t)
}

func (p *process) sqs(id, secret string) *sqs.Client {
	return sqs.New(sqs.Options{BaseEndpoint: &p.url, Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider(id, secret, "")})
}

// sqsQueue is a queue as one process serves it.
type sqsQueue struct {
	*sqs.Client
	url *string
}

func openQueue(t *testing.T, client *sqs.Client, name string) sqsQueue {
	t.Helper()
	out, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: &name})
	if err != nil {
		t.Fatal(err)
	}
	return sqsQueue{client, out.QueueUrl}
}

// send returns the sequence number. On a FIFO queue the body is also the deduplication ID.
func (q sqsQueue) send(t *testing.T, body string) string {
	t.Helper()
	in := &sqs.SendMessageInput{QueueUrl: q.url, MessageBody: &body}
	if filepath.Ext(*q.url) == ".fifo" {
		in.MessageGroupId, in.MessageDeduplicationId = aws.String("g"), &body
	}
	out, err := q.SendMessage(t.Context(), in)
	if err != nil {
		t.Error(err)
		return ""
	}
	return aws.ToString(out.SequenceNumber)
}

func (q sqsQueue) receive(t *testing.T, seconds int32) []types.Message {
	t.Helper()
	out, err := q.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: q.url, MaxNumberOfMessages: 10, WaitTimeSeconds: seconds})
	if err != nil {
		t.Fatal(err)
	}
	return out.Messages
}

func (q sqsQueue) await(t *testing.T) (got []types.Message) {
	t.Helper()
	wait.For(t, "a message", func() bool {
		got = q.receive(t, 1)
		return len(got) > 0
	})
	return got
}

// consume receives and deletes these bodies, in this order.
func (q sqsQueue) consume(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for len(got) < len(want) {
		for _, m := range q.await(t) {
			got = append(got, *m.Body)
			if _, err := q.DeleteMessage(t.Context(), &sqs.DeleteMessageInput{QueueUrl: q.url, ReceiptHandle: m.ReceiptHandle}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("received %.30q, want %.30q", got, want)
	}
}

func (q sqsQueue) attributes(t *testing.T) map[string]string {
	t.Helper()
	out, err := q.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{QueueUrl: q.url, AttributeNames: []types.QueueAttributeName{"All"}})
	if err != nil {
		t.Fatal(err)
	}
	return out.Attributes
}

func (q sqsQueue) wantEmpty(t *testing.T) {
	t.Helper()
	if got := q.attributes(t); got["ApproximateNumberOfMessages"] != "0" || got["ApproximateNumberOfMessagesNotVisible"] != "0" {
		t.Errorf("the queue is not empty: %v", got)
	}
}
