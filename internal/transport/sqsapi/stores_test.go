package sqsapi_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestStoreCalls(t *testing.T) {
	simulate(t, func(r *rig) {
		counts := meter.New()
		r.objects = counts.Blob(r.objects)
		r = r.process(counts.Meta(r.records), rest.Deps{})
		costs := func(do func(), want string) {
			r.Helper()
			before := counts.Snapshot()
			do()
			var got []string
			for _, row := range counts.Snapshot().Sub(before).Rows {
				if row.Calls > 0 {
					got = append(got, fmt.Sprint(row.Calls, " ", row.Op))
				}
			}
			r.equal(strings.Join(got, ", "), want)
		}
		var q *string
		var got []types.Message
		call := func(action string) func() {
			return func() {
				r.equal(r.try(action, fields{
					"QueueUrl": q, "QueueName": "q", "MessageBody": "a", "Tags": texts{"a": "b"}, "TagKeys": []string{"a"},
					"Label": "l", "AWSAccountIds": []string{"123456789012"}, "Actions": []string{"*"},
				}), "")
			}
		}
		costs(func() { q = r.create("q") }, "3 get, 2 get name, 2 query topic, 2 transact")
		costs(call("CreateQueue"), "1 get name, 1 query topic")
		costs(call("GetQueueUrl"), "")
		r.send(q, "the first also asks for a visit of the compactor")
		r.deleteAll(q, r.receive(q, 1))
		costs(call("ReceiveMessage"), "1 get cursor, 1 get head")
		costs(call("SendMessage"), "1 append")
		costs(func() { r.send(q, slices.Repeat([]string{"a"}, 10)...) }, "1 append")
		costs(func() { got = r.receive(q, 10) }, "1 get cursor, 1 get head, 2 get payload, 1 take")
		costs(func() { r.hide(q, got[0], 60) }, "1 settle")
		costs(func() { r.hide(q, got[0], 0) }, "1 settle")
		costs(func() { r.delete(q, got[0]) }, "1 settle")
		costs(func() { r.deleteAll(q, got[1:]) }, "1 settle")
		costs(func() { r.attributes(q) }, "1 get cursor, 1 get head, 1 get name, 1 query topic")
		costs(call("ListQueues"), "1 get name, 1 query name, 1 query topic")
		costs(call("ListDeadLetterSourceQueues"), "2 get name, 1 query name, 2 query topic")
		costs(call("ListQueueTags"), "1 get name, 1 query topic")
		costs(call("TagQueue"), "1 get name, 1 get subscription, 1 put subscription, 1 query topic")
		costs(call("UntagQueue"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		costs(call("AddPermission"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		costs(call("RemovePermission"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		costs(func() { r.set(q, "VisibilityTimeout", "5") }, "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		costs(call("PurgeQueue"), "3 get, 2 get all head, 5 get name, 1 get subscription, 1 put attempt, 5 query topic, 2 transact")
		costs(call("DeleteQueue"), "1 delete name, 2 get name, 1 get topic, 1 put attempt, 2 query topic, 1 seal, 1 transact")

		q = r.create("q.fifo")
		r.send(q, "a/0")
		r.deleteAll(q, r.receive(q, 1))
		costs(func() { r.send(q, "a/1", "a/2") }, "1 append, 1 get all, 2 put dedup, 1 put dedup outcome")
		costs(func() { got = r.receive(q, 1) }, "1 get cursor, 1 get head, 1 get payload, 1 take")
		costs(func() { r.deleteAll(q, got) }, "1 settle")
		costs(func() { r.receive(q, 1, func(in *sqs.ReceiveMessageInput) { in.ReceiveRequestAttemptId = new("1") }) }, "1 get, 1 get cursor, 1 get head, 1 put attempt, 1 take")

		q = r.create("delayed.fifo", "DelaySeconds", "1")
		r.send(q, "a/0")
		costs(func() { r.send(q, "a/1") }, "1 get all, 1 put dedup, 1 put payload, 1 query, 1 transact")
	})
}

// Whichever store call fails, the error is one that SDKs try again, and then another process completes the call.
func TestEveryStoreCallFails(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(r *rig) {
			first, q := r.process(fault.Meta(r.records, plan), rest.Deps{}), new(queues+"q.fifo")
			do := func(action string, in fields) {
				in["QueueUrl"] = q
				if code := first.try(action, in); code != "" {
					r.has("ServiceUnavailable RequestThrottled", code)
					time.Sleep(15 * time.Second)
					if code = r.try(action, in); code != "" && (action != "DeleteQueue" || code != noQueue) {
						r.Fatalf("%s again: %s", action, code)
					}
				}
			}
			do("CreateQueue", fields{"QueueName": "q.fifo", "Attributes": texts{"FifoQueue": "true", "MaximumMessageSize": "2000"}})
			do("SetQueueAttributes", fields{"Attributes": texts{"ContentBasedDeduplication": "true", "MessageRetentionPeriod": "999"}})
			do("SendMessageBatch", entries(1, fields{"MessageBody": "once", "MessageGroupId": "g"}))
			do("ReceiveMessage", fields{"ReceiveRequestAttemptId": "1"})
			time.Sleep(time.Minute)
			r.has(fmt.Sprint(r.attributes(q)), "Size:2000", "Period:999", "Messages:1 ")
			do("DeleteMessage", fields{"ReceiptHandle": r.receive(q, 1)[0].ReceiptHandle})
			r.equal(r.counts(q), "0 0 0")
			r.send(q, "g/purged")
			do("PurgeQueue", fields{})
			r.equal(r.counts(q), "0 0 0")
			do("DeleteQueue", fields{})
			r.equal(r.try("ListQueueTags", fields{"QueueUrl": q}), noQueue)
		})
	}, fault.FailAfter, fault.CrashBefore)
}

// rotten damages every body that has the word "fragile".
type rotten struct{ blob.Store }

func (s rotten) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	data, err := s.Store.Get(ctx, key, span, dst)
	return bytes.ReplaceAll(data, []byte("fragile"), []byte("damaged")), err
}

func TestDamagedMessageBecomesADeadLetter(t *testing.T) {
	for suffix, want := range (texts{"": "a/1 a/3 b/1; ", ".fifo": "a/1 b/1; a/3"}) {
		simulate(t, func(r *rig) {
			dead := r.create("dead" + suffix)
			q := r.create("q"+suffix, "RedrivePolicy", redriveTo("dead"+suffix, 2))
			r.send(q, "a/1", "a/fragile"+x(100_000), "a/3", "b/1")
			r.objects = rotten{r.objects}
			r = r.restart()
			drain := func(rest time.Duration) (got string) {
				for range 5 {
					for _, m := range r.receive(q, 10) {
						got += *m.Body + " " + r.delete(q, m)
					}
					time.Sleep(rest)
				}
				return strings.Join(slices.Sorted(strings.FieldsSeq(got)), " ")
			}
			r.equal(drain(0)+"; "+drain(time.Minute), want)
			r.equal(r.counts(q)+", "+r.counts(dead), "0 0 0, 1 0 0")
		})
	}
}

// BenchmarkCycle sends, receives and deletes messages of 256 bytes on the embedded store, without a network.
func BenchmarkCycle(b *testing.B) {
	for _, n := range []int{1, 10} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			records := must(boltmeta.Open(b.TempDir()+"/meta.db", boltmeta.Options{}))
			defer func() { must(0, records.Close()) }()
			r := newRig(b).process(records, rest.Deps{})
			q, answer := r.create("q"), new(bytes.Buffer)
			post := func(action string, body []byte) {
				req := must(http.NewRequest("POST", *q, bytes.NewReader(body)))
				req.Header.Set("X-Amz-Target", "AmazonSQS."+action)
				answer.Reset()
				w := &httptest.ResponseRecorder{Body: answer}
				if r.handler.ServeHTTP(w, req); w.Code != 200 {
					b.Fatal(answer)
				}
			}
			send := must(json.Marshal(entries(n, fields{"MessageBody": x(256)})))
			for b.Loop() {
				post("SendMessageBatch", send)
				post("ReceiveMessage", []byte(`{"MaxNumberOfMessages":10}`))
				remove := []byte(`{"Entries":[`)
				for i, rest := range bytes.Split(answer.Bytes(), []byte(`"ReceiptHandle":`))[1:] {
					remove = fmt.Appendf(remove, `{"Id":"%d","ReceiptHandle":%s},`, i, rest[:bytes.IndexByte(rest, ',')])
				}
				post("DeleteMessageBatch", append(remove[:len(remove)-1], "]}"...))
			}
		})
	}
}
