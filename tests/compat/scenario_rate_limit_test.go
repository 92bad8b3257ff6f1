package compat

import (
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// rateLimits stores used buckets of both limits, and chains of keys that wait for a token. A later version must deliver only
// what the buckets have left. The subscription "added" gets its limit after its creation, which sets chains_from to a time.
// It returns the steps that claim from the chains once the buckets have refilled.
func (s *scenario) rateLimits() (drains []step) {
	const topic = "/v1/topics/limited"
	// Fairness moves a busy key to a chain after fewer messages.
	const perKey = `"fair":true,"rate_limit_per_key":{"deliveries":1,"period":400000,"burst":2}`
	ctx := s.t.Context()
	s.do("PUT "+topic, "")
	s.do("PUT "+topic+"/subscriptions/both", `{"ordering":"key","rate_limit":{"deliveries":2,"period":400000,"burst":4},`+perKey+"}")
	s.do("PUT "+topic+"/subscriptions/added", "")
	s.do("PATCH "+topic+"/subscriptions/added", "{"+perKey+"}")
	s.advance(time.Minute)
	produce := func(key string, n int) {
		var messages []string
		for i := range n {
			messages = append(messages, fmt.Sprintf(`{"key":%q,"body":"%d"}`, key, i))
		}
		s.do("POST "+topic+"/messages", `{"messages":[`+strings.Join(messages, ",")+"]}")
	}
	produce("hot", 50)
	produce("warm", 1)
	for _, name := range []string{"both", "added"} {
		path := topic + "/subscriptions/" + name
		s.drain(s.t, path)
		drains = append(drains, step{Do: "drain " + path})
	}
	s.record(step{Do: "GET " + topic + "/subscriptions"})
	s.record(drains...)
	produce("cold", 2)

	m, err := s.system.Catalog.Reload(ctx, "limited")
	must(s.t, err)
	for name, sub := range m.Subscriptions {
		chained := false
		for leaf, err := range meta.Records[*record.Cursor](ctx, s.records, record.AllLeaves(sub.ID, m.Segments[0].ID)) {
			must(s.t, err)
			chained = chained || leaf.Chain() != ""
		}
		if !chained {
			s.t.Errorf("cursor of %s: got no chain, want one", name)
		}
	}
	return drains
}
