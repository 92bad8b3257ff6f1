package sqsapi_test

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/tests/support/fault"
)

// withFaults starts a process whose calls to both stores fail as the plan says.
func (f *fixture) withFaults(plan *fault.Plan) *fixture {
	return (&fixture{TB: f.TB, shared: f.shared, records: fault.Meta(f.records, plan), objects: fault.Blob(f.objects, plan)}).newProcess()
}

func TestPurgeForgetsDeduplicationIDs(t *testing.T) {
	for _, delay := range []string{"0", "5"} {
		simulate(t, func(f *fixture) {
			f.api.NoCooldown = true
			q := f.create("q.fifo", "DelaySeconds", delay)
			before := f.attributes(q)
			for range 2 {
				f.send(q, "g/1")
				f.wantEqual(f.errorCode("PurgeQueue", fields{"QueueUrl": q}), "")
			}
			f.wantEqual(f.attributes(q), before)
			f.wantEqual(f.send(q, "g/1"), f.newProcess().send(q, "g/1"))
			f.wantContains(f.native("POST", "q.fifo/messages", `{"messages":[{"body":"b","dedup_id":"`+fmt.Sprintf("%x", sha256.Sum256([]byte("g/1")))+`"}]}`), `"duplicate":true`)
			f.wantEqual(bodies(f.drain(q)), "g/1")
		})
	}
}

func TestNewQueueOnTheSameTopicForgetsDeduplicationIDs(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.api.NoCooldown = true
		q := f.create("q.fifo")
		f.native("PUT", "q.fifo/subscriptions/other", "{}")
		f.send(q, "g/1")
		f.wantEqual(f.errorCode("DeleteQueue", fields{"QueueUrl": q}), "")
		f.create("q.fifo")
		f.send(q, "g/1")
		f.send(q, "g/1")
		f.wantEqual(bodies(f.drain(q)), "g/1")
	})
}

func TestDeduplicationAcrossAChangeOfScope(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"queue", "messageGroup", "a/first a/late a/new b/new"},
		{"messageGroup", "queue", "a/first a/late a/new b/again"},
	} {
		for _, delay := range []string{"0", "1"} {
			simulate(t, func(f *fixture) {
				q := f.create("q.fifo", "DeduplicationScope", c.from, "DelaySeconds", delay)
				send := func(body, id string) string {
					out := must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: &body, MessageGroupId: new(body[:1]), MessageDeduplicationId: &id}))
					return *out.MessageId + *out.SequenceNumber
				}
				first := send("a/first", "old")
				f.wantEqual(f.setAttribute(q, "DeduplicationScope", c.to), "")
				time.Sleep(299 * time.Second)
				f.wantEqual(send("a/again", "old"), first)
				send("a/new", "new")
				send("b/new", "new")
				if c.to == "queue" {
					send("b/again", "old") // the ID was used only for group a
					time.Sleep(5 * time.Minute)
				} else {
					f.wantEqual(send("b/again", "old"), first)
				}
				time.Sleep(2 * time.Second)
				send("a/late", "old")
				f.wantEqual(strings.Join(slices.Sorted(strings.FieldsSeq(bodies(f.drain(q)))), " "), c.want)
			})
		}
	}
}

// A send fails at its commit, and the segment splits. A second process with the old map retries through the native API,
// and fails at each of its store calls in turn. After another split a third attempt succeeds, and then the delayed
// writes arrive.
func TestDeduplicationWhenTheRetryFailsToo_Slow(t *testing.T) {
	padding := filler(9000) // large enough for the batch to be stored as an object
	batch := `{"messages":[{"key":"g","body":"1","dedup_id":"one"},{"key":"g","body":"2` + padding + `","dedup_id":"two"}]}`
	for delay, commit := range []string{"append", "transact"} {
		for _, failure := range []fault.Fault{fault.CrashBefore, fault.CrashAfter, fault.Late} {
			t.Run(fmt.Sprint(commit, " ", failure), func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					simulate(t, func(f *fixture) {
						q := f.create("q.fifo", "DelaySeconds", fmt.Sprint(delay))
						first := fault.NewPlan(fault.Options{}, fault.Rule{Op: commit, Fault: failure})
						send := fields{"QueueUrl": q, "MessageBody": "1", "MessageGroupId": "g", "MessageDeduplicationId": "one"}
						code := f.withFaults(first).errorCode("SendMessage", send)
						f.wantEqual(code == "ServiceUnavailable" || code == "RequestThrottled", true)

						second := f.withFaults(plan)
						_, _ = second.system.Catalog.Open(f.Context(), "q.fifo") // may fail like any other step
						f.split("q.fifo", "g")
						second.serve(request("POST", "/v1/topics/q.fifo/messages", batch))

						f.split("q.fifo", "g")
						time.Sleep(time.Second)
						f.native("POST", "q.fifo/messages", batch)
						first.Release()
						plan.Release()
						f.wantEqual(strings.Count(f.newProcess().native("POST", "q.fifo/messages", batch), `"duplicate":true`), 2)
						f.wantEqual(f.errorCode("SendMessage", send), "")
						f.wantEqual(strings.ReplaceAll(bodies(f.drain(q)), padding, ""), "1 2")
					})
				}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
			})
		}
	}
}
