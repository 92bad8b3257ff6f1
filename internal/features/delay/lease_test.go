package delay

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func leasing(s *Service) *Service {
	s.LeaseBacklog = true
	return s
}

// putLease stores the lease of another process, which expires after d.
func (f *fixture) putLease(t *testing.T, d time.Duration) {
	t.Helper()
	f.stores.PutRecord(&record.Attempt{Topic: f.open(t).ID(), Token: "lease:promote", Expires: f.stores.Millis().Add(d)})
}

func (f *fixture) hasLease(t *testing.T) bool {
	t.Helper()
	_, err := f.stores.Records.Get(t.Context(), record.AttemptKey(f.open(t).ID(), "lease:promote"))
	return !queue.Is(err, queue.KindNotFound)
}

func TestLeaseStoreCalls(t *testing.T) {
	const (
		plain    = 2         // the probe and the transaction
		leased   = plain + 4 // the lease's read, put and delete, and another query
		deferred = 2         // the probe and the lease's read
	)
	for name, row := range map[string]struct {
		server               bool
		otherLease           time.Duration
		due, promoted, calls int
		leaseStays           bool
	}{
		"nothing due":          {calls: 1},
		"one message":          {due: 1, promoted: 1, calls: plain},
		"less than a backlog":  {due: minBacklog - 1, otherLease: leaseTTL, promoted: minBacklog - 1, calls: plain, leaseStays: true},
		"backlog":              {due: 10, promoted: 10, calls: leased},
		"backlog on a server":  {server: true, due: 10, promoted: 10, calls: plain + 1},
		"held":                 {due: 10, otherLease: leaseTTL, calls: deferred, leaseStays: true},
		"expired":              {due: 10, otherLease: -time.Millisecond, promoted: 10, calls: leased},
		"holder's clock ahead": {due: 10, otherLease: time.Hour, promoted: 10, calls: leased},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			f.LeaseBacklog = !row.server
			f.backlog(t, row.due)
			if row.otherLease != 0 {
				f.putLease(t, row.otherLease)
			}
			m, now := f.open(t), f.stores.Millis()
			before := f.stores.Meter.Snapshot()
			got, next, err := f.Promote(t.Context(), m, now, all)
			calls := int(f.stores.Meter.Snapshot().Sub(before).Calls())
			if err != nil || got != row.promoted || calls != row.calls || isDue(next, now) != (got < row.due) {
				t.Errorf("promoted %d in %d calls, next %v, %v; want %d in %d", got, calls, next, err, row.promoted, row.calls)
			}
			if f.hasLease(t) != row.leaseStays {
				t.Errorf("the lease exists: %t", !row.leaseStays)
			}
		})
	}
}

// Another process acts just before one of a promotion's store calls.
func TestLeaseRaces(t *testing.T) {
	const n = 10
	putLease := meta.Put{Record: &record.Attempt{}}.Name()
	takeLease := func(t *testing.T, f *fixture) { f.putLease(t, leaseTTL) }
	promote := func(t *testing.T, f *fixture) { f.promote(t) }
	for name, row := range map[string]struct {
		before     string
		other      func(*testing.T, *fixture)
		promoted   int
		leaseStays bool
	}{
		"acquires first":    {before: putLease, other: takeLease, leaseStays: true},
		"finishes first":    {before: putLease, other: promote},
		"finds it held":     {before: "transact", other: promote, promoted: n},
		"has taken it over": {before: "transact", other: takeLease, promoted: n, leaseStays: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			f.LeaseBacklog = true
			f.backlog(t, n)
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { row.other(t, f) }}, fault.Rule{Op: row.before, Nth: 1, Fault: fault.Delay})
			got, _, err := leasing(f.faultyService(plan)).Promote(t.Context(), f.open(t), f.stores.Millis(), all)
			if err != nil || got != row.promoted || f.hasLease(t) != row.leaseStays || len(plan.Fired()) != 1 {
				t.Errorf("promoted %d, %v; the lease exists: %t; faults: %v", got, err, f.hasLease(t), plan.Fired())
			}
		})
	}
}

// Whichever store call of the holder fails, another process promotes the rest after leaseTTL.
func TestLeasedPromotionAtEachFault(t *testing.T) {
	const n = 10
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, delayedTopic(1))
		f.backlog(t, n)
		_, _, _ = leasing(f.faultyService(plan)).Promote(t.Context(), f.open(t), f.stores.Millis(), all)
		plan.Release()
		f.stores.Must(plan.Recover(func(plan *fault.Plan) error {
			f.stores.Advance(leaseTTL)
			_, _, err := leasing(f.faultyService(plan)).Promote(t.Context(), f.open(t), f.stores.Millis(), all)
			return err
		}))
		f.wantInOrder(t, n)
	}, everyFault()...)
}

func TestPromotionEndsBeforeItsLease(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.backlog(t, 2*scanSize)
	s, now := leasing(f.serviceOn(slowStore{f.stores.Records, f.stores}, f.stores.Objects)), f.stores.Millis()
	if got, next, err := s.Promote(t.Context(), f.open(t), now, all); err != nil || got != scanSize || !isDue(next, now) {
		t.Errorf("promoted %d, next %v, %v; want one scan, and more due", got, next, err)
	}
}

func TestPeriodicScanLeavesABacklogToTheHolder(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.LeaseBacklog = true
	f.backlog(t, 10)
	f.putLease(t, leaseTTL)
	if got, next, err := f.PromoteAll(t.Context()); err != nil || got != 0 || next != f.stores.Millis().Add(leaseTTL) {
		t.Errorf("promoted %d, next %v, %v; want none, and the end of the lease", got, next, err)
	}
}

func TestPromotionContinuesAfterTheResponse(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	var tasks []func()
	f.LeaseBacklog, f.Background = true, func(work func()) { tasks = append(tasks, work) }
	const n = 4 * scanSize
	f.backlog(t, n)
	request, respond := context.WithCancel(t.Context())
	for range 2 {
		if got, _, err := f.Promote(request, f.open(t), f.stores.Millis(), 1); err != nil || got != scanSize {
			t.Errorf("promoted %d, %v; want one scan", got, err)
		}
	}
	respond()
	if len(tasks) != 1 {
		t.Fatalf("%d background tasks, want 1", len(tasks))
	}
	tasks[0]()
	f.wantInOrder(t, n)
}

// A process that has met another promoter leaves even a single entry to the holder of the lease, for contentionMemory.
func TestSingleEntryNeedsTheLeaseAfterContention(t *testing.T) {
	for name, injected := range map[string]fault.Fault{"lost race": fault.Delay, "conflicting transactions": fault.Throttle} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.promote(t) }}, fault.Rule{Op: "transact", Nth: 1, Fault: injected})
			s := leasing(f.faultyService(plan))
			promoteAnother := func() int {
				f.put(t, entrySpec{visible: f.in(0)})
				got, _, err := s.Promote(t.Context(), f.open(t), f.stores.Millis(), all)
				f.stores.Must(err)
				return got
			}
			promoteAnother()
			f.putLease(t, leaseTTL)
			if got := promoteAnother(); got != 0 {
				t.Errorf("promoted %d without the lease", got)
			}
			f.stores.Advance(contentionMemory)
			f.putLease(t, leaseTTL)
			if got := promoteAnother(); got != 2 {
				t.Errorf("promoted %d after the contention, want 2", got)
			}
		})
	}
}

// throttledStore throttles all transactions, each of which takes a second. With retrySucceeds they take effect nonetheless.
type throttledStore struct {
	slowStore
	retrySucceeds bool
	transactions  int
}

func (s *throttledStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.transactions++
	err := &queue.Error{Op: "test", Kind: queue.KindThrottled, Err: &meta.HotPartition{PK: ops[0].Target().PK}}
	meta.NotifyThrottling(ctx, err)
	if s.retrySucceeds {
		return s.slowStore.Transact(ctx, ops)
	}
	s.stores.Advance(time.Second)
	return nil, err
}

func TestThrottledPromotionPausesAndEndsWithItsLease(t *testing.T) {
	for retrySucceeds, want := range map[bool]struct{ promoted, transactions int }{true: {10, 1}, false: {0, 2}} {
		faketime.Test(t, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			f.backlog(t, 10)
			store := &throttledStore{slowStore: slowStore{f.stores.Records, f.stores}, retrySucceeds: retrySucceeds}
			began, now := time.Now(), f.stores.Millis()
			got, next, err := leasing(f.serviceOn(store, f.stores.Objects)).Promote(t.Context(), f.open(t), now, all)
			if err != nil || got != want.promoted || store.transactions != want.transactions || isDue(next, now) == retrySucceeds {
				t.Errorf("promoted %d in %d transactions, next %v, %v; want %+v", got, store.transactions, next, err, want)
			}
			if pauses := int(time.Since(began) / throttledPause); pauses != want.transactions {
				t.Errorf("paused %d times, want %d", pauses, want.transactions)
			}
		})
	}
}

func TestThrottledPromotionIsNotRetriedAfterItsTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t, delayedTopic(1))
		f.backlog(t, 1)
		store := &throttledStore{slowStore: slowStore{f.stores.Records, f.stores}}
		// The first retry is immediate, so only the second attempt is followed by a backoff.
		stall := func(ctx context.Context) { <-ctx.Done() }
		plan := fault.NewPlan(fault.Options{Before: stall}, fault.Rule{Op: "transact", Nth: 2, Fault: fault.Delay})
		_, _, err := f.serviceOn(fault.Meta(store, plan), f.stores.Objects).Promote(t.Context(), f.open(t), f.stores.Millis(), all)
		if !queue.Is(err, queue.KindUnavailable) || store.transactions != 2 {
			t.Errorf("got %v after %d transactions, want Unavailable after 2", err, store.transactions)
		}
	})
}
