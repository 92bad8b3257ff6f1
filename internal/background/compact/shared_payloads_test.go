package compact_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// sendShared appends n messages to all topics, each in a payload record that the topics share.
func (f *fixture) sendShared(n int, names ...string) {
	f.T.Helper()
	s := f.NewProcess(func(d *system.Deps) { d.Profile.TuneForDynamoDB = true }).Produce
	for i := range n {
		req := produce.Request{Messages: sized(1, 2000+i), BatchNonce: f.IDs.Nonce()}
		var batches []*produce.Prepared
		for _, name := range names {
			b, err := s.PrepareRequest(f.T.Context(), f.Topic(name), req)
			f.Must(err)
			batches = append(batches, b)
		}
		f.Must(s.CommitAll(f.T.Context(), batches))
	}
	f.wantPayloadRecords(n)
}

func (f *fixture) wantPayloadRecords(want int) {
	f.T.Helper()
	got := 0
	for _, item := range f.Records.All() {
		if _, ok := item.Record.(*record.Payload); ok {
			got++
		}
	}
	if got != want {
		f.T.Errorf("got %d payload records, want %d", got, want)
	}
}

func TestSharedPayloadsSurviveChangesOfOneTopic(t *testing.T) {
	const sent = 3
	for name, c := range map[string]struct {
		change func(*fixture)
		// keeper still has kept messages after the shared records have expired. payloads counts the records that remain.
		keeper         string
		kept, payloads int
	}{
		"deleted":      {change: func(f *fixture) { f.Must(f.Topics.Delete(f.T.Context(), "a")) }},
		"truncated":    {change: func(f *fixture) { f.truncateAt("a", sent) }},
		"age lowered":  {change: func(f *fixture) { f.setAge("a", time.Minute) }},
		"age raised":   {func(f *fixture) { f.setAge("a", 30*day) }, "a", sent, 0},
		"dead letters": {func(f *fixture) { f.deadLetter(f.Process, "a", sent) }, "dead", sent, sent},
		"forked": {func(f *fixture) {
			f.forkTopic("a", "fork")
			f.scheduleMerge("a")
			f.setAge("fork", 30*day)
		}, "fork", sent, 0},
		"compacted by key": {func(f *fixture) {
			f.Ack("a", "sub", testsys.Receipts(f.Claim("a", "sub", sent))...) // the cleaner waits for subscriptions
			patch := wire.TopicPatch{Compaction: new(record.LatestPerKey), Retention: &wire.Retention{Age: new(0.0)}}
			f.Must(f.Topics.Update(f.T.Context(), "a", patch))
		}, "a", 1, 0},
	} {
		// Unless requests are paid, the compactor releases payload records instead of leaving them to expire.
		for _, paidCalls := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, paid requests %v", name, paidCalls), func(t *testing.T) {
				f := newFixture(t)
				f.paidCalls = paidCalls
				for _, topic := range []string{"a", "b"} {
					f.newTopic(topic, topics.Config{Retention: topics.Retention{Age: day}})
				}
				f.newTopic("dead", topics.Config{})
				f.Subscribe("a", "sub", topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
				f.sendShared(sent, "a", "b")
				f.rollAll("a")
				want := f.read("b")

				c.change(f)
				f.collectAll()
				f.sweep()
				f.wantMessages("the other topic", f.read("b"), want)
				if found := f.Fsck(); len(found) > 0 {
					t.Errorf("fsck found %v", found)
				}

				f.advanceWithCompactor(2 * day)
				f.collectAll()
				if c.keeper != "" && len(f.read(c.keeper)) != c.kept {
					t.Errorf("%s has %d messages, want %d", c.keeper, len(f.read(c.keeper)), c.kept)
				}
				f.wantPayloadRecords(c.payloads)
				f.Audit()
			})
		}
	}
}
