package consume_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// outrunStore is the store of a process so slow that a rival writes before each of its writes, unless it holds the locks.
type outrunStore struct {
	meta.Store
	rival       func()
	locks, held int
}

type lockedKeys struct{}

func (s *outrunStore) LockRecords(ctx context.Context, keys []meta.Key) (context.Context, func(), error) {
	s.rival() // it had the lock first
	s.locks++
	s.held++
	return context.WithValue(ctx, lockedKeys{}, keys), func() { s.held-- }, nil
}

func (s *outrunStore) race(ctx context.Context, ops ...meta.Op) {
	locked, _ := ctx.Value(lockedKeys{}).([]meta.Key)
	if s.held == 0 || slices.ContainsFunc(ops, func(op meta.Op) bool { return !slices.Contains(locked, op.Target()) }) {
		s.rival()
	}
}

func (s *outrunStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.race(ctx, op)
	return s.Store.Apply(ctx, op)
}

func (s *outrunStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.race(ctx, ops...)
	return s.Store.Transact(ctx, ops)
}

// outrunProcess returns a process on an outrunStore, which must lock the given number of times.
func outrunProcess(t *testing.T, f *consumetest.Fixture, locks int, rival func()) *consume.Service {
	store := &outrunStore{Store: f.Meta, rival: rival}
	t.Cleanup(func() {
		if store.locks != locks || store.held != 0 {
			t.Errorf("the process locked %d times and still holds %d locks, want %d and 0", store.locks, store.held, locks)
		}
	})
	deps := f.DepsOn(store, f.Blob)
	deps.Locker = store
	return consume.New(deps)
}

func wantOneClaimed(t *testing.T, s *consume.Service, fifo bool) {
	t.Helper()
	got, err := s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, FIFO: fifo})
	if n := len(consumetest.Messages(t, got.Deliveries)); err != nil || n != 1 {
		t.Errorf("claimed %d messages, want 1: %v", n, err)
	}
}

func TestSlowProcessGetsItsTurnToClaim(t *testing.T) {
	limit := record.RateLimit{Deliveries: 100, Period: time.Second, Burst: 100}
	for name, c := range map[string]struct {
		limit        record.RateLimit
		fifo, inLeaf bool
	}{
		"standard":         {},
		"FIFO":             {fifo: true},
		"leaf":             {inLeaf: true},
		"rate limit":       {limit: limit},
		"rate limit, leaf": {limit: limit, inLeaf: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			var m *catalog.Map
			if c.fifo {
				m, _ = f.CreateOrdered(nil)
			} else {
				m = f.CreateTopic("a", 1, func(_ *record.Topic, sub *record.Subscription) { sub.RateLimit = c.limit })
			}
			f.AddKeys(m.Open[0], false, "a1 b1 c1 d1 e1 f1 g1 h1 i1 j1 k1 l1 m1 n1 o1 p1")
			if c.inLeaf {
				f.Release("a", f.Claim("a", 16), consume.ReleaseOptions{Uncounted: true})
				splitRecord(f, m.Subscriptions["sub"], f.Cursor(m, m.Open[0]), 1000)
			}
			wantOneClaimed(t, outrunProcess(t, f, 0, func() {}), c.fifo)
			wantOneClaimed(t, outrunProcess(t, f, 1, func() { f.Claim("a", 1) }), c.fifo)
			f.WantValidCursors(m)
		})
	}
}

func TestClaimsLockAtOnceOnlyForAWhileAfterConflicts(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(40)...)
	competing := true
	slow := outrunProcess(t, f, 1+16, func() {
		if competing {
			f.Claim("a", 1)
		}
	})
	for range 20 {
		wantOneClaimed(t, slow, false)
		competing = false
	}
}

func TestSlowProcessGetsItsTurnToSettle(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(40)...)
	held := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 40, Visibility: time.Minute})

	slow := outrunProcess(t, f, 1, func() {
		f.Ack("a", held[:1])
		held = held[1:]
	})
	errs, err := consume.NewTriggerService(slow, slow.Catalog, false).ExtendUnlessChanged(
		t.Context(), "a", "sub", consumetest.Receipts(held[39:]), f.Millis().Add(time.Hour), []queue.Millis{f.Millis().Add(time.Minute)}, 0)
	f.WantNoErrors("extend", errs, err)

	f.Release("a", held, consume.ReleaseOptions{})
	slow = outrunProcess(t, f, 1, func() { f.Claim("a", 1) })
	if _, ok, err := slow.CurrentReceipt(t.Context(), m, m.Subscriptions["sub"], queue.MessageID{Segment: m.Open[0].ID, Offset: 30}); !ok {
		t.Errorf("no receipt for a message that waits for a retry: %v", err)
	}
}

// Without locks, a claim backs off. The record that its last conflict returned is stale afterwards.
func TestClaimReadsTheCursorAfterABackoff(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(40)...)
		writes := 0
		store := consumetest.RacedStore{Store: f.Meta, Before: func() {
			writes++
			if writes <= 4 {
				f.Claim("a", 1)
			}
			if writes == 4 {
				time.AfterFunc(time.Nanosecond, func() { f.Claim("a", 1) })
			}
		}}
		wantOneClaimed(t, consume.New(f.DepsOn(store, f.Blob)), false)
		if rebalances := f.Registry.Rebalances.Load(); writes != 5 || rebalances != 1 {
			t.Errorf("%d writes and %d requests for more segments, want 5 and 1", writes, rebalances)
		}
	})
}
