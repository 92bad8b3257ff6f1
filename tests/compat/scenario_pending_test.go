package compat

import (
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pendingAppends stores a cursor group whose dispatcher has stopped after the first of two pending appends. A later version must
// forward the message only to the second destination.
func (s *scenario) pendingAppends() {
	const source = " /v1/topics/announcing"
	ctx, names := s.t.Context(), []string{"appended", "not-appended"}
	s.do("PUT"+source, "")
	for _, name := range names {
		s.do("PUT /v1/topics/"+name, "")
		s.do("PUT /v1/topics/"+name+"/subscriptions/read", `{"ordering":"key"}`)
		s.do("PUT"+source+"/subscriptions/"+name, `{"ordering":"key"}`)
		s.do("PUT"+source+"/subscriptions/"+name+"/trigger", `{"forward":{"topic":"`+name+`"}}`)
	}
	s.dispatch(s.t, "announcing")
	s.do("POST"+source+"/messages", `{"messages":[{"key":"a","body":"once"}]}`)

	sys := system.New(system.Deps{Meta: s.records, Clock: s.now, Profile: system.Profile{TuneForDynamoDB: true}})
	m, err := sys.Catalog.Reload(ctx, "announcing")
	must(s.t, err)
	group, err := sys.Triggers.CursorGroups.Read(ctx, m.Open[0].ID)
	must(s.t, err)
	now := queue.MillisOf(s.now())
	batches, pending := make([]*produce.Prepared, len(names)), make([]record.PendingAppend, len(names))
	for i, name := range names {
		to, err := sys.Catalog.Reload(ctx, name)
		must(s.t, err)
		batches[i], err = sys.Produce.Prepare(to, produce.Message{Key: []byte("a"), Body: []byte("once")})
		must(s.t, err)
		pending[i], _ = batches[i].DeferAppend(group.NextSequence(now))
		pending[i].Member = m.Subscriptions[name].ID
	}
	guard, _ := sys.Triggers.CursorGroups.Announce(group, cursorgroup.AllMembers, 1, now, pending)
	must(s.t, sys.Produce.CommitAll(ctx, batches[:1], guard))
	_, _, err = batches[0].AppendDeferred(ctx)
	must(s.t, err)
	s.record(step{Do: "dispatch announcing"})
	for _, name := range names {
		s.record(step{Do: "drain /v1/topics/" + name + "/subscriptions/read"})
	}
}
