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

// under starts a process whose calls of both stores go through plan.
func (r *rig) under(plan *fault.Plan) *rig {
	return (&rig{TB: r.TB, records: fault.Meta(r.records, plan), objects: fault.Blob(r.objects, plan)}).restart()
}

func TestPurgeForgetsDeduplicationIDs(t *testing.T) {
	for _, delay := range []string{"0", "5"} {
		simulate(t, func(r *rig) {
			r.api.NoCooldown = true
			q := r.create("q.fifo", "DelaySeconds", delay)
			before := r.attributes(q)
			for range 2 {
				r.send(q, "g/1")
				r.equal(r.try("PurgeQueue", fields{"QueueUrl": q}), "")
			}
			r.equal(r.attributes(q), before)
			r.equal(r.send(q, "g/1"), r.restart().send(q, "g/1"))
			r.has(r.own("POST", "q.fifo/messages", `{"messages":[{"body":"b","dedup_id":"`+fmt.Sprintf("%x", sha256.Sum256([]byte("g/1")))+`"}]}`), `"duplicate":true`)
			r.equal(bodies(r.drain(q)), "g/1")
		})
	}
}

func TestNewQueueOnTheSameTopicForgetsDeduplicationIDs(t *testing.T) {
	simulate(t, func(r *rig) {
		r.api.NoCooldown = true
		q := r.create("q.fifo")
		r.own("PUT", "q.fifo/subscriptions/other", "{}")
		r.send(q, "g/1")
		r.equal(r.try("DeleteQueue", fields{"QueueUrl": q}), "")
		r.create("q.fifo")
		r.send(q, "g/1")
		r.send(q, "g/1")
		r.equal(bodies(r.drain(q)), "g/1")
	})
}

func TestDeduplicationAcrossAChangeOfScope(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"queue", "messageGroup", "a/first a/late a/new b/new"},
		{"messageGroup", "queue", "a/first a/late a/new b/again"},
	} {
		for _, delay := range []string{"0", "1"} {
			simulate(t, func(r *rig) {
				q := r.create("q.fifo", "DeduplicationScope", c.from, "DelaySeconds", delay)
				send := func(body, id string) string {
					out := must(r.SendMessage(r.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: &body, MessageGroupId: new(body[:1]), MessageDeduplicationId: &id}))
					return *out.MessageId + *out.SequenceNumber
				}
				first := send("a/first", "old")
				r.equal(r.set(q, "DeduplicationScope", c.to), "")
				time.Sleep(299 * time.Second)
				r.equal(send("a/again", "old"), first)
				send("a/new", "new")
				send("b/new", "new")
				if c.to == "queue" {
					send("b/again", "old") // the ID was used for the group a alone
					time.Sleep(5 * time.Minute)
				} else {
					r.equal(send("b/again", "old"), first)
				}
				time.Sleep(2 * time.Second)
				send("a/late", "old")
				r.equal(strings.Join(slices.Sorted(strings.FieldsSeq(bodies(r.drain(q)))), " "), c.want)
			})
		}
	}
}

// A send fails at its commit, and the segment splits. A second process repeats it through the own API, by the old map, and fails at
// each of its store calls in turn. After another split a third one succeeds, and then the writes that were held up arrive.
func TestDeduplicationWhenTheRetryFailsToo(t *testing.T) {
	padding := x(9000) // makes the batch an object
	call := `{"messages":[{"key":"g","body":"1","dedup_id":"one"},{"key":"g","body":"2` + padding + `","dedup_id":"two"}]}`
	for delay, commit := range []string{"append", "transact"} {
		for _, failure := range []fault.Fault{fault.CrashBefore, fault.CrashAfter, fault.Late} {
			t.Run(fmt.Sprint(commit, " ", failure), func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					simulate(t, func(r *rig) {
						q := r.create("q.fifo", "DelaySeconds", fmt.Sprint(delay))
						first := fault.NewPlan(fault.Options{}, fault.Rule{Op: commit, Fault: failure})
						send := fields{"QueueUrl": q, "MessageBody": "1", "MessageGroupId": "g", "MessageDeduplicationId": "one"}
						code := r.under(first).try("SendMessage", send)
						r.equal(code == "ServiceUnavailable" || code == "RequestThrottled", true)

						second := r.under(plan)
						_, _ = second.system.Topics.Open(r.Context(), "q.fifo") // a step like the others
						r.split("q.fifo", "g")
						second.serve(request("POST", "/v1/topics/q.fifo/messages", call))

						r.split("q.fifo", "g")
						time.Sleep(time.Second)
						r.own("POST", "q.fifo/messages", call)
						first.Release()
						plan.Release()
						r.equal(strings.Count(r.restart().own("POST", "q.fifo/messages", call), `"duplicate":true`), 2)
						r.equal(r.try("SendMessage", send), "")
						r.equal(strings.ReplaceAll(bodies(r.drain(q)), padding, ""), "1 2")
					})
				}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
			})
		}
	}
}
