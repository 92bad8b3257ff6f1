package compat

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file stores what protects unfinished jobs from a stop, a rename, a purge and a lower retention.

// claimReceipts claims n messages of a subscription for longer than the recorded steps take, but not until the final ones.
func (s *scenario) claimReceipts(subscription string, n int) (receipts []string) {
	s.t.Helper()
	for _, m := range s.do("POST "+subscription+"/claims", fmt.Sprintf(`{"max_messages":%d,"visibility_timeout":40000}`, n)).Messages {
		receipts = append(receipts, m.Receipt)
	}
	if len(receipts) != n {
		s.t.Fatalf("got %d messages of %s, want %d", len(receipts), subscription, n)
	}
	return receipts
}

// excusedClaim stores a claim on two last attempts, of which one has an excuse. It returns the steps for after the claim's expiry,
// in which a later version must deliver that message again, and make the other a dead letter.
func (s *scenario) excusedClaim() []step {
	const topic, dead = "/v1/topics/stopping", "/v1/topics/stopping-dead"
	const sub = topic + "/subscriptions/work"
	s.do("PUT "+dead, "")
	s.do("PUT "+dead+"/subscriptions/look", "")
	s.do("PUT "+topic, "")
	s.do("PUT "+sub, `{"max_deliveries":1,"dead_letter_topic":"stopping-dead"}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"excused"},{"key":"a","body":"crashed"}]}`)
	s.do("POST "+sub+"/extend", fmt.Sprintf(`{"receipts":[%q],"visibility_timeout":40000,"count_delivery":false}`, s.claimReceipts(sub, 2)[0]))
	return []step{{Do: "drain " + sub}, {Do: "drain " + dead + "/subscriptions/look"}}
}

// formerTopics renames a topic during a claim, and gives its name to another. A later version must settle the receipt at the first.
func (s *scenario) formerTopics() {
	const topic, sub = "/v1/topics/reused", "/subscriptions/work"
	s.do("PUT "+topic, "")
	s.do("PUT "+topic+sub, "")
	s.do("POST "+topic+"/messages", `{"messages":[{"body":"claimed before the rename"}]}`)
	receipt := s.claimReceipts(topic+sub, 1)[0]
	s.do("POST "+topic+"/rename", `{"to":"former"}`)
	s.do("PUT "+topic, "")
	s.do("PUT "+topic+sub, "")
	s.record(step{Do: "POST " + topic + sub + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, receipt)}, step{Do: "GET /v1/topics/former" + sub})
}

// claimThroughPurge stores a claim from before a subscription's purge. In a later version, it must hold back its key until the ack.
func (s *scenario) claimThroughPurge() {
	const topic = "/v1/topics/purged-running"
	const sub = topic + "/subscriptions/work"
	s.do("PUT "+topic, "")
	s.do("PUT "+sub, `{"ordering":"key"}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"running"},{"key":"a","body":"purged"}]}`)
	receipt := s.claimReceipts(sub, 1)[0]
	s.do("POST "+sub+"/purge", "")
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"after the purge"}]}`)
	s.record(
		step{Do: "GET " + sub}, step{Do: "drain " + sub},
		step{Do: "POST " + sub + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, receipt)}, step{Do: "drain " + sub},
	)
}

// pendingRetention stores lower limits that a declaration has asked for in vain.
func (s *scenario) pendingRetention() {
	s.do("PUT /v1/topics/lowered", `{"retention":{"age":5184000,"bytes":9000000}}`)
	ctx := topics.WithRetentionGuard(s.t.Context(), func(wire.Retention) bool { return false })
	_, err := s.system.Topics.Update(ctx, "lowered", wire.TopicPatch{Retention: &wire.Retention{Age: new(86400.0), Bytes: new(int64(2000000))}})
	must(s.t, err)
	s.record(step{Do: "GET /v1/topics/lowered"})
}
