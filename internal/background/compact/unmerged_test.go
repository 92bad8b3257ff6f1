package compact_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// The sizes of a body that goes into a payload record, and of one that goes into an object.
const smallBody, objectBody = 1000, 9000

// sendPages rolls pages of four requests, each with one message of the given size that does not compress.
func (f *fixture) sendPages(topic string, pages, size int) {
	f.T.Helper()
	for range pages {
		for range 4 {
			var body []byte
			for len(body) < size {
				nonce := f.IDs.Nonce()
				body = append(body, nonce[:]...)
			}
			f.Send(topic, produce.Message{Key: body[:8], Body: body[:size]})
		}
		f.rollAll(topic)
	}
}

// mergeNow lets the pages of a topic become old enough for a merge, and runs the compactor on them.
func (f *fixture) mergeNow(topic string) compact.Report {
	f.T.Helper()
	f.Advance(queue.CompactAge + 2*time.Minute)
	f.scheduleMerge(topic)
	return f.run()
}

// runDaily runs the compactor once a day, and returns the number of refs that it has moved.
func (f *fixture) runDaily(days int) (refs int) {
	f.T.Helper()
	for range days {
		f.advanceWithoutCompactor(day)
		refs += f.run().Refs
	}
	return refs
}

func (f *fixture) wantClean() {
	f.T.Helper()
	f.collectAll()
	f.Audit()
	if found := f.Fsck(); len(found) > 0 {
		f.T.Errorf("fsck found %q", found)
	}
}

func TestOnlyShortLivedTopicsStayUnmerged(t *testing.T) {
	short := topics.Retention{Age: 14 * day}
	for name, tc := range map[string]struct {
		config               topics.Config
		free, forked, merges bool
	}{
		"14 days":                  {config: withRetention(short)},
		"consumed":                 {config: withRetention(topics.Retention{Consumed: time.Hour})},
		"consumed, or a year":      {config: withRetention(topics.Retention{Consumed: time.Hour, Age: 365 * day})},
		"15 days":                  {config: withRetention(topics.Retention{Age: 15 * day}), merges: true},
		"a month after consumed":   {config: withRetention(topics.Retention{Consumed: 30 * day}), merges: true},
		"only a size limit":        {config: withRetention(topics.Retention{Bytes: 1 << 30}), merges: true},
		"latest per key":           {config: topics.Config{Retention: short, Compaction: record.LatestPerKey}, merges: true},
		"files":                    {config: topics.Config{Retention: short, Files: record.FilesParquet}, merges: true},
		"forked":                   {config: withRetention(short), forked: true, merges: true},
		"requests are not charged": {config: withRetention(short), free: true, merges: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.paidCalls = !tc.free
			f.CreateTopic("one", tc.config)
			f.sendPages("one", 2, objectBody)
			if tc.forked {
				f.forkTopic("one", "fork")
			}
			want := f.read("one")
			if got := f.mergeNow("one"); (got.Refs > 0) != tc.merges {
				t.Errorf("the compactor did %+v, want a merge: %t", got, tc.merges)
			}
			f.wantMessages("afterwards", f.read("one"), want)
		})
	}
}

func TestLargeObjectsStayUnmerged(t *testing.T) {
	for _, tc := range []struct {
		paid, local bool
		size, refs  int
	}{
		{true, false, 1_000_000, 0},
		{true, false, 900_000, 4},
		{false, false, 1_000_000, 4},
		{false, true, 66_000, 0},
		{false, true, 65_000, 4},
		{false, false, 66_000, 4},
	} {
		f := newFixture(t)
		f.paidCalls, f.localBodies, f.targetBytes = tc.paid, tc.local, 3*int64(tc.size)
		f.CreateTopic("one", topics.Config{})
		f.sendPages("one", 1, tc.size)
		if got := f.mergeNow("one"); got.Refs != tc.refs {
			t.Errorf("%+v: %d refs were merged", tc, got.Refs)
		}
	}
}

// A segment is merged within a day after its topic has stopped being short-lived, without a further commit.
func TestMergeStartsWhenTopicIsKeptLonger(t *testing.T) {
	setConsumed := func(d time.Duration) func(*fixture) {
		return func(f *fixture) {
			f.Must(f.Topics.Update(f.T.Context(), "one", wire.TopicPatch{Retention: &wire.Retention{Consumed: new(d.Seconds())}}))
		}
	}
	age, consumed := topics.Retention{Age: 4 * day}, topics.Retention{Consumed: time.Hour}
	for name, tc := range map[string]struct {
		retention topics.Retention
		change    func(*fixture)
	}{
		"age raised":       {age, func(f *fixture) { f.setAge("one", 90*day) }},
		"age removed":      {age, func(f *fixture) { f.setAge("one", 0) }},
		"consumed raised":  {consumed, setConsumed(90 * day)},
		"consumed removed": {consumed, setConsumed(0)},
		"forked":           {consumed, func(f *fixture) { f.forkTopic("one", "fork") }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTTLFixture(t)
			f.CreateTopic("one", withRetention(tc.retention))
			f.sendPages("one", 2, smallBody)
			f.sendPages("one", 2, objectBody)
			want := f.read("one")
			if n := f.mergeNow("one").Refs + f.runDaily(2); n != 0 {
				t.Fatalf("%d refs were merged before the change", n)
			}
			tc.change(f)
			if n := f.runDaily(1); n != len(want) {
				t.Errorf("%d of %d refs were moved", n, len(want))
			}
			f.runDaily(10)
			f.wantMessages("after the former retention", f.read("one"), want)
			f.wantClean()
		})
	}
}

// The messages that wait for a stuck subscription never expire, and are merged once they are no longer short-lived.
func TestStuckSubscriptionKeepsItsMessages(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.Subscribe("one", "stuck", topics.SubscriptionConfig{})
	f.sendPages("one", 2, smallBody)
	f.sendPages("one", 2, objectBody)
	want := f.read("one")
	if n := f.mergeNow("one").Refs + f.runDaily(14); n != 0 {
		t.Errorf("%d refs were merged within 14 days", n)
	}
	if n := f.runDaily(2); n != len(want) {
		t.Errorf("%d of %d refs were merged after 16 days", n, len(want))
	}
	f.runDaily(30)
	f.wantMessages("after 46 days", f.read("one"), want)
	if n := f.consumeUpTo("one", "stuck", 100); n != len(want) {
		t.Errorf("the subscription got %d of %d messages", n, len(want))
	}
	f.runDaily(2)
	f.wantClean()
	if n, work := f.countStored(), f.countWork(); n != 0 || work != 0 {
		t.Errorf("%d objects and %d work records are left", n, work)
	}
}

// A topic that gets a retention pass in every run leaves its work record due, which is not a sign of lag.
func TestFrequentRetentionIsNotOverdue(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.sendSmall("one", 1)
	s := f.compactor(f.Records, f.Objects)
	overdue := func() bool {
		overdue, err := s.Overdue(t.Context(), 30*time.Minute)
		f.Must(err)
		return overdue
	}
	for i := range 30 {
		f.Advance(5 * time.Minute)
		f.run()
		if overdue() {
			t.Fatalf("work is overdue after run %d", i)
		}
	}
	f.Advance(2 * time.Hour)
	if !overdue() {
		t.Error("no work is overdue after two hours without a run")
	}
}

func (f *fixture) countWork() (n int) {
	for _, item := range f.QueryAll(record.WorkPK(0)) {
		if item.Record.Kind() == meta.KindWork {
			n++
		}
	}
	return n
}

func TestRollsOfUnmergedSegmentShareOneWorkRecord(t *testing.T) {
	for _, paid := range []bool{true, false} {
		f := newFixture(t)
		f.Restart(func(d *system.Deps) {
			if paid {
				d.Profile = system.Lambda()
			}
		})
		f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
		for range 40 {
			f.sendSmall("one", 1)
			head, err := f.Produce.Log.Head(t.Context(), f.firstSegment("one"))
			f.Must(err)
			f.Must(f.Produce.Log.Roll(t.Context(), head))
		}
		if n := f.countWork(); n == 0 || (n == 1) != paid {
			t.Errorf("paid %t: 40 rolls left %d work records", paid, n)
		}
	}
}

// expiredPages returns a fixture with a topic whose pages are past its age. Its compactor has not run for days.
func expiredPages(t *testing.T, pages, size int) *fixture {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
	f.sendPages("one", pages, size)
	f.cancelMerges()
	f.advanceWithoutCompactor(9 * day)
	return f
}

func TestUnmergedRetentionStoreCalls(t *testing.T) {
	for name, tc := range map[string]struct {
		pages, size   int
		drop, collect string
	}{
		"payload records": {
			20, smallBody,
			"check head 1, check topic 1, delete page 20, delete retention work 1, get 2, get all head 1, put lease 4, " +
				"put retained 1, query page 4, query retention work 1, query topic 1, transact 3, truncate 1",
			"query 1",
		},
		"objects": {
			20, objectBody,
			"check head 1, check topic 1, delete page 20, delete retention work 1, get 2, get all head 1, put drop 2, put lease 4, " +
				"put object 1, put retained 1, query page 4, query retention work 1, query topic 1, transact 3, truncate 1",
			"delete drop 1, delete objects 1, get object 1, query 81, query drop 1",
		},
		"few objects": {
			2, objectBody,
			"check head 1, check topic 1, delete page 2, delete retention work 1, get 2, get all head 1, put drop 1, put lease 4, " +
				"put retained 1, query page 2, query retention work 1, query topic 1, transact 4, truncate 1",
			"delete drop 1, delete objects 1, query 8, query drop 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := expiredPages(t, tc.pages, tc.size)
			for _, want := range []string{tc.drop, tc.collect} {
				m := meter.New()
				f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Run(t.Context()))
				teststore.WantOps(t, name, m.Snapshot(), want)
				f.Advance(queue.GracePeriod + time.Minute)
			}
			if n := f.countStored(); n != 0 {
				t.Errorf("%d objects and payload records are left", n)
			}
			f.Audit()
		})
	}
}

// Whichever call of a pass fails, no object is deleted within the grace period and none is left after it. The compactor
// that continues uses only what earlier versions know.
func TestListedDeletionSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := expiredPages(t, 2, objectBody)
		old := f.ObjectKeys()
		f.sendPages("one", 1, smallBody)
		want := f.read("one")
		failing := f.tunedCompactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan), compact.Tuning{MinListed: 1})
		_, _ = failing.Run(t.Context())
		plan.Heal()
		f.paidCalls = false
		next := f.compactor(f.Records, f.Objects)
		for range 3 { // the lease of the failed compactor has to expire
			f.Advance(3 * time.Minute)
			f.Must(next.Run(t.Context()))
		}
		for _, key := range old {
			f.Must(f.Objects.Head(t.Context(), key))
		}
		f.wantClean()
		f.wantMessages("afterwards", f.read("one"), want)
		if keys := f.ObjectKeys(); len(keys) != 0 {
			t.Errorf("objects are left: %q", keys)
		}
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// Once the list of runs is deleted, nothing leads to the release records of the objects that segments have shared.
func TestListOutlastsTheReleasesOfSharedObjects(t *testing.T) {
	eachCall(t, "put drop", func(t *testing.T, rule fault.Rule) *fault.Plan {
		f := newTTLFixture(t)
		config := withRetention(topics.Retention{Age: 4 * day})
		config.MinSegments = 2
		f.CreateTopic("one", config)
		f.Send("one", sized(8, objectBody)...)
		f.rollAll("one")
		f.cancelMerges()
		f.advanceWithoutCompactor(9 * day)
		f.Must(f.tunedCompactor(f.Records, f.Objects, compact.Tuning{MinListed: 1}).Run(t.Context()))
		f.Advance(2 * time.Hour)
		rule.Fault = fault.FailBefore
		plan := fault.NewPlan(fault.Options{}, rule)
		_, _ = f.compactor(f.Faulty(plan)).Run(t.Context())
		f.wantClean()
		return plan
	})
}

// Dead letters outlive the unmerged pages of their source, whether they share its object or have a copy.
func TestDeadLettersOutliveUnmergedSource(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{DeadLetterTopic: "dead", MaxDeliveries: 5})
	f.sendPages("one", 1, smallBody)
	f.sendPages("one", 16, objectBody)
	f.deadLetter(f.Process, "one", 6)
	want := f.read("dead")
	f.runDaily(6)
	f.wantClean()
	f.wantMessages("dead letters", f.read("dead"), want)
	if n := len(f.ObjectKeys()); len(want) != 6 || n != 2 {
		t.Errorf("%d dead letters keep %d objects, want 6 and 2", len(want), n)
	}
}

// slowStore advances the clock by a turn with each write of a page, and records the segments of those pages.
type slowStore struct {
	meta.Store
	f *fixture
	// slowQueries makes each query take a turn instead.
	slowQueries bool

	mu      sync.Mutex // a run that is behind processes topics concurrently
	written []string
}

func (s *slowStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if s.slowQueries {
		s.f.Advance(25 * time.Second)
	}
	return s.Store.Query(ctx, q)
}

func (s *slowStore) note(op meta.Op) {
	if strings.HasSuffix(op.Name(), " page") && !s.slowQueries {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.f.Advance(25 * time.Second)
		s.written = append(s.written, op.Target().PK)
	}
}

func (s *slowStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.note(op)
	return s.Store.Apply(ctx, op)
}

// A backlog does not hold up the work that is due after it, and the same run still completes it.
func TestBacklogsTakeTurns(t *testing.T) {
	for name, prepare := range map[string]func(f *fixture, topic string){
		"retention": func(f *fixture, topic string) { f.setAge(topic, time.Hour) },
		"move":      func(f *fixture, topic string) { f.setAge(topic, 7*day) },
		"merge": func(f *fixture, topic string) {
			if topic == "second" {
				f.setAge(topic, time.Hour)
				return
			}
			f.forkTopic(topic, "fork")
			f.scheduleMerge(topic)
		},
	} {
		t.Run(name, func(t *testing.T) {
			const pages = 6
			f, names := newTTLFixture(t), []string{"first", "second"}
			for _, topic := range names {
				f.CreateTopic(topic, withRetention(topics.Retention{Age: 4 * day}))
				f.sendPages(topic, pages, smallBody)
			}
			f.runDaily(1)
			for _, topic := range names {
				prepare(f, topic)
			}
			store := &slowStore{Store: f.Records, f: f}
			f.Must(f.tunedCompactor(store, f.Objects, compact.Tuning{MaxRefs: 4, TargetBytes: 4 * smallBody}).Run(t.Context()))
			first, second := record.HeadPK(f.firstSegment("first")), record.HeadPK(f.firstSegment("second"))
			if got := store.written; len(got) != 2*pages || got[0] != first || !slices.Contains(got[:pages], second) {
				t.Errorf("pages were written in the order %q; the first topic has %s", got, first)
			}
		})
	}
}

// A cut stops when its turn is over, and the following passes skip the pages that are left below the start.
func TestLongCutTakesSeveralTurns_Slow(t *testing.T) {
	const requests = 4500 // more than one turn's minimum
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
	f.sendSmall("one", requests)
	f.rollAll("one")
	f.advanceWithoutCompactor(5 * day)
	f.sendPages("one", 1, smallBody)
	want := f.read("one")
	var drops []uint64
	s := f.tunedCompactor(&slowStore{Store: f.Records, f: f, slowQueries: true}, f.Objects, compact.Tuning{MaxRefs: 500})
	s.OnDrop = func(by map[record.DropReason]record.Dropped, _ uint64) {
		drops = append(drops, by[record.DropAge].Messages)
	}
	f.Must(s.Run(t.Context()))
	if !slices.Equal(drops, []uint64{4096, requests - 4096}) {
		t.Errorf("the passes dropped %v messages", drops)
	}
	if records := f.QueryAll(record.HeadPK(f.firstSegment("one"))); len(records) != 2 {
		t.Errorf("the segment has %d records, want the head and a page", len(records))
	}
	f.wantMessages("afterwards", f.read("one"), want)
}

// Where requests are paid, only the weekly sweep lists batches, and it checks only those that no short-lived topic can
// have. fsck does not report the younger orphans, and CollectAll deletes them.
func TestPaidSweepWaitsForShortRetention(t *testing.T) {
	f := newTTLFixture(t)
	f.Restart(func(d *system.Deps) { d.Profile = system.Lambda() })
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.sendPages("one", 1, objectBody)
	orphans := func() {
		f.Must(f.Objects.Create(t.Context(), blob.PrefixBatches, []byte("orphan")))
		f.PutRecord(&record.Payload{ID: record.PayloadID(f.Millis(), "orphan"), Data: []byte{1}})
	}
	orphans()
	for _, want := range []string{
		"list objects 3, put progress 2, query 65",         // a full sweep, without candidates
		"list objects 2, put progress 2, query progress 1", // only uploads
	} {
		f.Advance(day)
		m := meter.New()
		f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Sweep(t.Context()))
		teststore.WantOps(t, "sweep", m.Snapshot(), want)
	}
	f.Advance(12 * day)
	if n, found := f.sweep(), f.Fsck(); n != 0 || len(found) > 0 {
		t.Errorf("after 14 days the sweep deleted %d orphans, and fsck found %q", n, found)
	}
	f.Advance(7 * day)
	if n := f.sweep(); n != 2 {
		t.Errorf("after 21 days the sweep deleted %d orphans, want 2", n)
	}
	orphans()
	f.Advance(3 * time.Hour)
	f.Must(f.compactor(f.Records, f.Objects).CollectAll(t.Context()))
	if n := f.countStored(); n != 4 {
		t.Errorf("%d objects and payload records are left, want the topic's 4", n)
	}
}
