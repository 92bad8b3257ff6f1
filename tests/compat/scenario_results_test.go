package compat

import (
	"fmt"
	"time"
)

// results stores two subscriptions with results and totals, whose result topic has been renamed. The round of "announced" has
// ended. That of "running" has a job of each outcome and one in flight. A later version must find each outcome by the job's ID,
// also that of a delayed job, continue the totals, and announce each round once.
func (s *scenario) results() {
	const topic, running, announced = "/v1/topics/batch", "/v1/topics/batch/subscriptions/running", "/v1/topics/batch/subscriptions/announced"
	s.do("PUT "+topic, `{"delays":"allowed"}`)
	for _, suffix := range []string{"-out", "-ends", "-dead"} {
		s.do("PUT "+topic+suffix, "")
		s.do("PUT "+topic+suffix+"/subscriptions/read", "")
	}
	s.do("PUT "+running, `{"visibility_timeout":40000,"max_deliveries":5,"dead_letter_topic":"batch-dead",
		"result_topic":"batch-out","result_lookup":2592000,"completion_topic":"batch-ends"}`)
	s.do("PUT "+announced, `{"completion_topic":"batch-ends"}`)
	s.do("POST "+topic+"-out/rename", `{"to":"batch-results"}`)

	var ids []string
	for _, sent := range s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"with a result"},{"key":"a","body":"without one"},
		{"key":"a","body":"failing"},{"key":"a","body":"in flight"}]}`).Results {
		ids = append(ids, sent.ID)
	}
	ids = append(ids, s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"delayed","delay":1}]}`).Results[0].DelayedID)
	s.advance(2 * time.Second)
	claimOne := func(sub string) string { return s.do("POST "+sub+"/claims", `{"max_messages":1}`).Messages[0].Receipt }
	ack := func(receipt string) string { return fmt.Sprintf(`{"receipts":[%q]}`, receipt) }
	ackWithResult := func(receipt, body string) string {
		return fmt.Sprintf(`{"receipts":[%q],"results":[{"receipt":%[1]q,"body":%q,"headers":{"kind":"thumbnail"}}]}`, receipt, body)
	}
	s.doAndRecord("POST "+running+"/ack", ackWithResult(claimOne(running), "first"))
	s.do("POST "+running+"/ack", ack(claimOne(running)))
	s.do("POST "+running+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, claimOne(running)))
	inFlight := claimOne(running)
	s.do("POST "+running+"/ack", ackWithResult(claimOne(running), "of the delayed job"))

	s.do("POST "+topic+"/seal", "")
	s.do("POST "+announced+"/seek", `{"to":"earliest"}`)
	s.do("POST "+announced+"/ack", ack(claimOne(announced)))
	s.do("POST "+announced+"/purge", "")
	s.do("GET "+announced, "")
	if n := len(s.do("GET "+topic+"-ends/messages", "").Messages); n != 1 {
		s.t.Fatalf("got %d announcements, want 1", n)
	}

	var lookups []step
	for _, id := range ids {
		lookups = append(lookups, step{Do: "GET " + topic + "-results/results/" + id + "?topic=batch&subscription=running"})
	}
	s.record(lookups...)
	s.record(step{Do: "GET " + running}, step{Do: "POST " + running + "/ack", Body: ackWithResult(inFlight, "last")})
	s.record(lookups...)
	s.record(
		step{Do: "GET " + running}, step{Do: "GET " + announced},
		step{Do: "drain " + topic + "-results/subscriptions/read"}, step{Do: "drain " + topic + "-ends/subscriptions/read"},
	)
}
