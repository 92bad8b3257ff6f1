package lease_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const ttl = time.Minute

func keeper(t *testing.T, s meta.Store) *lease.Keeper { return lease.New(s, seed.IDs(t), time.Now) }

func putName(name string) meta.Op {
	return meta.Put{Record: &record.Name{Name: name}, If: meta.Absent(), Version: 1}
}

// A Keeper takes over a lease only after it has itself observed it for a TTL. The former holder can change nothing
// after that.
func TestTakeOverNeedsAFullTTLAndFences(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := memmeta.New(t)
		old, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
		if err != nil || old.Epoch() != 1 || !old.Valid() {
			t.Fatalf("got %+v, %v; want a valid lease of epoch 1", old, err)
		}
		time.Sleep(10 * ttl) // nobody has observed the lease, so this time does not count
		if old.Valid() {
			t.Error("an expired lease is still valid")
		}
		other := keeper(t, store)
		if _, err := other.Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindConflict) {
			t.Fatalf("first observation: got %v, want Conflict", err)
		}
		time.Sleep(ttl - time.Second)
		if _, err := other.Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindConflict) {
			t.Fatalf("before the TTL ended: got %v, want Conflict", err)
		}
		// A commit renews the lease, for the observer too.
		if err := old.Commit(t.Context(), 7, putName("a")); err != nil || !old.Valid() {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if _, err := other.Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindConflict) {
			t.Fatalf("after a renewal: got %v, want Conflict", err)
		}
		time.Sleep(ttl)
		held, err := other.Acquire(t.Context(), "x", ttl)
		if err != nil || held.Epoch() != 2 || held.Value() != 7 {
			t.Fatalf("got %+v, %v; want the lease with the next epoch", held, err)
		}
		if err := old.Commit(t.Context(), 8, putName("b")); !queue.Is(err, queue.KindFenced) {
			t.Errorf("a write under a lost lease: got %v, want Fenced", err)
		}
		if _, err := store.Get(t.Context(), record.NameKey("b")); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("the record of the fenced write: got %v, want NotFound", err)
		}
		if err := old.Release(t.Context()); !queue.Is(err, queue.KindFenced) {
			t.Errorf("release of a lost lease: got %v, want Fenced", err)
		}
		if err := held.Commit(t.Context(), 9, putName("c")); err != nil {
			t.Errorf("the new holder: %v", err)
		}
	})
}

// A released lease can be acquired at once, with a higher epoch.
func TestReleasedLeaseIsAcquiredAtOnce(t *testing.T) {
	store := memmeta.New(t)
	a, b := keeper(t, store), keeper(t, store)
	for i := range 5 {
		k := a
		if i%2 == 1 {
			k = b
		}
		held, err := k.Acquire(t.Context(), "x", ttl)
		if err != nil || held.Epoch() != queue.Epoch(i+1) {
			t.Fatalf("got %+v, %v; want the lease with the next epoch", held, err)
		}
		if err := held.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := held.Commit(t.Context(), 1, putName("z")); !queue.Is(err, queue.KindFenced) {
			t.Errorf("a write after the release: got %v, want Fenced", err)
		}
	}
}

func TestOneOfConcurrentAcquirersWins(t *testing.T) {
	store := memmeta.New(t)
	var wg sync.WaitGroup
	var mu sync.Mutex
	won := 0
	for range 16 {
		wg.Go(func() {
			if _, err := keeper(t, store).Acquire(t.Context(), "x", ttl); err == nil {
				mu.Lock()
				won++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if won != 1 {
		t.Errorf("got %d holders, want 1", won)
	}
}

// A failed condition of one of the caller's ops is reported with its index among them, and the lease stays usable.
func TestFailedOpKeepsTheLease(t *testing.T) {
	store := memmeta.New(t)
	held, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
	if err != nil {
		t.Fatal(err)
	}
	if err := held.Commit(t.Context(), 0, putName("a")); err != nil {
		t.Fatal(err)
	}
	err = held.Commit(t.Context(), 0, putName("b"), putName("a"))
	if r, ok := meta.AsConditionFailed(err); !ok || r.Index != 1 || r.Reason != meta.ReasonExists {
		t.Fatalf("got %v, want a failed condition of op 1", err)
	}
	if err := held.Commit(t.Context(), 0, putName("b")); err != nil {
		t.Fatal(err)
	}
}

// Each store call fails in each way. Transactions stay atomic, epochs grow, and two holders can never both write.
func TestFaultsNeverYieldTwoWriters(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		now := time.Unix(1000, 0)
		clock := func() time.Time { return now }
		bare := memmeta.New(t)
		k := lease.New(fault.Meta(bare, plan), seed.IDs(t), clock)
		held, err := k.Acquire(t.Context(), "x", ttl)
		committed := false
		if err == nil {
			err = held.Commit(t.Context(), 5, putName("a"))
			committed = err == nil
			_ = held.Release(t.Context())
		}
		next := lease.New(bare, seed.IDs(t), clock)
		second, err := next.Acquire(t.Context(), "x", ttl)
		if queue.Is(err, queue.KindConflict) {
			now = now.Add(ttl)
			second, err = next.Acquire(t.Context(), "x", ttl)
		}
		if err != nil {
			t.Fatal(err)
		}
		_, gerr := bare.Get(t.Context(), record.NameKey("a"))
		if committed && (gerr != nil || second.Value() != 5) {
			t.Errorf("what was committed is gone: %v, value %d", gerr, second.Value())
		}
		if (gerr == nil) != (second.Value() == 5) {
			t.Errorf("only half of the transaction took effect: %v, value %d", gerr, second.Value())
		}
		if held != nil {
			if second.Epoch() <= held.Epoch() {
				t.Errorf("epoch %d after %d", second.Epoch(), held.Epoch())
			}
			if err := held.Commit(t.Context(), 6, putName("b")); err == nil {
				t.Error("the former holder can still write")
			}
		}
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// A lease is created only while the record that it protects exists. An existing lease can be acquired regardless.
func TestChecksApplyOnlyToNewLease(t *testing.T) {
	store := memmeta.New(t)
	head := &record.Head{Segment: "s"}
	headExists := meta.Check{Key: head.Key(), If: meta.Present(), Kind: meta.KindHead}
	k := keeper(t, store)
	if _, err := k.Acquire(t.Context(), "x", ttl, headExists); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("the lease of a missing record: got %v, want NotFound", err)
	}
	if _, err := store.Get(t.Context(), record.LeaseKey("x")); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("the lease record: got %v, want NotFound", err)
	}
	if _, err := store.Apply(t.Context(), meta.Put{Record: head, Version: 1}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		held, err := k.Acquire(t.Context(), "x", ttl, headExists)
		if err != nil {
			t.Fatal(err)
		}
		if err := held.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := store.Apply(t.Context(), meta.Delete{Key: head.Key()}); err != nil {
			t.Fatal(err)
		}
	}
}

// slowStore delays reads, and delays writes past their response.
type slowStore struct {
	meta.Store
	// get is how long the next read takes.
	get time.Duration
	// lose is the number of writes that get no response. Each arrives just before the next write.
	lose int
	lost []meta.Op
}

func (s *slowStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	time.Sleep(s.get)
	s.get = 0
	return s.Store.Get(ctx, key)
}

func (s *slowStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	for _, late := range s.lost {
		_, _ = s.Store.Apply(ctx, late) // it may fail its condition
	}
	s.lost = nil
	if s.lose > 0 {
		s.lose--
		s.lost = append(s.lost, op)
		return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown}
	}
	return s.Store.Apply(ctx, op)
}

// The time that a read is in flight does not count as observing the lease. The observer starts a read long before the
// holder renews, sees the renewed version, and retries one TTL after it started.
func TestSlowReadDoesNotCountAsObservation(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := memmeta.New(t)
		held, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
		if err != nil {
			t.Fatal(err)
		}
		slow := &slowStore{Store: store, get: ttl - time.Second}
		other := keeper(t, slow)
		var reading sync.WaitGroup
		reading.Go(func() {
			if _, err := other.Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindConflict) {
				t.Errorf("first observation: got %v, want Conflict", err)
			}
		})
		time.Sleep(ttl - 2*time.Second)
		if err := held.Commit(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		reading.Wait()
		time.Sleep(2 * time.Second)
		if _, err := other.Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindConflict) || !held.Valid() {
			t.Errorf("3 s after a renewal: valid %v, takeover %v; want true and Conflict", held.Valid(), err)
		}
	})
}

// lateResponses applies writes at once, and responds late.
type lateResponses struct {
	meta.Store
	late time.Duration
}

func (s lateResponses) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	defer time.Sleep(s.late)
	return s.Store.Apply(ctx, op)
}

func (s lateResponses) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	defer time.Sleep(s.late)
	return s.Store.Transact(ctx, ops)
}

// When a lease is taken over, its holder no longer considers it valid, however late the store responded to the write
// that acquired or renewed it.
func TestHolderStopsBeforeTakeOver(t *testing.T) {
	for _, late := range []time.Duration{0, ttl / 3, ttl - time.Second} {
		for _, renewed := range []bool{false, true} {
			faketime.Test(t, func(t *testing.T) {
				store := memmeta.New(t)
				other := keeper(t, store)
				taken := make(chan struct{})
				go func() {
					defer close(taken)
					time.Sleep(time.Millisecond)
					for {
						if _, err := other.Acquire(t.Context(), "x", ttl); err == nil {
							return
						}
						time.Sleep(100 * time.Millisecond)
					}
				}()
				held, err := keeper(t, lateResponses{store, late}).Acquire(t.Context(), "x", ttl)
				if err == nil && renewed {
					err = held.Commit(t.Context(), 1)
				}
				if err != nil {
					t.Fatal(err)
				}
				<-taken
				if held.Valid() {
					t.Errorf("response after %v, renewed %v: the lease is valid for two holders", late, renewed)
				}
			})
		}
	}
}

// Acquire recognizes a lease that one of its earlier attempts wrote late. If no attempt gets a response, it returns
// OutcomeUnknown.
func TestAcquireRecognizesItsLateWrite(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := &slowStore{Store: memmeta.New(t), lose: 1}
		held, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
		if err != nil || held.Epoch() != 1 {
			t.Fatalf("got %+v, %v; want the lease with the next epoch", held, err)
		}
		if err := held.Commit(t.Context(), 7); err != nil {
			t.Errorf("a commit under it: %v", err)
		}
		if err := held.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		store.lose = 1000
		if _, err := keeper(t, droppingStore{store}).Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Errorf("no write got a response: got %v, want OutcomeUnknown", err)
		}
	})
}

// droppingStore loses all writes permanently.
type droppingStore struct{ *slowStore }

func (d droppingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	d.lost = nil
	return d.slowStore.Apply(ctx, op)
}

// scriptedStore fails its next transactions with the given kinds of errors, without applying them.
type scriptedStore struct {
	meta.Store
	failures []queue.Kind
}

func (s *scriptedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if len(s.failures) == 0 {
		return s.Store.Transact(ctx, ops)
	}
	kind := s.failures[0]
	s.failures = s.failures[1:]
	return nil, &queue.Error{Kind: kind}
}

// An attempt without a response may still take effect, whatever the next attempt returns. Commit must not report that
// nothing changed, and the lease must become invalid.
func TestCommitStaysUnknownAfterLostResponse(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := &scriptedStore{Store: memmeta.New(t)}
		held, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
		if err != nil {
			t.Fatal(err)
		}
		store.failures = []queue.Kind{queue.KindUnavailable}
		if err := held.Commit(t.Context(), 1, putName("a")); !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("got %v, want Unavailable", err)
		}
		store.failures = []queue.Kind{queue.KindOutcomeUnknown, queue.KindUnavailable}
		if err := held.Commit(t.Context(), 2, putName("a")); !queue.Is(err, queue.KindOutcomeUnknown) || held.Valid() {
			t.Errorf("got valid %v and error %v, want false and OutcomeUnknown", held.Valid(), err)
		}
	})
}

// resendingStore sends a write twice. The second copy fails its condition, so it reports an unknown outcome, as the
// store contract requires. After that all reads fail.
type resendingStore struct {
	meta.Store
	sent bool
}

func (s *resendingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	_, _ = s.Store.Apply(ctx, op)
	s.sent = true
	_, err := s.Store.Apply(ctx, op)
	return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown, Err: err}
}

func (s *resendingStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.sent {
		return meta.Item{}, &queue.Error{Kind: queue.KindThrottled}
	}
	return s.Store.Get(ctx, key)
}

// An Acquire whose write may have succeeded, and that cannot read the lease, must not report that nothing changed.
func TestAcquireStaysUnknownIfItCannotRead(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		if held, err := keeper(t, &resendingStore{Store: memmeta.New(t)}).Acquire(t.Context(), "x", ttl); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Errorf("got %+v, %v; want OutcomeUnknown", held, err)
		}
	})
}

// A write that can be read back is no success while the standby lacks it.
func TestNoSuccessWithoutTheStandby(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := fault.NewReplicated(memmeta.New(t), memmeta.New(t))
		held, err := keeper(t, store).Acquire(t.Context(), "x", ttl)
		if err != nil {
			t.Fatal(err)
		}
		store.DisconnectAfter(0)
		if err := held.Commit(t.Context(), 1, putName("a")); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Errorf("commit: got %v, want OutcomeUnknown", err)
		}
		if _, err := keeper(t, store).Acquire(t.Context(), "y", ttl); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Errorf("acquire: got %v, want OutcomeUnknown", err)
		}
	})
}
