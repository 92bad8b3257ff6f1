package compact_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// budgetStore counts the records with refs that queries return. It ends a response at the budget, and returns one
// such record per query beyond it.
type budgetStore struct {
	meta.Store
	read, budget int
}

func (b *budgetStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	found, err := b.Store.Query(ctx, q)
	for i, item := range found.Items {
		switch item.Record.(type) {
		case *record.RefPage, *record.Delayed, *record.Redirect, *record.Garbage:
			b.read++
			if b.read >= b.budget {
				found.Items, found.More = found.Items[:i+1], true
				return found, err
			}
		}
	}
	return found, err
}

// budgetContext has a near deadline once its store has exceeded the budget.
type budgetContext struct {
	context.Context //nolint:containedctx // overrides Deadline
	store           *budgetStore
}

func (c budgetContext) Deadline() (time.Time, bool) {
	return time.Now().Add(time.Second), c.store.read > c.store.budget
}

// sweeper is a compactor process whose runs have time for a given number of records.
type sweeper struct {
	f       *fixture
	service *compact.Service
	store   *budgetStore
}

func (f *fixture) newSweeper(m meta.Store, b blob.Store) *sweeper {
	store := &budgetStore{Store: m}
	return &sweeper{f, f.compactor(store, b), store}
}

func (p *sweeper) sweep(budget int) (deleted int, err error) {
	p.store.read, p.store.budget = 0, budget
	return p.service.Sweep(budgetContext{p.f.T.Context(), p.store})
}

// finish runs the sweep every five minutes until it is complete. It calls between, unless that is nil, after each run
// that leaves the sweep unfinished.
func (p *sweeper) finish(budget int, between func(run int)) (deleted, runs int) {
	p.f.T.Helper()
	for runs = 1; runs < 100; runs++ {
		n, err := p.sweep(budget)
		p.f.Must(err)
		deleted += n
		if !p.f.sweepIsUnfinished() {
			return deleted, runs
		}
		p.f.Advance(5 * time.Minute)
		if between != nil {
			between(runs)
		}
	}
	p.f.T.Fatal("the sweep does not finish")
	return 0, 0
}

// sweepIsUnfinished reports whether the saved position of the orphan sweep is before the end of its last phase.
func (f *fixture) sweepIsUnfinished() bool {
	f.T.Helper()
	p, _, err := meta.Fetch[*record.Progress](f.T.Context(), f.Records, record.ProgressKey("orphans"))
	f.Must(err)
	return !strings.HasSuffix(p.After, fmt.Sprintf("/%d/", compact.PhaseDone))
}

const orphanKey = blob.PrefixBatches + "orphan"

// addRecentPages gives the topic "busy" more pages than a sweep with recentBudget can read.
func (f *fixture) addRecentPages() {
	for range 2 * recentBudget {
		f.sendSmall("busy", 1)
		f.rollAll("busy")
	}
}

const recentBudget = 150

func newBusyFixture(t *testing.T) *fixture {
	f := newTTLFixture(t)
	f.CreateTopic("busy", topics.Config{MaxDelay: 10 * day, Retention: topics.Retention{Consumed: time.Hour}})
	return f
}

func TestSweepSkipsPagesNewerThanCandidates(t *testing.T) {
	f := newBusyFixture(t)
	f.sendPages("busy", 2, objectBody)
	f.Advance(16 * day)
	f.addRecentPages()
	p := f.newSweeper(f.Records, f.Objects)
	if deleted, err := p.sweep(recentBudget); deleted != 0 || err != nil || f.sweepIsUnfinished() {
		t.Errorf("the sweep read %d records and deleted %d objects: %v", p.store.read, deleted, err)
	}
}

// The ref of a delayed message arrives in a page that is much newer than its bytes, without an object reference.
func TestSweepFindsLateRefsInSkippedPages(t *testing.T) {
	for name, size := range map[string]int{"payload record": smallBody, "object": objectBody} {
		t.Run(name, func(t *testing.T) {
			f := newBusyFixture(t)
			f.Send("busy", produce.Message{Body: sized(1, size)[0].Body, Delay: 10 * day, HasDelay: true})
			f.Advance(16 * day)
			_, _, err := delaytest.PromoteAll(t.Context(), f.Delay)
			f.Must(err)
			f.addRecentPages()
			want := f.read("busy")
			if n := f.sweep(); n != 0 || len(want) != 2*recentBudget+1 {
				t.Fatalf("the sweep deleted %d objects of %d messages", n, len(want))
			}
			f.wantMessages("afterwards", f.read("busy"), want)
		})
	}
}

// newOrphanFixture has one orphan, and too many pages to confirm that in one run.
func newOrphanFixture(t *testing.T) *fixture {
	f := newBusyFixture(t)
	f.putObject(orphanKey)
	f.Advance(16 * day)
	f.addRecentPages()
	return f
}

func TestSweepContinuesTraceAcrossRuns(t *testing.T) {
	f := newOrphanFixture(t)
	other := f.newSweeper(f.Records, f.Objects)
	// The runs take longer than the delay after which another process would restart an abandoned trace.
	deleted, runs := f.newSweeper(f.Records, f.Objects).finish(9, func(run int) {
		if _, err := other.sweep(9); err != nil || other.store.read != 0 {
			t.Fatalf("after run %d another process read %d records: %v", run, other.store.read, err)
		}
	})
	// Each run reads 10 pages, and each of the two passes reads all 300 once.
	if deleted != 1 || runs != 61 {
		t.Errorf("the sweep deleted %d objects in %d runs, want 1 in 61", deleted, runs)
	}
}

func TestAnotherProcessRestartsLostTrace(t *testing.T) {
	f := newOrphanFixture(t)
	first := f.newSweeper(f.Records, f.Objects)
	f.Must(first.sweep(recentBudget))
	f.Advance(2 * time.Hour)
	if deleted, _ := f.newSweeper(f.Records, f.Objects).finish(recentBudget, nil); deleted != 1 {
		t.Errorf("the second process deleted %d objects, want 1", deleted)
	}
	if _, err := first.sweep(recentBudget); err != nil || first.store.read != 0 {
		t.Errorf("the first process read %d records for its obsolete trace: %v", first.store.read, err)
	}
}

func TestSweepReportsTraceThatOutlastsEveryProcess(t *testing.T) {
	f := newOrphanFixture(t)
	for range 12 { // a day
		f.Must(f.newSweeper(f.Records, f.Objects).sweep(recentBudget))
		f.Advance(2*time.Hour - time.Minute)
		p := f.newSweeper(f.Records, f.Objects)
		if _, err := p.sweep(recentBudget); err != nil || p.store.read != 0 {
			t.Fatalf("a process read %d records before the restart delay was over: %v", p.store.read, err)
		}
		f.Advance(time.Minute)
	}
	f.Advance(time.Hour)
	if _, err := f.newSweeper(f.Records, f.Objects).sweep(recentBudget); !strings.Contains(fmt.Sprint(err), "spillway fsck --repair") {
		t.Errorf("after a day the sweep returned %v, want an error that names the repair", err)
	}
	if deleted, runs := f.newSweeper(f.Records, f.Objects).finish(recentBudget, nil); deleted != 0 || runs != 1 {
		t.Errorf("the rest of the sweep deleted %d objects in %d runs, want 0 in 1", deleted, runs)
	}
	f.Advance(7 * day)
	if n := f.sweep(); n != 1 {
		t.Errorf("the next full sweep deleted %d orphans, want 1", n)
	}
}

// newMixedFixture has one orphan, and old objects whose refs are in delayed entries, a head, pages, and the
// deleted parent of a fork.
func newMixedFixture(t *testing.T) *fixture {
	f := newTTLFixture(t)
	f.CreateTopic("one", topics.Config{MaxDelay: 100 * day, Delays: record.DelaysAllowed})
	f.CreateTopic("parent", topics.Config{})
	f.sendPages("one", 2, objectBody)
	for i := range 3 {
		f.Send("one", produce.Message{Body: sized(1, objectBody)[0].Body, Delay: time.Duration(30+i) * day, HasDelay: true})
	}
	f.sendPages("parent", 2, objectBody)
	f.forkTopic("parent", "fork")
	f.Must(f.Topics.Delete(t.Context(), "parent"))
	f.Send("one", large(1)...)
	f.putObject(orphanKey)
	f.Advance(16 * day)
	return f
}

func (f *fixture) wantOnlyOrphanDeleted(before []string) {
	f.T.Helper()
	want := slices.DeleteFunc(before, func(key string) bool { return key == orphanKey })
	if got := f.ObjectKeys(); !slices.Equal(got, want) {
		f.T.Errorf("the objects are %v, want %v", got, want)
	}
}

// Whichever store call of a trace fails, the same process continues it without missing a ref.
func TestContinuedTraceSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newMixedFixture(t)
		before := f.ObjectKeys()
		p := f.newSweeper(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 8 {
			_, _ = p.sweep(4)
			f.Advance(5 * time.Minute)
		}
		plan.Heal()
		f.Advance(2 * time.Hour)
		p.finish(4, nil)
		f.wantOnlyOrphanDeleted(before)
	}, fault.FailBefore, fault.FailAfter)
}

// Refs move after each run of a trace in turn. The trace deletes only the orphan, and releases nothing that has an owner.
func TestContinuedTraceFindsMovedRefs(t *testing.T) {
	for name, move := range map[string]func(*fixture){
		"promotion": func(f *fixture) {
			f.Advance(20 * day)
			_, _, err := delaytest.PromoteAll(f.T.Context(), f.Delay)
			f.Must(err)
			f.rollAll("one")
		},
		"edit": func(f *fixture) {
			listed, _, err := f.Delay.List(f.T.Context(), "one", delay.ListOptions{Limit: 3})
			f.Must(err)
			f.Must(f.Delay.Edit(f.T.Context(), "one", listed[2].ID, delay.Edit{Delay: new(time.Duration(0))}))
		},
		"roll":    func(f *fixture) { f.rollAll("one") },
		"merge":   func(f *fixture) { f.mergeNow("one") },
		"archive": func(f *fixture) { f.splitAndArchive("one") },
	} {
		t.Run(name, func(t *testing.T) {
			for at := 1; ; at++ {
				f := newMixedFixture(t)
				var before []string
				f.newSweeper(f.Records, f.Objects).finish(1, func(run int) {
					if run == at {
						move(f)
						before = f.ObjectKeys()
					}
				})
				if before == nil {
					if at < 6 {
						t.Errorf("the sweep took only %d runs, so few moves were tested", at)
					}
					return
				}
				f.wantOnlyOrphanDeleted(before)
				f.collectAll()
				f.Audit()
			}
		})
	}
}

// A submission commits to a segment that the trace has passed, hours before the trace ends. Its ref is not missing.
func TestLongTraceKeepsUploadSubmittedMeanwhile(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	upload := f.upload("one", "body")
	f.Must(f.submit("one", upload))
	f.sendPages("one", 4, smallBody)
	f.Advance(30 * time.Hour)
	f.newSweeper(f.Records, f.Objects).finish(1, func(int) {
		f.Must(f.submit("one", upload))
		f.Advance(3 * time.Hour)
	})
	for _, item := range f.Records.All() {
		if g, ok := item.Record.(*record.Garbage); ok {
			t.Errorf("the sweep released %+v", g.Runs)
		}
	}
}
