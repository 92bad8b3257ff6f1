package compact_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// In these tests a run's deadline is near from one of its store calls on. No sweep runs afterwards, because the orphan sweep
// would delete what the run has leaked.

// endingContext has a near deadline from the first fault of a plan on.
type endingContext struct {
	context.Context //nolint:containedctx // overrides Deadline
	plan            *fault.Plan
}

func (c endingContext) Deadline() (time.Time, bool) {
	return time.Now().Add(time.Second), len(c.plan.Fired()) > 0
}

// eachDeadline runs a scenario once for each store call that it makes through plan. From that call on, ctx has no time left.
func eachDeadline(t *testing.T, scenario func(ctx context.Context, t *testing.T, plan *fault.Plan)) {
	eachCall(t, "", func(t *testing.T, rule fault.Rule) *fault.Plan {
		plan := fault.NewPlan(fault.Options{Before: func(context.Context) {}}, rule)
		scenario(endingContext{t.Context(), plan}, t, plan)
		return plan
	})
}

// checkDeadlines checks that the next run completes the work of one that ran out of time, and that nothing leaks.
func checkDeadlines(t *testing.T, work dueWork) {
	eachDeadline(t, func(ctx context.Context, t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		check := work(f)
		f.Must(f.listingCompactor(plan).Run(ctx))
		f.run()
		check()
		f.collectAll()
		f.Audit()
	})
}

func TestWorkStaysDueWhenTimeRunsOut(t *testing.T) {
	eachDueWork(t, checkDeadlines)
	for name, work := range map[string]dueWork{
		"intent records and the garbage of their objects": dueIntentsAndGarbage,
		"merge":                   dueMerge,
		"size limit after a roll": dueSizeLimitAfterRoll,
		"TTL":                     dueByTTL,
		"compaction by key":       dueCompactionByKey,
		"export":                  dueExport,
		"removal":                 dueRemoval,
	} {
		t.Run(name, func(t *testing.T) { checkDeadlines(t, work) })
	}
}

// Two topics were merged and then truncated. Each merged object holds the only list of the objects that it has replaced.
func dueIntentsAndGarbage(f *fixture) func() {
	names := []string{"one", "two"}
	for _, name := range names {
		f.CreateTopic(name, topics.Config{})
		f.sendPages(name, 2, objectBody)
	}
	f.Advance(time.Hour)
	for _, name := range names {
		f.scheduleMerge(name)
	}
	if merged := f.run().Objects; merged != len(names) {
		f.T.Fatalf("got %d merged objects, want %d", merged, len(names))
	}
	for _, name := range names {
		f.truncateAt(name, 8)
	}
	f.Advance(25 * time.Minute)
	f.run()
	f.Advance(queue.GracePeriod + time.Minute)
	return func() {
		if left := f.ObjectKeys(); len(left) > 0 {
			f.T.Errorf("these objects are left: %q", left)
		}
	}
}

func dueMerge(f *fixture) func() {
	f.CreateTopic("one", topics.Config{})
	f.sendPages("one", 4, objectBody)
	want := f.read("one")
	f.Advance(time.Hour)
	f.cancelMerges()
	f.scheduleMerge("one")
	return func() {
		f.wantMessages("after the merge", f.read("one"), want)
		if runs := f.ownedRuns(); slices.ContainsFunc(runs, func(r record.Run) bool { return !strings.HasPrefix(r.Object, blob.PrefixSegments) }) {
			f.T.Errorf("some bodies were not merged: %+v", runs)
		}
	}
}

// The topic's own work record was lost, so only that of its segment leads to a retention pass.
func dueSizeLimitAfterRoll(f *fixture) func() {
	f.CreateTopic("one", topics.Config{})
	f.sendRolled("one", 3, 10)
	topic := *f.Topic("one").Topic
	topic.Config.Retention.Bytes = 10 // below the minimum of the API, to keep the bodies small
	f.PutRecord(&topic)
	f.Advance(time.Hour)
	f.scheduleMerge("one")
	return func() { f.wantCounts("one", "1 kept (10 B), 2 bytes (20 B), 0 unread") }
}

func dueByTTL(f *fixture) func() {
	f.CreateTopic("one", topics.Config{DefaultTTL: time.Minute})
	f.sendRolled("one", 3, objectBody)
	f.Advance(time.Hour)
	f.scheduleMerge("one")
	return func() {
		f.Advance(2 * time.Minute) // a backlog continues at the next full minute
		f.run()
		f.wantRefs(0)
	}
}

func dueCompactionByKey(f *fixture) func() {
	f.CreateTopic("one", table(2))
	f.sendUpdates("one", 4, 3)
	f.Advance(time.Hour)
	f.scheduleCleaner("one")
	return func() {
		f.Advance(time.Second)
		f.run()
		f.wantLastRound("one", 4, 3)
	}
}

func dueExport(f *fixture) func() {
	m := f.newTopic("one", topics.Config{Files: record.FilesParquet, MinSegments: 2})
	f.fill("one", 4, 0)
	f.advancePastMidnight()
	return func() { f.wantMessages("in the files", f.readFiles(m), f.readWithoutSlots("one")) }
}

func dueRemoval(f *fixture) func() {
	m := f.newTopic("one", topics.Config{MinSegments: 3})
	f.Send("one", large(6)...)
	f.rollAll("one")
	f.cancelMerges()
	f.Must(f.Topics.Delete(f.T.Context(), "one"))
	f.Advance(queue.GracePeriod + time.Minute)
	f.run()
	f.Advance(queue.GracePeriod + time.Minute)
	return func() {
		f.collectAll()
		f.wantRemoved(m.ID())
	}
}

func TestPostponedDeletionsSurviveDeadlines(t *testing.T) {
	eachDeadline(t, func(ctx context.Context, t *testing.T, plan *fault.Plan) {
		f := newGateFixture(t)
		dueIntentsAndGarbage(f.fixture)
		objects, ending := f.messageObjects(), f.gated(testsys.WithFaults(plan))
		for range 2 {
			f.Must(ending.Compact.Run(ctx))
			f.Advance(time.Hour)
		}
		f.wantKept(objects)
		f.takeOverBucket()
		f.Must(ending.Compact.Run(ctx))
		f.Advance(time.Hour)
		f.Must(f.gated().Compact.Run(t.Context()))
		if left := f.messageObjects(); len(left) > 0 {
			t.Errorf("these objects are left: %q", left)
		}
	})
}

// The same process continues, so it must not remember the purge as done.
func TestPurgedEntriesAreRemovedAfterDeadline(t *testing.T) {
	eachDeadline(t, func(_ context.Context, t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) { // a purge waits for other processes
			f := newFixture(t)
			f.CreateTopic("one", topics.Config{Delays: record.DelaysAllowed, MaxDelay: 100 * time.Hour})
			var delayed []produce.Message
			for i := range 100 { // more entries than one query reads
				delayed = append(delayed, produce.Message{Body: fmt.Append(nil, i), Delay: 50*time.Hour + time.Duration(i)*time.Second, HasDelay: true})
			}
			f.Send("one", delayed...)
			_, _, err := f.Delay.Purge(t.Context(), "one")
			f.Must(err)
			f.Advance(time.Hour)
			s := f.NewProcess(testsys.WithFaults(plan)).Compact
			f.Must(s.Run(endingContext{t.Context(), plan}))
			f.Must(s.Run(t.Context()))
			if left := countKind(f.Records.All(), meta.KindDelayed); left > 0 {
				t.Errorf("%d purged entries are left", left)
			}
			f.collectAll()
			f.Audit()
		})
	})
}

func TestCollectAllSucceedsOnlyIfItHasFinished(t *testing.T) {
	eachDeadline(t, func(ctx context.Context, t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		f.putObject(orphanKey)
		f.Advance(3 * time.Hour)
		err := f.compactor(f.Faulty(plan)).CollectAll(ctx)
		if err != nil && (!queue.Is(err, queue.KindCanceled) || len(plan.Fired()) == 0) {
			t.Fatal(err)
		}
		if err == nil && slices.Contains(f.ObjectKeys(), orphanKey) {
			t.Error("CollectAll has succeeded, but the orphan is left")
		}
	})
}

// A deleted topic no longer records when its pass is due. The time that it has last recorded must not cancel the pass that an
// earlier one has scheduled for the pages which it had to skip.
func TestDeletedParentOfForkContinuesSkippedWork(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	f.sendRolled("one", 1, objectBody)
	f.forkTopic("one", "fork")
	f.setAge("fork", 0)
	f.Advance(time.Hour)
	f.scheduleRetention("one")
	f.run()
	f.Advance(f.retained("one").Due.Sub(f.Millis()) - time.Minute)
	f.sendRolled("one", 3, objectBody)
	f.Must(f.Topics.Delete(t.Context(), "one"))
	for range 60 {
		f.Advance(5 * time.Minute)
		f.run()
	}
	f.wantRefs(1)
}
