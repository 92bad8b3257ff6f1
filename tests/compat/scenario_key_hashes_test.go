package compat

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// keyHashes stores refs with key hashes in a head, a page, a delayed entry and a dead letter, and an attempt record that pins them.
// The first message is in flight, in a batch too large for hashes. A later version must hold back its key, whose later messages it knows
// only by their stored hashes, so it must compute the same hash.
func (s *scenario) keyHashes() {
	const topic, sub = "/v1/topics/hashed", "/v1/topics/hashed/subscriptions/ordered"
	s.do("PUT "+topic+"-dead", "")
	s.do("PUT "+topic+"-dead/subscriptions/ordered", `{"ordering":"key"}`)
	s.do("PUT "+topic, `{"delays":"allowed"}`)
	s.do("PUT "+sub, `{"ordering":"key","visibility_timeout":40000,"max_deliveries":5,"dead_letter_topic":"hashed-dead"}`)

	s.do("POST "+topic+"/messages", `{"messages":[{"key":"busy","body":"failing"},{"key":"busy","body":"in flight"}`+strings.Repeat(`,{"key":"busy","body":"behind"}`, 3)+`]}`)
	claimOne := func() string { return s.do("POST "+sub+"/claims", `{"max_messages":1}`).Messages[0].Receipt }
	s.do("POST "+sub+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, claimOne()))
	inFlight := claimOne()
	for i := range queue.RollRefs + 2 {
		key := []string{`"key":"busy",`, `"key":"other",`, ""}[i%3]
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{%s"body":"job %d"}]}`, key, i))
	}
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"busy","body":"small"},{"key":"other","body":"small"},{"body":"small"}]}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"busy","body":"delayed","delay":900}]}`)
	s.doAndRecord("POST "+topic+"/messages", `{"messages":[{"key":"busy","body":"once"}]}`, "Idempotency-Key", "hashed")

	s.record(
		step{Do: "GET " + topic + "/delayed"},
		step{Do: "drain " + sub},
		step{Do: "POST " + sub + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, inFlight)},
		step{Do: "drain " + sub},
		step{Do: "drain " + topic + "-dead/subscriptions/ordered"},
	)
}
