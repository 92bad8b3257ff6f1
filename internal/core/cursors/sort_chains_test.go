package cursors_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// sortFixture is a cursor in a segment whose messages all have one key.
type sortFixture struct {
	meta.Store
	t    *testing.T
	sort cursors.Sort
	// interfere, unless nil, runs before the next transaction, as another process would.
	interfere func()
}

func newSortFixture(t *testing.T, config record.SubscriptionConfig) *sortFixture {
	t.Helper()
	f, clock := &sortFixture{Store: memmeta.New(t), t: t}, queue.Clock(time.Now)
	views := logview.New(logview.Deps{Meta: f, Clock: clock})
	view := views.NewView(&catalog.Map{Topic: &record.Topic{}}, &record.Segment{ID: "seg"}, clock.Millis())
	view.CacheKeys(0, slices.Repeat([]logview.KeyHash{logview.HashKey([]byte("a"))}, 10))
	store := cursors.New(cursors.Deps{
		Meta: f, Views: views, IDs: seed.IDs(t), Clock: clock, Logger: slog.New(slog.DiscardHandler), MaxCursorBytes: 1000, TuneForDynamoDB: true,
	})
	f.sort = cursors.Sort{Store: store, Subscription: &record.Subscription{ID: "sub", SubscriptionConfig: config}, View: view}
	return f
}

func (f *sortFixture) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if interfere := f.interfere; interfere != nil {
		f.interfere = nil
		interfere()
	}
	return f.Store.Transact(ctx, ops)
}

// begin creates the first record with messages that have been skipped.
func (f *sortFixture) begin(skipped record.OffsetRange) {
	f.t.Helper()
	f.sort.First = &record.Cursor{Subscription: "sub", Segment: "seg", Next: skipped.Hi, Retries: []record.Retry{{OffsetRange: skipped}}}
	if _, err := f.Apply(f.t.Context(), meta.Put{Record: f.sort.First, Version: meta.NewVersion(f.sort.Store.IDs)}); err != nil {
		f.t.Fatal(err)
	}
}

// moveAll moves every key to a chain, and returns the unfinished messages of the chains' leaves, in the order of those.
func (f *sortFixture) moveAll() (chained []record.OffsetRange) {
	f.t.Helper()
	if _, err := f.sort.MoveBlocked(f.t.Context(), true); err != nil {
		f.t.Fatal(err)
	}
	for leaf, err := range meta.Records[*record.Cursor](f.t.Context(), f, record.AllLeaves("sub", "seg")) {
		if err != nil {
			f.t.Fatal(err)
		}
		if leaf.Chain() != "" {
			chained = append(chained, cursors.UnfinishedIn(leaf)...)
		}
	}
	return chained
}

// A chain that had only a part of its key's claim could deliver that part again while the rest is in flight.
func TestSortLeavesAKeyWhoseClaimGoesBeyondIt(t *testing.T) {
	f := newSortFixture(t, record.SubscriptionConfig{Ordering: record.OrderingKey})
	f.begin(record.OffsetRange{Hi: 2})
	f.interfere = func() {
		part := record.Part{OffsetRange: record.OffsetRange{Hi: 3}, Expires: f.sort.View.Now.Add(time.Hour)}
		u := cursors.EmptyUpdate(f.sort.First)
		u.To, u.DropRetries, u.Add = 3, f.sort.First.Retries, []record.Claim{{ID: queue.ClaimID{1}, Attempt: 1, Parts: []record.Part{part}}}
		if _, err := f.Apply(t.Context(), u); err != nil {
			t.Fatal(err)
		}
	}
	if got := f.moveAll(); len(got) > 0 {
		t.Fatalf("the chain has %v of a claim of three messages", got)
	}
	if got, want := f.moveAll(), []record.OffsetRange{{Hi: 3}}; !slices.Equal(got, want) {
		t.Errorf("after the next sort the chain has %v, want %v", got, want)
	}
}

// Acks find a leaf by its first offset, and claims count only the leaves before it, so a chain's leaves must not overlap.
func TestSortContinuesAChainThatAnotherProcessHasBegun(t *testing.T) {
	f := newSortFixture(t, record.SubscriptionConfig{MaxInFlightPerKey: 2})
	f.begin(record.OffsetRange{Hi: 4})
	plan := cursors.DistributionPlan{Update: cursors.EmptyUpdate(f.sort.First), Messages: []record.Retry{{OffsetRange: record.OffsetRange{Hi: 2}}}, PerLeaf: 1}
	plan.Update.DropRetries, plan.Update.AddRetries = f.sort.First.Retries, []record.Retry{{OffsetRange: record.OffsetRange{Lo: 2, Hi: 4}}}
	if err := f.sort.Admit(t.Context(), plan); err != nil || len(f.sort.Shared.Leaves) != 2 {
		t.Fatalf("the sort has filled %d shared leaves: %v", len(f.sort.Shared.Leaves), err)
	}
	f.interfere = func() {
		straggler := *f.sort.Shared.Leaves[1]
		straggler.Leaves.Distribution.At = 1
		f.sort.Store.ChainStragglers(t.Context(), f.sort.Subscription, &cursors.SharedLeaves{Leaves: []*record.Cursor{&straggler}, Keys: f.sort.Shared.Keys}, 1)
	}
	if got, want := f.moveAll(), []record.OffsetRange{{Hi: 1}, {Lo: 1, Hi: 2}, {Lo: 2, Hi: 4}}; !slices.Equal(got, want) {
		t.Errorf("the chain has %v, want %v", got, want)
	}
}
