package compact_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// These tests are about stores whose requests are free. unmerged_test.go has those for DynamoDB and S3.

const (
	// queueStep is the interval between two pages of a queueFixture, and between two runs of its compactor.
	queueStep = 5 * time.Minute
	// mergeDeadline is the age by which a page is merged that outlives a retention of an hour: 20 minutes of margin, and up to 10
	// until its work record is due.
	mergeDeadline = 90*time.Minute + queueStep
)

var asQueue = topics.Retention{Age: 4 * day, Consumed: time.Hour}

// queueFixture has the topic "one" with the subscription "sub". Each of its pages fills a merged object.
type queueFixture struct {
	*fixture
	bodyBytes int
}

func newQueueFixture(t *testing.T, retention topics.Retention, bodyBytes int) *queueFixture {
	f := &queueFixture{fixture: newFixture(t), bodyBytes: bodyBytes}
	f.targetBytes = int64(4 * bodyBytes)
	f.CreateTopic("one", withRetention(retention))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	return f
}

// sendPage sends a page, and puts a work record as some rolls do.
func (f *queueFixture) sendPage() {
	f.T.Helper()
	for range 4 {
		f.Send("one", sized(1, f.bodyBytes)...)
	}
	f.roll(f.Produce.Log)
	f.PutRecord(&record.Work{Due: f.Millis().Add(queue.CompactAge + queue.ClockSlack), Segment: f.firstSegment("one"), Topic: f.Topic("one").ID()})
}

func (f *queueFixture) roll(log *segment.Log) {
	f.T.Helper()
	head, err := log.Head(f.T.Context(), f.firstSegment("one"))
	f.Must(err)
	f.Must(log.Roll(f.T.Context(), head))
}

func (f *queueFixture) sendAndDrain() {
	f.T.Helper()
	f.sendPage()
	f.consumeUpTo("one", "sub", 1000)
}

// during calls load and runs the compactor in each step, and returns the number of merged refs. No work may become overdue.
func (f *queueFixture) during(d time.Duration, load func()) (merged int) {
	f.T.Helper()
	s := f.compactor(f.Records, f.Objects)
	for range d / queueStep {
		load()
		f.Advance(queueStep)
		report, err := s.Run(f.T.Context())
		f.Must(err)
		merged += report.Refs
		if overdue, err := s.Overdue(f.T.Context(), time.Minute); overdue || err != nil {
			f.T.Fatalf("work is overdue: %t, %v", overdue, err)
		}
	}
	return merged
}

func noLoad() {}

// oldestUnmerged returns the age of the oldest page that has not been merged, or 0 if there is none.
func (f *queueFixture) oldestUnmerged() time.Duration {
	isUnmerged := func(r record.Ref) bool { return !strings.HasPrefix(r.Object, blob.PrefixSegments) }
	for _, item := range f.QueryAll(record.HeadPK(f.firstSegment("one"))) {
		if page, ok := item.Record.(*record.RefPage); ok && slices.ContainsFunc(page.Refs, isUnmerged) {
			return f.Millis().Sub(page.Rolled)
		}
	}
	return 0
}

func TestPagesThatAreDroppedSoonAreNotMerged(t *testing.T) {
	for name, tc := range map[string]struct {
		retention topics.Retention
		bodyBytes int
		merges    bool
	}{
		"queue":                   {asQueue, objectBody, false},
		"payload records":         {asQueue, smallBody, false},
		"consumed for 3 hours":    {topics.Retention{Consumed: 3 * time.Hour}, objectBody, false},
		"consumed for a minute":   {topics.Retention{Age: day, Consumed: time.Minute}, objectBody, false},
		"age of an hour":          {topics.Retention{Age: time.Hour}, objectBody, false},
		"consumed for 3.25 hours": {topics.Retention{Consumed: 195 * time.Minute}, objectBody, true},
		"age of 3.25 hours":       {topics.Retention{Age: 195 * time.Minute}, objectBody, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newQueueFixture(t, tc.retention, tc.bodyBytes)
			if merged := f.during(4*time.Hour, f.sendAndDrain); (merged > 0) != tc.merges {
				t.Errorf("got %d merged refs, want a merge: %t", merged, tc.merges)
			}
			f.during(4*time.Hour, noLoad)
			f.wantClean()
			if n, work := f.countStored(), f.countWork(); n != 0 || work != 0 {
				t.Errorf("%d objects and %d work records are left", n, work)
			}
		})
	}
}

// Under a size limit, the first drop shows how long messages are kept.
func TestSizeLimitMakesTopicShortLivedWhileTrafficLasts(t *testing.T) {
	const bodyBytes, hourOfTraffic = 25_000, 12 * 4 * 25_000
	f := newQueueFixture(t, topics.Retention{Bytes: hourOfTraffic}, bodyBytes)
	f.during(90*time.Minute, f.sendPage)
	if merged := f.during(3*time.Hour, f.sendPage); merged != 0 {
		t.Errorf("%d refs were merged at the limit", merged)
	}
	f.during(mergeDeadline, noLoad)
	if age := f.oldestUnmerged(); age != 0 {
		t.Errorf("a page is unmerged after %v", age)
	}

	f = newQueueFixture(t, topics.Retention{Bytes: 4 * hourOfTraffic}, bodyBytes)
	f.during(5*time.Hour, f.sendPage)
	if age := f.oldestUnmerged(); age > queue.CompactAge+2*queueStep {
		t.Errorf("with a limit of four hours of traffic, a page is unmerged after %v", age)
	}
}

func TestBurstAtSizeLimitIsForgotten(t *testing.T) {
	const bodyBytes, hourOfTraffic = 25_000, 12 * 4 * 25_000
	retention := asQueue
	retention.Bytes = 2 * hourOfTraffic
	f := newQueueFixture(t, retention, bodyBytes)
	f.during(time.Hour, func() {
		for range 4 {
			f.sendAndDrain()
		}
	})
	retained, _, err := record.FetchRetained(t.Context(), f.Records, f.Topic("one").ID())
	if err != nil || retained.Dropped[record.DropBytes].Last == 0 {
		t.Fatalf("the burst has not reached the size limit: %v", err)
	}
	f.during(90*time.Minute, f.sendAndDrain)
	if merged := f.during(2*time.Hour, f.sendAndDrain); merged != 0 {
		t.Errorf("%d refs were merged long after the burst", merged)
	}
}

// Whatever keeps the pages of a drained queue, they are merged in bounded time, with or without further commits.
func TestPagesThatOutliveRetentionAreMerged(t *testing.T) {
	earliest := topics.Start{Kind: topics.StartEarliest}
	for name, keep := range map[string]func(f *queueFixture){
		"stuck message": func(f *queueFixture) {
			f.Must(f.Topics.Seek(f.T.Context(), "one", "sub", earliest))
			f.Claim("one", "sub", 1)
			f.consumeUpTo("one", "sub", 1000)
		},
		"seek": func(f *queueFixture) { f.Must(f.Topics.Seek(f.T.Context(), "one", "sub", earliest)) },
		"new subscription": func(f *queueFixture) {
			f.Must(f.Topics.CreateSubscription(f.T.Context(), "one", "new", topics.SubscriptionConfig{}, earliest))
		},
		"no subscription": func(f *queueFixture) { f.Must(f.Topics.DeleteSubscription(f.T.Context(), "one", "sub")) },
		"fork":            func(f *queueFixture) { f.forkTopic("one", "fork") },
		"raised retention": func(f *queueFixture) {
			f.Must(f.Topics.Update(f.T.Context(), "one", wire.TopicPatch{Retention: &wire.Retention{Consumed: new(day.Seconds())}}))
		},
	} {
		for traffic, continues := range map[string]bool{"idle": false, "busy": true} {
			t.Run(name+"/"+traffic, func(t *testing.T) {
				f := newQueueFixture(t, asQueue, objectBody)
				if merged := f.during(50*time.Minute, f.sendAndDrain); merged != 0 {
					t.Fatalf("%d refs were merged before the change", merged)
				}
				keep(f)
				merged := f.during(2*time.Hour, func() {
					if age := f.oldestUnmerged(); age > mergeDeadline {
						t.Fatalf("a page is unmerged after %v", age)
					}
					if continues {
						f.sendPage()
					}
				})
				if merged < 40 {
					t.Errorf("got %d merged refs, want at least the 40 from before the change", merged)
				}
				if work := f.countWork(); !continues && work != 0 {
					t.Errorf("%d work records are left", work)
				}
			})
		}
	}
}

// Only the overdue part of a backlog is merged, and merging ends when the subscription has caught up.
func TestMergingEndsWithBacklog(t *testing.T) {
	f := newQueueFixture(t, asQueue, objectBody)
	f.Must(f.Topics.PauseSubscription(t.Context(), "one", "sub", true))
	f.during(3*time.Hour, f.sendPage)
	if age := f.oldestUnmerged(); age < 75*time.Minute || age > mergeDeadline {
		t.Errorf("the oldest unmerged page is %v old, want about 80 minutes", age)
	}
	f.Must(f.Topics.PauseSubscription(t.Context(), "one", "sub", false))
	if merged := f.during(2*time.Hour, f.sendAndDrain); merged != 0 {
		t.Errorf("%d refs were merged after the backlog was consumed", merged)
	}
}

func TestLateCompactorDropsInsteadOfMerging(t *testing.T) {
	for name, retention := range map[string]topics.Retention{"consumed": asQueue, "age": {Age: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			f := newQueueFixture(t, retention, objectBody)
			f.during(30*time.Minute, f.sendAndDrain)
			f.Advance(3 * time.Hour)
			if got := f.run(); got.Refs != 0 || got.Pages != 6 {
				t.Errorf("the compactor did %+v, want 6 deleted pages and no merge", got)
			}
		})
	}
}

func TestDeletedQueueIsNotMerged(t *testing.T) {
	f := newQueueFixture(t, asQueue, objectBody)
	f.during(time.Hour, f.sendPage)
	f.Must(f.Topics.Delete(t.Context(), "one"))
	if merged := f.during(2*time.Hour, noLoad); merged != 0 {
		t.Errorf("%d refs were merged", merged)
	}
	f.Advance(asQueue.Age) // until the retention work record from the topic's creation is due
	f.wantClean()
}

// The rolls of repacking must name the topic in their work records too, or those would merge it.
func TestCompactorRollsNameTopic(t *testing.T) {
	f := newQueueFixture(t, asQueue, smallBody)
	for range 40 {
		f.sendSmall("one", 1)
		f.roll(f.Compact.Log)
	}
	if f.countWork() == 0 {
		t.Fatal("no roll has put a work record")
	}
	f.targetBytes = 100
	if merged := f.during(time.Hour, noLoad); merged != 0 {
		t.Errorf("%d refs were merged", merged)
	}
}

func TestPostponedMergeStoreCalls(t *testing.T) {
	f := newQueueFixture(t, topics.Retention{Age: time.Hour}, objectBody)
	f.sendPage()
	f.during(queue.CompactAge+queueStep, noLoad) // schedules the retention pass
	f.sendPage()
	f.Advance(queue.CompactAge + queueStep)
	m := meter.New()
	f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Run(t.Context()))
	teststore.WantOps(t, "postponed merge", m.Snapshot(), "delete work 1, get all retained 1, get all topic 1, get topic 2, put work 1, query page 1, query work 1")
}

// Whichever call fails, another compactor merges the backlog without further commits.
func TestPostponedMergeSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newQueueFixture(t, asQueue, objectBody)
		f.sendPage()
		f.Advance(40 * time.Minute)
		f.sendPage()
		want := f.read("one")
		failing := f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 2 { // the first run postpones the merge, and the second one merges the first page
			_, _ = failing.Run(t.Context())
			f.Advance(55 * time.Minute)
		}
		plan.Heal()
		next := f.compactor(f.Records, f.Objects)
		for range 3 { // the lease of the failed compactor has to expire
			f.Advance(10 * time.Minute)
			f.Must(next.Run(t.Context()))
		}
		if age := f.oldestUnmerged(); age != 0 {
			t.Errorf("a page is unmerged after %v", age)
		}
		f.wantClean()
		f.wantMessages("afterwards", f.read("one"), want)
	}, fault.DefaultFaults()...)
}
