package compat

import (
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/presence"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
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

// rosters stores a consumer whose name is only in a roster. It needs format level 7, and must also run late.
func (s *scenario) rosters() {
	const topic = " /v1/topics/rostered"
	const sub = topic + "/subscriptions/worker"
	ctx := s.t.Context()
	s.do("PUT"+topic, "")
	s.do("PUT"+sub, `{"visibility_timeout":40000}`)
	s.do("POST"+topic+"/messages", `{"messages":[{"body":"held"}]}`)
	s.do("POST"+sub+"/claims", "{}", wire.HeaderConsumer, "holder:3")
	stored, err := s.system.Topics.Subscription(ctx, "rostered", "worker")
	must(s.t, err)
	// The system's own tracker may still have the previous format level in its cache.
	tracker := presence.New(presence.Deps{
		Meta: s.system.Format, IDs: queue.NewIDs(nil), Clock: s.system.Consume.Clock, Logger: slog.New(slog.DiscardHandler),
	})
	tracker.NoteEmptyPoll(stored.ID, "holder:3")
	tracker.Flush(ctx)
	page, err := s.records.Query(ctx, meta.Range{PK: record.RostersPK, Limit: 10})
	must(s.t, err)
	if len(page.Items) != 2 {
		s.t.Fatalf("got %d records, want a roster and its times", len(page.Items))
	}
	s.record(step{Do: "GET" + sub}, step{Do: "GET" + sub + "/pending"})
}
