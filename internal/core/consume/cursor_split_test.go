package consume_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// No claim arrives to split the record, which would otherwise grow until the store rejects it.
func TestReleasesAloneSplitAGrowingRecord(t *testing.T) {
	f := newCursorFixture(t)
	f.Add(f.seg, false, consumetest.Numbered(40)...)
	held, limit := f.Claim("a", 40), 2*f.Service.Cursors.MaxCursorBytes
	for i := range held {
		f.Release("a", held[i:i+1], consumetest.FailFor(time.Second, fmt.Sprintf("%0200d", i)))
		for _, item := range f.QueryAll(f.first().Key().PK) {
			if cur, ok := item.Record.(*record.Cursor); ok && cur.EstimatedSize() >= limit {
				t.Fatalf("after %d releases, record %q has %d bytes, want less than %d", i+1, cur.Leaf, cur.EstimatedSize(), limit)
			}
		}
		if i == 6 && f.CountLeaves(f.m, f.seg) > 0 {
			t.Error("a release has split a record below twice the size limit")
		}
	}
	f.Advance(time.Second)
	wantEachOffsetOnce(t, f.Claim("a", 40), 40)
}

func TestSplitReportsFailedReadsAndReturnsTheStoredRecord(t *testing.T) {
	for _, l := range []layout{
		{name: "by offset"},
		{name: "by key", ordered: true},
		{name: "a fair flood", ordered: true, fair: true},
		{name: "behind distributed keys", ordered: true, distributed: true},
	} {
		t.Run(l.name, func(t *testing.T) {
			eachFailure(t, func(t *testing.T, plan *fault.Plan) {
				f, want := l.build(t), "a0 a1 b0 b1 c0 c1"
				if l.fair {
					var flood strings.Builder
					for i := range cursors.MinFlood {
						fmt.Fprintf(&flood, " c%d", 20+i)
					}
					want += flood.String()
					f.Service.Cursors.MaxCursorBytes = 1 << 20
					f.sub.Fair = false // so that this claim leaves the flood in the first record
					f.AddKeys(f.seg, true, flood.String()+" x2")
					f.Ack("a", f.WantClaim("behind the flood", 1, "x2"))
					f.sub.Fair = true
				}
				cur, err := f.split(plan, 1, cursors.SplitOptions{})
				fired := plan.Fired()
				// The batches are read together, and those after the first are read again after a failure. Key lists only save such reads.
				if len(fired) > 0 && !fired[0].Write && fired[0].Op != "get object" && !strings.Contains(fired[0].Key, "[keys/") {
					failed(t, plan, err)
				}
				if stored := f.first(); cur.Leaves != stored.Leaves || len(fired) == 0 && len(cursors.UnfinishedIn(stored)) > 0 {
					t.Errorf("got %+v, %v; the stored record is %+v", cur, err, stored)
				}
				f.Must(f.CheckCursor(f.m, f.seg))
				if l.ordered {
					f.wantDrained("")
				}
				f.Advance(time.Minute)
				f.wantDrained(want)
			})
		})
	}
}

func TestSplitReportsContention(t *testing.T) {
	for name, c := range map[string]struct {
		fault fault.Fault
		lost  bool
	}{
		"success":   {fault.None, false},
		"outage":    {fault.FailBefore, false},
		"throttled": {fault.Throttle, true},
		"conflict":  {fault.Delay, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := layout{ordered: true}.build(t)
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.Ack("a", f.held[:1]) }}, fault.Rule{Op: "transact", Nth: 1, Fault: c.fault})
			cur, err := f.split(plan, 1, cursors.SplitOptions{Lost: func(units int) error { return fmt.Errorf("lost %d units", units) }})
			if (err != nil) != c.lost || c.lost && err.Error() != "lost 18 units" {
				t.Errorf("got %v, want lost %v", err, c.lost)
			}
			if stored := f.first(); cur.InFlight() != stored.InFlight() || (stored.Leaves.End > 0) != (c.fault == fault.None) {
				t.Errorf("got %+v; the stored record is %+v", cur, stored)
			}
		})
	}
}

func TestSplitPastItsDeadlineMovesOnlyTheLargestKeys(t *testing.T) {
	f := newCursorFixture(t)
	orderByKey(f.sub)
	f.AddKeys(f.seg, true, eachKey(20, "#key")+"z0 z1")
	f.Release("a", f.Claim("a", 22), consumetest.FailFor(time.Hour, ""))
	cur, err := f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{Deadline: cursors.DeadlineAfter(f.Now, 0)})
	if left := cursors.UnfinishedIn(cur); err != nil || !slices.Equal(left, []record.OffsetRange{offsets(15, 20)}) {
		t.Errorf("%v are left, %v; want one transaction that moves z and the 15 oldest keys", left, err)
	}
}

func TestSubscriptionThatBeginsToTrackKeysKeepsItsLeaves(t *testing.T) {
	f := layout{split: true}.build(t)
	f.Release("a", f.Claim("a", 3), consumetest.FailFor(time.Minute, ""))
	f.sub.ChainsFrom = f.Millis().Add(time.Second)
	for _, want := range []int{1, 4} { // other processes may not know of chains before ChainsFrom
		f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
		if got := f.CountLeaves(f.m, f.seg); got != want {
			t.Errorf("the cursor has %d leaves, want %d", got, want)
		}
		f.Advance(time.Second)
	}
	f.Ack("a", f.held)
	f.Advance(time.Hour)
	f.wantDrained("a1 b1 c1")
}

func TestDistributionOfALeafKeepsEachMessage(t *testing.T) {
	f := layout{split: true}.build(t)
	f.Release("a", f.held, consume.ReleaseOptions{})
	leaf := f.leafAt(1)
	u := cursors.EmptyUpdate(leaf)
	u.DropRetries = leaf.Retries
	first, err := f.Service.Cursors.Distribute(t.Context(), f.sub, cursors.DistributionPlan{
		First: f.first(), Source: leaf, Update: u, Messages: leaf.Retries, PerLeaf: 1,
	})
	f.Must(err)
	if n := f.CountLeaves(f.m, f.seg); n != 3 || first.Leaf != "" || cursors.DistributionOf(first, f.Millis()) != record.DistributionWritten {
		t.Errorf("got %d leaves and the first record %+v, want a distribution to 3", n, first)
	}
	f.Must(f.CheckCursor(f.m, f.seg))
	f.Advance(cursors.DistributionTime)
	f.wantDrained("a0 a1 b0 b1 c0 c1")
}
