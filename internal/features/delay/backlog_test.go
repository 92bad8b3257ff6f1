package delay

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// backlog puts n entries of one message each, rotating over three slots, and makes them all due. It returns their ids.
func (f *fixture) backlog(t teststore.TB, n int) []queue.DelayedID {
	t.Helper()
	var ids []queue.DelayedID
	start := f.stores.Millis()
	for i := range n {
		slot := queue.Slot(i % 3 * queue.Slots / 3)
		visible := start.Add(time.Duration(i+1) * time.Millisecond)
		ids = append(ids, f.put(t, entrySpec{visible: visible, slots: []queue.Slot{slot}, name: fmt.Sprintf("m%04d", i)})...)
	}
	f.stores.Advance(time.Hour)
	return ids
}

// wantInOrder checks that the segments hold n distinct messages, and that those of each slot are in order of visible
// time.
func (f *fixture) wantInOrder(t teststore.TB, n int) {
	t.Helper()
	last, seen := make(map[queue.Slot]promotedMessage), make(map[string]bool)
	for _, m := range f.contents(t) { // predecessors come before their successors
		if before := last[m.slot]; before.visible > m.visible || seen[m.body] {
			t.Errorf("%s follows %s, or is there twice", m.body, before.body)
		}
		last[m.slot], seen[m.body] = m, true
	}
	if len(seen) != n {
		t.Errorf("%d messages, want %d", len(seen), n)
	}
}

// Messages are promoted in order, and a call neither promotes nor reads much more than it was asked for.
func TestPromoteStopsNearItsQuota(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	const n = 1000
	f.backlog(t, n)
	for total, want := 0, 10; total < n; want *= 3 {
		before := f.stores.Meter.Snapshot()
		got, next, err := f.Promote(t.Context(), f.open(t), f.stores.Millis(), want)
		total += got
		if err != nil || got < min(want, n-total) || got > want+scanSize+probeSize || isDue(next, f.stores.Millis()) != (total < n) {
			t.Errorf("want %d: promoted %d, %d in total, next %v, %v", want, got, total, next, err)
		}
		// Each scan costs a query, a head read and a transaction. The probe and the two reads of the map come on top.
		if calls := int(f.stores.Meter.Snapshot().Sub(before).Calls()); calls > 3*(got/scanSize+1)+3 {
			t.Errorf("want %d: %d calls for %d messages", want, calls, got)
		}
		f.wantInOrder(t, total)
	}
}

// Whichever store call of a stepwise promotion fails, and whichever process continues, no message is lost, duplicated
// or reordered.
func TestStepwisePromotionAtEachFault_Slow(t *testing.T) {
	const n = 2*scanSize + 20
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, delayedTopic(2))
		f.backlog(t, n)
		promote := func(s *Service) error {
			for {
				if _, next, err := s.Promote(t.Context(), f.open(t), f.stores.Millis(), 1); err != nil || !isDue(next, f.stores.Millis()) {
					return err
				}
			}
		}
		_ = promote(f.faultyService(plan))
		plan.Release()
		f.stores.Must(plan.Recover(func(plan *fault.Plan) error { return promote(f.faultyService(plan)) }, fault.CrashAfter))
		f.wantInOrder(t, n)
		if left := f.entries(t); left != 0 {
			t.Errorf("%d entries left", left)
		}
	}, everyFault()...)
}

// Between two promotions a segment is split, a message is cancelled, and another is moved behind all others.
func TestChangesBetweenPromotions(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	const n = 3 * scanSize
	ids := f.backlog(t, n)
	m := f.open(t)
	for _, last := range []int{n - 1, n - 40} {
		if _, next, err := f.Promote(t.Context(), m, f.stores.Millis(), 1); err != nil || !isDue(next, f.stores.Millis()) {
			t.Fatal(next, err)
		}
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, ids[0], ""), queue.CodeAlreadyPromoted)
		if err := f.Cancel(t.Context(), topicName, ids[last], ""); err != nil {
			t.Error(err)
		}
		if _, err := f.Edit(t.Context(), topicName, ids[last-1], Edit{Delay: new(time.Duration(0))}); err != nil {
			t.Error(err)
		}
		f.stores.Advance(time.Millisecond) // segments are listed by their time
		f.split(t, f.open(t).Open[0])
	}
	if _, next, err := f.Promote(t.Context(), m, f.stores.Millis(), all); err != nil || next != 0 {
		t.Fatal(next, err)
	}
	f.wantInOrder(t, n-2)
}

// PromoteRemaining promotes the due messages that a call of Promote leaves.
func TestPromoteRemainingFinishesBacklog(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t, delayedTopic(1))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			f.PromoteRemaining(ctx)
		}()
		const n = 1000
		f.backlog(t, n)
		synctest.Wait()
		if got, _, err := f.Promote(t.Context(), f.open(t), f.stores.Millis(), 1); err != nil || got > n/2 {
			t.Errorf("Promote itself promoted %d, %v; want at most half", got, err)
		}
		synctest.Wait()
		f.wantInOrder(t, n)
		stop()
		<-ended
	})
}

// slowStore advances the clock by a second for each transaction, so that Maintain exceeds its time for a
// topic.
type slowStore struct {
	meta.Store
	stores *teststore.Stores
}

func (s slowStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.stores.Advance(time.Second)
	return s.Store.Transact(ctx, ops)
}

// Maintain limits its time for each topic, and skips damaged entries.
func TestMaintainLimitsTimePerTopic(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	const n = 12 * scanSize
	ids := f.backlog(t, n)
	f.modifyEntry(t, ids[0], func(d *record.Delayed) { d.Slots = append(d.Slots, 9) })
	s := f.serviceOn(slowStore{f.stores.Records, f.stores}, f.stores.Objects)
	m := f.open(t)
	got, next, err := s.Maintain(t.Context(), m)
	teststore.WantCode(t, err, queue.CodeCorrupt)
	if got == 0 || got >= n-1 || !isDue(next, f.stores.Millis()) {
		t.Errorf("the first call promoted %d, next %v; want some messages, and more due", got, next)
	}
	f.modifyEntry(t, ids[0], func(d *record.Delayed) { d.Slots = d.Slots[:1] })
	more, next, err := s.PromoteAll(t.Context())
	if got+more != n || next != 0 || err != nil {
		t.Errorf("promoted %d and %d of %d, next %v, %v", got, more, n, next, err)
	}
}

// A producer appends between the read of a head and the transaction that assumes its tail to be empty.
func TestPromoteBesideAProducer(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	const n = scanSize
	f.backlog(t, n)
	seg := f.open(t).Open[0]
	produce := func(context.Context) { f.appendDirectly(t, seg) }
	plan := fault.NewPlan(fault.Options{Before: produce}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
	if got, next, err := f.faultyService(plan).Promote(t.Context(), f.open(t), f.stores.Millis(), all); got != n || next != 0 || err != nil {
		t.Errorf("promoted %d, next %v, %v; want %d, 0", got, next, err, n)
	}
	if len(plan.Fired()) != 1 {
		t.Error("the producer did not run")
	}
	f.wantInOrder(t, n+1)
}

// One scan fills a transaction, whether the entries are spread over the shards or were written before those were added.
func TestScanOfAShardedIndex(t *testing.T) {
	const n = 4 * scanSize
	for name, early := range map[string]bool{"spread": false, "all in the first shard": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			if early {
				f.backlog(t, n)
			}
			for f.open(t).Topic.DelayShards < queue.DelayShards {
				f.stores.Must(f.Catalog.AddDelayShards(t.Context(), f.open(t)))
			}
			if !early {
				f.backlog(t, n)
			}
			got, _, err := leasing(f.Service).Promote(t.Context(), f.open(t), f.stores.Millis(), 1)
			if err != nil || got <= scanSize/3 || got > scanSize || early && got != scanSize {
				t.Errorf("promoted %d, %v; want about %d", got, err, scanSize)
			}
			f.promote(t)
			f.wantInOrder(t, n)
		})
	}
}

// A store ends a page early if its records are large. The same query would only return the same page again.
func TestShortPageIsReadOnce(t *testing.T) {
	const pages = 3
	f := newFixture(t, delayedTopic(1))
	f.backlog(t, pages*probeSize-1)
	queries := 0
	store := queryStore{f.stores.Records, func(ctx context.Context, q meta.Range) (meta.Page, error) {
		queries++
		q.Limit = probeSize
		return f.stores.Records.Query(ctx, q)
	}}
	f.stores.Must(f.serviceOn(store, f.stores.Objects).Promote(t.Context(), f.open(t), f.in(0), all))
	f.wantInOrder(t, pages*probeSize-1)
	if queries != pages {
		t.Errorf("got %d queries, want %d", queries, pages)
	}
}

func TestBacklogWithMoreHeadersThanAHeadHolds(t *testing.T) {
	const n = meta.MaxRecordBytes/queue.MaxHeadersBytes + 1
	f := newFixture(t, delayedTopic(1))
	for _, id := range f.backlog(t, n) {
		f.modifyEntry(t, id, func(d *record.Delayed) { d.Ref.Headers = make([]byte, queue.MaxHeadersBytes) })
	}
	f.promote(t)
	f.wantInOrder(t, n)
}

// A moved entry takes a second op for its redirect, and expired entries take one for their garbage record.
func TestBacklogOfMovedEntriesFitsIntoTransactions(t *testing.T) {
	const n = meta.MaxTransactOps/2 + 5
	for _, expired := range []int{0, 1, n} {
		f := newFixture(t, delayedTopic(1))
		for i := range n {
			spec := entrySpec{visible: f.in(1), name: fmt.Sprint("m", i)}
			if i < expired {
				spec.expires = f.in(100)
			}
			f.stores.Must(f.Edit(t.Context(), topicName, f.put(t, spec)[0], Edit{Delay: new(time.Duration(2+i) * time.Second)}))
		}
		f.stores.Advance(time.Hour)
		f.promote(t)
		f.wantInOrder(t, n-expired)
		if left := f.entries(t) + f.redirects(t); left != 0 {
			t.Errorf("with %d expired: %d entries and redirects left", expired, left)
		}
	}
}
