package sqsapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/fault"
)

// under starts a process whose calls of both stores go through plan.
func (r *rig) under(plan *fault.Plan) *rig {
	return (&rig{TB: r.TB, records: fault.Meta(r.records, plan), objects: fault.Blob(r.objects, plan)}).restart()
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
						first := fault.Script(fault.Options{}, fault.Rule{Op: commit, Fault: failure})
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
				}, append(fault.Standard(), fault.Late, fault.Repeat)...)
			})
		}
	}
}
