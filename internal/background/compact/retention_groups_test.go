package compact_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestRetentionWaitsForReaderGroups(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
	join := func(group string) readers.Assignment {
		a, err := f.Readers.Join(t.Context(), readers.JoinRequest{Topic: "one", Group: group, Member: "m", Lease: time.Minute})
		f.Must(err)
		return a
	}
	checkpoint := func(a readers.Assignment, group string, offset queue.Offset) readers.Report {
		lease := a.Segments[0].SegmentLease
		lease.Offset = offset
		return readers.Report{
			Topic: readers.Topic{Name: "one", ID: a.Topic}, Group: group, Member: "m", Epoch: a.Epoch, Positions: []record.SegmentLease{lease},
		}
	}
	wantLeft := func(when string, want uint64) {
		t.Helper()
		f.runForHours(4)
		if got := f.Status("one").Messages; got != want {
			t.Errorf("%s: %d messages are left, want %d", when, got, want)
		}
	}
	fast, slow := join("fast"), join("slow")
	for range 10 {
		f.Send("one", produce.Message{Body: []byte("x")})
	}
	f.Must(f.Topics.CreateSubscription(t.Context(), "one", "s", topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartLatest}))
	wantLeft("before any checkpoint", 10)
	f.Must(f.Readers.Leave(t.Context(), checkpoint(fast, "fast", 8)))
	f.Must(f.Readers.Checkpoint(t.Context(), checkpoint(slow, "slow", 3)))
	wantLeft("after a member's checkpoint", 7)
	f.Must(f.Readers.Delete(t.Context(), "one", "slow"))
	wantLeft("with a group that has no members", 2)
	f.Must(f.Readers.Delete(t.Context(), "one", "fast"))
	wantLeft("without groups", 0)
	f.Audit()
}
