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

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStoreCalls(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.objects = f.shared.Blob
		f = f.process(f.shared.Meta, rest.Deps{})
		wantCalls := func(do func(), want string) {
			f.Helper()
			var got []string
			for _, row := range f.shared.Count(do).Rows {
				if row.Calls > 0 {
					got = append(got, fmt.Sprint(row.Calls, " ", row.Op))
				}
			}
			f.wantEqual(strings.Join(got, ", "), want)
		}
		var q *string
		var got []types.Message
		call := func(action string) func() {
			return func() {
				f.wantEqual(f.errorCode(action, fields{
					"QueueUrl": q, "QueueName": "q", "MessageBody": "a", "Tags": texts{"a": "b"}, "TagKeys": []string{"a"},
					"Label": "l", "AWSAccountIds": []string{"123456789012"}, "Actions": []string{"*"},
				}), "")
			}
		}
		wantCalls(func() { q = f.create("q") }, "4 get, 2 get name, 2 query topic, 2 transact")
		wantCalls(call("CreateQueue"), "1 get name, 1 query topic")
		wantCalls(call("GetQueueUrl"), "")
		f.send(q, "the first also asks for a visit of the compactor")
		f.deleteAll(q, f.receive(q, 1))
		wantCalls(call("ReceiveMessage"), "1 get cursor, 1 get head")
		wantCalls(call("SendMessage"), "1 append")
		wantCalls(func() { f.send(q, slices.Repeat([]string{"a"}, 10)...) }, "1 append")
		wantCalls(func() { got = f.receive(q, 10) }, "1 get cursor, 1 get head, 2 get payload, 1 take")
		wantCalls(func() { f.changeVisibility(q, got[0], 60) }, "1 settle")
		wantCalls(func() { f.changeVisibility(q, got[0], 0) }, "1 settle")
		wantCalls(func() { f.delete(q, got[0]) }, "1 settle")
		wantCalls(func() { f.deleteAll(q, got[1:]) }, "1 settle")
		wantCalls(func() { f.attributes(q) }, "1 get cursor, 1 get head, 1 get name, 1 query topic")
		wantCalls(call("ListQueues"), "1 get all subscription, 1 get all topic, 1 query name")
		wantCalls(call("ListDeadLetterSourceQueues"), "1 get all subscription, 1 get all topic, 1 get name, 1 query name, 1 query topic")
		wantCalls(call("ListQueueTags"), "1 get name, 1 query topic")
		wantCalls(call("TagQueue"), "1 get name, 1 get subscription, 1 put subscription, 1 query topic")
		wantCalls(call("UntagQueue"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		wantCalls(call("AddPermission"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		wantCalls(call("RemovePermission"), "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		wantCalls(func() { f.setAttribute(q, "VisibilityTimeout", "5") }, "2 get name, 1 get subscription, 1 put subscription, 2 query topic")
		wantCalls(call("PurgeQueue"), "3 get, 2 get all head, 3 get name, 1 get subscription, 1 put attempt, 3 query topic, 1 transact")
		wantCalls(call("DeleteQueue"), "1 delete name, 2 get name, 1 get topic, 1 put attempt, 2 query topic, 1 seal, 1 transact")

		q = f.create("q.fifo")
		f.send(q, "a/0")
		f.deleteAll(q, f.receive(q, 1))
		wantCalls(func() { f.send(q, "a/1", "a/2") }, "1 get all head, 1 transact")
		wantCalls(func() { got = f.receive(q, 1) }, "1 get cursor, 1 get head, 1 get payload, 1 take")
		wantCalls(func() { f.deleteAll(q, got) }, "1 settle")
		wantCalls(func() { f.receive(q, 1, func(in *sqs.ReceiveMessageInput) { in.ReceiveRequestAttemptId = new("1") }) }, "1 get, 1 get cursor, 1 get head, 1 put attempt, 1 take")

		q = f.create("delayed.fifo", "DelaySeconds", "1")
		f.send(q, "a/0")
		wantCalls(func() { f.send(q, "a/1") }, "1 get all, 1 put dedup, 1 put payload, 1 query, 1 transact")
	})
}

// Whichever store call fails, the error is one that SDKs retry, and another process then completes the request.
func TestRequestsCanBeRetriedAfterAnyStoreFailure_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			first, q := f.process(fault.Meta(f.records, plan), rest.Deps{}), new(queues+"q.fifo")
			do := func(action string, in fields) {
				in["QueueUrl"] = q
				if code := first.errorCode(action, in); code != "" {
					f.wantContains("ServiceUnavailable RequestThrottled", code)
					time.Sleep(15 * time.Second)
					code = f.errorCode(action, in)
					if code != "" && (action != "DeleteQueue" || code != noQueue) {
						f.Fatalf("retry of %s: got error %s, want success", action, code)
					}
				}
			}
			do("CreateQueue", fields{"QueueName": "q.fifo", "Attributes": texts{"FifoQueue": "true", "MaximumMessageSize": "2000"}})
			do("SetQueueAttributes", fields{"Attributes": texts{"ContentBasedDeduplication": "true", "MessageRetentionPeriod": "999"}})
			do("SendMessageBatch", entries(1, fields{"MessageBody": "once", "MessageGroupId": "g"}))
			do("ReceiveMessage", fields{"ReceiveRequestAttemptId": "1"})
			time.Sleep(time.Minute)
			f.wantContains(fmt.Sprint(f.attributes(q)), "Size:2000", "Period:999", "Messages:1 ")
			do("DeleteMessage", fields{"ReceiptHandle": f.receive(q, 1)[0].ReceiptHandle})
			f.wantEqual(f.counts(q), "0 0 0")
			f.send(q, "g/purged")
			do("PurgeQueue", fields{})
			f.wantEqual(f.counts(q), "0 0 0")
			do("DeleteQueue", fields{})
			f.wantEqual(f.errorCode("ListQueueTags", fields{"QueueUrl": q}), noQueue)
		})
	}, fault.FailAfter, fault.CrashBefore)
}

// A receive fails after it has stored its attempt, and so does the release of its message. The server repeats the release,
// unless a retry of the receive has been given the message meanwhile.
func TestRevertSparesAReplayedReceive(t *testing.T) {
	for replayed, want := range map[bool]string{false: "1 0 0", true: "0 1 0"} {
		simulate(t, func(f *fixture) {
			q := f.create("q.fifo")
			f.send(q, "g/1")
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put attempt", Fault: fault.FailAfter},
				fault.Rule{Op: "take", Nth: 2, Fault: fault.FailBefore}, fault.Rule{Op: "settle", Fault: fault.FailBefore})
			reverts := consume.NewRevertQueue()
			first := f.process(fault.Meta(f.records, plan), rest.Deps{}, func(d *system.Deps) { d.Reverts = reverts })
			f.wantEqual(first.errorCode("ReceiveMessage", fields{"QueueUrl": q, "ReceiveRequestAttemptId": "1"}), "ServiceUnavailable")
			time.Sleep(time.Second)
			if replayed {
				f.wantEqual(len(f.receive(q, 1, func(in *sqs.ReceiveMessageInput) { in.ReceiveRequestAttemptId = new("1") })), 1)
			}
			f.wantEqual(reverts.RetryDue(f.Context(), f.system.Consume), true)
			f.wantEqual(f.counts(q), want)
		})
	}
}

// corruptingStore damages every body that contains the word "fragile".
type corruptingStore struct{ blob.Store }

func (s corruptingStore) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	data, err := s.Store.Get(ctx, key, span, dst)
	return bytes.ReplaceAll(data, []byte("fragile"), []byte("damaged")), err
}

func TestDamagedMessageBecomesADeadLetter(t *testing.T) {
	for suffix, want := range (texts{"": "a/1 a/3 b/1; ", ".fifo": "a/1 b/1; a/3"}) {
		simulate(t, func(f *fixture) {
			dead := f.create("dead" + suffix)
			q := f.create("q"+suffix, "RedrivePolicy", redriveTo("dead"+suffix, 2))
			f.send(q, "a/1", "a/fragile"+filler(100_000), "a/3", "b/1")
			f.objects = corruptingStore{f.objects}
			f = f.newProcess()
			drain := func(pause time.Duration) (got string) {
				for range 5 {
					for _, m := range f.receive(q, 10) {
						got += *m.Body + " " + f.delete(q, m)
					}
					time.Sleep(pause)
				}
				return strings.Join(slices.Sorted(strings.FieldsSeq(got)), " ")
			}
			f.wantEqual(drain(0)+"; "+drain(time.Minute), want)
			f.wantEqual(f.counts(q)+", "+f.counts(dead), "0 0 0, 1 0 0")
		})
	}
}

// BenchmarkCycle sends, receives and deletes messages of 256 bytes on the embedded store, without a network.
func BenchmarkCycle(b *testing.B) {
	for _, n := range []int{1, 10} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			records, _ := teststore.OpenEmbedded(b, time.Now)
			f := newFixture(b).process(records, rest.Deps{})
			q, response := f.create("q"), new(bytes.Buffer)
			post := func(action string, body []byte) {
				req := must(http.NewRequest("POST", *q, bytes.NewReader(body)))
				req.Header.Set("X-Amz-Target", "AmazonSQS."+action)
				response.Reset()
				w := &httptest.ResponseRecorder{Body: response}
				f.handler.ServeHTTP(w, req)
				if w.Code != 200 {
					b.Fatal(response)
				}
			}
			send := must(json.Marshal(entries(n, fields{"MessageBody": filler(256)})))
			for b.Loop() {
				post("SendMessageBatch", send)
				post("ReceiveMessage", []byte(`{"MaxNumberOfMessages":10}`))
				remove := []byte(`{"Entries":[`)
				for i, tail := range bytes.Split(response.Bytes(), []byte(`"ReceiptHandle":`))[1:] {
					remove = fmt.Appendf(remove, `{"Id":"%d","ReceiptHandle":%s},`, i, tail[:bytes.IndexByte(tail, ',')])
				}
				post("DeleteMessageBatch", append(remove[:len(remove)-1], "]}"...))
			}
		})
	}
}

func TestStoreCallsOfListings(t *testing.T) {
	simulate(t, func(f *fixture) {
		var dead *string
		for i := range 60 {
			name := fmt.Sprint("dead", i)
			dead = f.create(name)
			f.create(fmt.Sprint("q", i), "RedrivePolicy", redriveTo(name, 1))
		}
		f = f.process(f.shared.Meta, rest.Deps{})
		f.shared.WantOps("ListQueues", "get all subscription 2, get all topic 2, query name 1", func() {
			f.wantEqual(len(must(f.ListQueues(f.Context(), &sqs.ListQueuesInput{})).QueueUrls), 120)
		})
		f.shared.WantOps("ListDeadLetterSourceQueues", "get all subscription 2, get all topic 3, get name 1, query name 1, query topic 1", func() {
			sources := must(f.ListDeadLetterSourceQueues(f.Context(), &sqs.ListDeadLetterSourceQueuesInput{QueueUrl: dead}))
			f.wantEqual(sources.QueueUrls, []string{queues + "q59"})
		})
		f.shared.WantOps("the native list", "query name 1", func() {
			f.wantContains(f.serve(request("GET", "/v1/topics?limit=1000", "")).Body.String(), `"q9"`)
		})
	})
}
