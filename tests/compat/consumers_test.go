package compat

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// namedConsumers stores the names of two consumers, and a claim whose ID has the hash of one of them.
// It must run late, because names expire after a day.
func (s *scenario) namedConsumers() {
	const topic = " /v1/topics/attended"
	const sub = topic + "/subscriptions/worker"
	ctx := s.t.Context()
	s.do("PUT"+topic, "")
	s.do("PUT"+sub, `{"visibility_timeout":40000}`)
	s.do("POST"+topic+"/messages", `{"messages":[{"body":"held"}]}`)
	s.do("POST"+sub+"/claims", "{}", wire.HeaderConsumer, "holder:1")
	s.do("POST"+sub+"/claims", "{}", wire.HeaderConsumer, "idle:2")
	s.system.Presence.Flush(ctx)
	stored, err := s.system.Topics.Subscription(ctx, "attended", "worker")
	must(s.t, err)
	_, err = s.records.Get(ctx, record.ConsumersKey(stored.ID))
	must(s.t, err)
	s.record(step{Do: "GET" + sub}, step{Do: "GET" + sub + "/pending"})
}
