package sqsapi_test

import (
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

func TestNativePurgeOfAQueueIsPurgeQueue(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "in flight", "ready")
		f.receive(q, 1)
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "delayed", "DelaySeconds": 60}), "")
		f.wantContains(f.native("POST", "q/subscriptions/sqs/dry-run", `{"purge":true}`), `"skipped":2`, `"deletes":true,"topic_delayed":1`)
		f.wantContains(f.native("POST", "q/subscriptions/sqs/purge", "{}"), `"purged":3`)
		time.Sleep(2 * time.Minute)
		f.wantEqual(bodies(f.drain(q)), "")

		f.native("PUT", "q/subscriptions/other", "{}")
		f.send(q, "shared")
		f.wantContains(f.native("POST", "q/subscriptions/sqs/purge", "{}"), `"purged":1`)
		f.wantContains(f.native("POST", "q/subscriptions/other/claims", "{}"), `"body":"shared"`)

		fifo := f.create("q.fifo")
		f.send(fifo, "g/1")
		f.native("POST", "q.fifo/subscriptions/sqs/purge", "{}")
		f.send(fifo, "g/1")
		f.wantEqual(bodies(f.drain(fifo)), "g/1")
	})
}

func TestNativeReadsShowAndFindTheMessageID(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		for _, delay := range []int32{0, 60} {
			id := *must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("b"), DelaySeconds: delay})).MessageId
			f.wantContains(f.native("GET", "q/messages?include_delayed=true&body_bytes=0", ""), `"sqs_message_id":"`+id+`"`)
			time.Sleep(time.Minute)
			f.send(q, "another")
			f.receive(q, 10) // promotes the delayed message
			f.wantContains(f.native("GET", "q/messages?limit=1&body_bytes=9&text="+id, ""), `"sqs_message_id":"`+id+`"`, `"body":"b"`)
		}
	})
}
