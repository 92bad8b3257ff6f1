package produce_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestDeferredAppendFollowsItsTransaction(t *testing.T) {
	producer := record.Sequence{ID: "forwarder", Number: 1}
	abort := func(f *fixture) {
		f.Must(f.Produce.Log.Append(f.t.Context(), segment.Commit{Segment: f.Topic("q0").Open[0], Producer: &producer, At: f.Millis()}))
	}
	for name, c := range map[string]struct {
		between func(*fixture)
		copies  int
		fails   bool
	}{
		"after another append": {between: func(f *fixture) { f.Send("q0", produce.Message{}) }, copies: 1},
		"aborted":              {between: abort},
		"split":                {between: func(f *fixture) { f.splitTopic("q0") }},
		"deleted":              {between: func(f *fixture) { f.Must(f.Topics.Delete(f.t.Context(), "q0")) }, fails: true},
	} {
		for dedupID, transactions := range map[string]int64{"": 0, "id": 1} {
			simulate(t, name+"/"+dedupID, func(t *testing.T) {
				f := newBilledFixture(t, true)
				sent := produce.Message{Body: []byte("body"), DedupID: dedupID}
				produced := 0
				s := f.newProducer()
				s.Produced = func(_ queue.TopicID, n int) { produced += n }
				batches := f.prepareEach(s, f.createQueues(1, topics.Config{DedupWindow: time.Minute}), sent)
				pending, ok := batches[0].DeferAppend(producer)
				if !ok || pending.Segment != f.Topic("q0").Open[0].ID || (pending.DedupExpires > f.Millis()) != (dedupID != "") {
					t.Fatalf("got the pending append %+v, %v", pending, ok)
				}
				if cost := f.Count(func() { f.Must(s.CommitAll(t.Context(), batches, f.newGuard())) }); cost.Ops("transact") != transactions {
					t.Errorf("the commit costs\n%s\nwant %d transactions", cost, transactions)
				}
				f.wantCopies(0, sent.Body, "q0")
				c.between(f)
				offset, stored, err := batches[0].AppendDeferred(t.Context())
				if (err != nil) != c.fails || stored != (c.copies == 1) || stored && offset != 1 || produced != c.copies {
					t.Fatalf("got offset %d, stored %v, %v, and a count of %d; want %d copies", offset, stored, err, produced, c.copies)
				}
				if c.fails {
					return
				}
				f.wantCopies(c.copies, sent.Body, "q0")
				if dedupID != "" {
					f.Send("q0", sent)
					f.wantCopies(1, sent.Body, "q0")
				}
			})
		}
	}
}

func TestBatchWithSeveralWritesIsNotDeferred(t *testing.T) {
	f := newBilledFixture(t, true)
	names := f.createQueues(1, topics.Config{MinSegments: 2, Delays: record.DelaysAllowed})
	for name, sent := range map[string][]produce.Message{
		"two segments":   messages(12, "x", 12),
		"partly delayed": {{}, {Delay: time.Second, HasDelay: true}},
	} {
		if _, ok := f.prepareEach(f.Produce, names, sent...)[0].DeferAppend(record.Sequence{ID: "p", Number: 1}); ok {
			t.Errorf("%s: the append was deferred", name)
		}
	}
}
