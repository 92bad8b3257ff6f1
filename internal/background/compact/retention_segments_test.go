package compact_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// split splits the first open segment of a topic, and returns its ID.
func (f *fixture) split(topic string) queue.SegmentID {
	f.T.Helper()
	id := f.Topic(topic).Open[0].ID
	f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: topic, Segment: id}))
	return id
}

// createArchived creates the topic "one", which keeps messages for a day. The first of its two archived segments has two messages.
func (f *fixture) createArchived() {
	f.T.Helper()
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	f.Send("one", sized(2, 10)...)
	f.split("one")
	f.splitAndArchive("one")
	f.wantArchived(2)
}

func (f *fixture) wantArchived(want int) {
	f.T.Helper()
	if got := f.Status("one").Archived; got != want {
		f.T.Errorf("%d segments are archived, want %d", got, want)
	}
}

// An empty segment must wait for its predecessors, or the subscription could read a key's later messages first.
func TestOnePassDrainsEmptySegmentsInOrder(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.Subscribe("one", "idle", topics.SubscriptionConfig{})
	chain := []queue.SegmentID{f.split("one")}
	f.Send("one", sized(32, 10)...)
	for range 11 {
		chain = append(chain, f.split("one"))
	}
	f.cancelMerges() // each of them could run a further pass
	f.scheduleRetention("one")
	for _, want := range [][]queue.SegmentID{chain[:1], chain, chain} {
		f.run()
		if got := f.Topic("one").Subscriptions["idle"].Drained; !slices.Equal(got, want) {
			t.Errorf("drained %v, want %v", got, want)
		}
		f.Advance(2 * time.Hour)
	}
}

func TestEmptySegmentStaysWhileAReaderMayNeedIt(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare    func(*fixture)
		days, want int
	}{
		"within a week":       {func(*fixture) {}, 6, 2},
		"after a week":        {func(*fixture) {}, 9, 0},
		"inherited by a fork": {func(f *fixture) { f.forkTopic("one", "fork") }, 9, 2},
		"its predecessor has messages": {func(f *fixture) {
			f.setAge("one", 30*day)
			f.Advance(time.Hour)
			f.run()
			f.Advance(8 * day)
			f.scheduleRetention("one")
		}, 1, 2},
		"truncated, without a retention": {func(f *fixture) {
			f.setAge("one", 0)
			f.Must(f.Topics.Truncate(f.T.Context(), "one", topics.Start{Kind: topics.StartLatest}))
		}, 9, 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createArchived()
			tc.prepare(f)
			for range tc.days {
				f.Advance(day + time.Minute)
				f.run()
			}
			f.wantArchived(tc.want)
			f.scheduleRetention("one") // a topic with messages may have had no pass for days
			f.run()
			f.wantArchived(tc.want)
		})
	}
}

// The removal of a subscription does not find its cursors in segments that are gone by then.
func TestSegmentIsRemovedWithTheCursorsOfDeletedSubscriptions(t *testing.T) {
	f := newFixture(t)
	check := dueSegmentRemoval(f)
	f.CreateTopic("other", topics.Config{})
	f.Subscribe("other", "sub", topics.SubscriptionConfig{})
	unrelated := f.Topic("other").Subscriptions["sub"].ID
	for _, topic := range []string{"one", "other"} {
		f.Must(f.Topics.DeleteSubscription(t.Context(), topic, "sub"))
	}
	plan := fault.NewPlan(fault.Options{})
	f.Must(f.compactor(f.Faulty(plan)).Run(t.Context()))
	check()
	for _, call := range plan.Calls() {
		if strings.Contains(call.Key, string(unrelated)) {
			t.Errorf("%s %s concerns a subscription of another topic", call.Op, call.Key)
		}
	}
	f.collectAll()
	f.Audit()
}

// Without the expired value, the one that it replaces in the predecessor would be the newest of its key again.
func TestExpiredValueStaysUntilTheReplacedOneAgesOut(t *testing.T) {
	f := newConcurrentFixture(t)
	config := table(1)
	config.Retention.Age = time.Hour
	f.CreateTopic("one", config)
	f.Subscribe("one", "sub", topics.SubscriptionConfig{}) // keeps the cleaner from dropping the old value
	f.Send("one", produce.Message{Key: []byte("k"), Body: []byte("old")})
	f.split("one")
	f.Send("one", produce.Message{Key: []byte("k"), Body: []byte("new"), TTL: time.Minute})
	f.wantDropAfter(time.Hour+queue.ClockSlack, record.DropExpired)
}

// With more than one segment, the pages of a backlog are deleted after all segments were truncated.
func TestBacklogOfASplitTopicIsFreed(t *testing.T) {
	const pages = 70 // more than one transaction deletes
	for _, injected := range []fault.Fault{fault.None, fault.FailBefore} {
		f := newFixture(t)
		f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
		f.sendRolled("one", pages, 10)
		f.Advance(2 * time.Hour)
		f.sendRolled("one", 1, 7)
		f.split("one")
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete page", Nth: 1, Fault: injected})
		report, err := f.compactor(f.Faulty(plan)).Run(t.Context())
		f.wantReported(plan, err)
		if err != nil {
			report = f.run()
		}
		if report.Pages != pages {
			t.Errorf("%v: got %+v, want %d pages", injected, report, pages)
		}
		f.wantCounts("one", "1 kept (7 B), 70 age (700 B), 0 unread")
		f.wantRefs(1)
	}
}
