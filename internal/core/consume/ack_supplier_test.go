package consume_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// commitLog has the offsets of the AckWith transactions that have taken effect, whatever their caller was told.
type commitLog struct {
	mu      sync.Mutex
	offsets []queue.Offset
}

type ackKey struct{}

// commitWith is a consume.Supplier that only sets Commit.
type commitWith func(ctx context.Context, t *consume.Transaction, ops []meta.Op) ([]meta.Result, error)

func (commit commitWith) Supply(ctx context.Context, t *consume.Transaction) error {
	t.Commit = func(ops []meta.Op) ([]meta.Result, error) { return commit(ctx, t, ops) }
	return nil
}

// loggedStore adds to a commitLog. It belongs below the faults.
type loggedStore struct {
	meta.Store
	log *commitLog
}

func (s loggedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := s.Store.Transact(ctx, ops)
	if ack, ok := ctx.Value(ackKey{}).(*consume.Transaction); ok && err == nil {
		s.log.mu.Lock()
		defer s.log.mu.Unlock()
		for _, r := range ack.Offsets {
			for offset := r.Lo; offset < r.Hi; offset++ {
				s.log.offsets = append(s.log.offsets, offset)
			}
		}
	}
	return results, err
}

func (f *cursorFixture) ackWith(plan *fault.Plan, log *commitLog, ms []consumetest.Received) error {
	store := fault.Meta(loggedStore{f.Meta, log}, plan)
	return f.ackSupplied(f.process(plan), ms,
		commitWith(func(ctx context.Context, ack *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
			return store.Transact(context.WithValue(ctx, ackKey{}, ack), ops)
		}))
}

// ackSupplied returns the errors of AckWith, joined.
func (f *cursorFixture) ackSupplied(s *consume.Service, ms []consumetest.Received, with consume.Supplier) error {
	errs, err := s.AckWith(f.T.Context(), "a", "sub", consumetest.Receipts(ms), with)
	return errors.Join(append(errs, err)...)
}

// transactIn returns a supplier that commits an ack together with the given ops.
func transactIn(store meta.Store, further ...meta.Op) commitWith {
	return func(ctx context.Context, _ *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
		return store.Transact(ctx, slices.Concat(ops, further))
	}
}

type supplierFunc func(*consume.Transaction) error

func (supply supplierFunc) Supply(_ context.Context, t *consume.Transaction) error { return supply(t) }

func (log *commitLog) want(t *testing.T, want ...queue.Offset) {
	t.Helper()
	slices.Sort(log.offsets)
	if !slices.Equal(log.offsets, want) {
		t.Errorf("the transactions have the offsets %v, want %v", log.offsets, want)
	}
}

func TestAckWithCommitsEachMessageOnceInEachLayout(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f, log := l.build(t), new(commitLog)
			if err := f.ackWith(plan, log, f.held[:2]); err != nil && (len(plan.Fired()) == 0 || queue.CodeOf(err) == queue.CodeClaimLost) {
				t.Fatal(err)
			}
			for range 2 { // first with a message that is still held, and then with none
				f.Must(f.ackWith(fault.NewPlan(fault.Options{}), log, f.held))
			}
			log.want(t, 1, 2, 3)
			f.wantDrained("a1 b1 c1")
		})
	})
}

func TestAckWithCommitsNothingForALostClaim(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		f, log := l.build(t), new(commitLog)
		f.Must(f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(f.held[1:2]), consume.ReleaseOptions{HasDelay: true}))
		teststore.WantCode(t, f.ackWith(fault.NewPlan(fault.Options{}), log, f.held), queue.CodeClaimLost)
		log.want(t, 1, 3)
		f.wantDrained("a1 b0 b1 c1")
	})
}

func TestAckWithReportsARefusalOnlyForHeldMessages(t *testing.T) {
	refusal := queue.Invalid("body", nil, "is refused")
	eachLayout(t, func(t *testing.T, l layout) {
		f := l.build(t)
		f.Ack("a", f.held[:1])
		for i, want := range []error{nil, refusal} {
			errs, err := f.Service.AckWith(t.Context(), "a", "sub", consumetest.Receipts(f.held[i:i+1]),
				commitWith(func(context.Context, *consume.Transaction, []meta.Op) ([]meta.Result, error) { return nil, refusal }))
			f.Must(err)
			if !errors.Is(errs[0], want) {
				t.Errorf("message %d: %v, want %v", i, errs[0], want)
			}
		}
	})
}

// The owner would make a plain ack, and so lose what the transaction adds.
func TestAckWithIsNotForwardedToTheOwner(t *testing.T) {
	f := layout{}.build(t)
	router, commits := useSender(f.Fixture), 0
	errs, err := f.Service.AckWith(t.Context(), "a", "sub", consumetest.Receipts(f.held),
		commitWith(func(ctx context.Context, _ *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
			commits++
			return f.Meta.Transact(ctx, ops)
		}))
	f.Must(errors.Join(append(errs, err)...))
	if commits != 1 || router.calls.Load() != 0 {
		t.Errorf("%d commits and %d calls to the owner, want 1 and 0", commits, router.calls.Load())
	}
	f.wantDrained("a1 b1 c1")
}

// countOutcomes makes every later ack add to the subscription's totals.
func (f *cursorFixture) countOutcomes() { f.sub.Round.ID = f.sub.ID }

func (f *cursorFixture) wantCounts(want record.JobCounts) {
	f.T.Helper()
	counters, err := record.FetchJobCounters(f.T.Context(), f.Bare, f.sub.Round.ID)
	f.Must(err)
	var got record.JobCounts
	for _, c := range counters {
		got = got.Plus(c.JobCounts)
	}
	if got != want {
		f.T.Errorf("counted %+v, want %+v", got, want)
	}
}

// eachCountedAck runs a test for each kind of supplier, in each layout, with one claim and with many.
func eachCountedAck(t *testing.T, test func(t *testing.T, build func(*testing.T) *cursorFixture, c countedAck)) {
	builds := make(map[string]func(*testing.T) *cursorFixture)
	for _, l := range cursorLayouts() {
		builds["one claim/"+l.name] = l.build
	}
	for _, l := range manyClaimsLayouts() {
		builds["many claims/"+l] = func(t *testing.T) *cursorFixture { return manyClaims(t, l) }
	}
	succeeded := func(n int) record.JobCounts { return record.JobCounts{Succeeded: uint64(n)} }
	for supplier, c := range map[string]countedAck{
		"counter": {counts: succeeded, ack: func(f *cursorFixture, s *consume.Service) ([]error, error) {
			return s.Ack(f.T.Context(), "a", "sub", consumetest.Receipts(f.held))
		}},
		"commit": {counts: succeeded, ack: func(f *cursorFixture, s *consume.Service) ([]error, error) {
			return s.AckWith(f.T.Context(), "a", "sub", consumetest.Receipts(f.held), transactIn(s.Meta))
		}},
		"outcome": {
			counts: func(n int) record.JobCounts { return record.JobCounts{DeadLettered: uint64(n)} },
			ack: func(f *cursorFixture, s *consume.Service) ([]error, error) {
				return s.AckWith(f.T.Context(), "a", "sub", consumetest.Receipts(f.held), supplierFunc(func(t *consume.Transaction) error {
					t.DeadLettered = rangeset.Len(t.Offsets)
					return nil
				}))
			},
		},
	} {
		for name, build := range builds {
			t.Run(supplier+"/"+name, func(t *testing.T) {
				test(t, func(t *testing.T) *cursorFixture {
					f := build(t)
					f.countOutcomes()
					return f
				}, c)
			})
		}
	}
}

// countedAck acknowledges the held messages. counts returns what n of them add to the totals.
type countedAck struct {
	ack    func(*cursorFixture, *consume.Service) ([]error, error)
	counts func(n int) record.JobCounts
}

func TestFurtherWritesTakeEffectOnceDespiteFailures(t *testing.T) {
	eachCountedAck(t, func(t *testing.T, build func(*testing.T) *cursorFixture, c countedAck) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f := build(t)
			errs, err := c.ack(f, f.process(plan))
			for _, err := range append(errs, err) {
				if err != nil && (len(plan.Fired()) == 0 || !queue.Retryable(err)) {
					t.Fatal(err)
				}
			}
			errs, err = c.ack(f, f.Service)
			f.WantNoErrors("the repeat", errs, err)
			f.wantCounts(c.counts(len(f.held)))
			f.WantValidCursors(f.m)
		})
	})
}

func TestFurtherWritesFollowAConflict(t *testing.T) {
	eachCountedAck(t, func(t *testing.T, build func(*testing.T) *cursorFixture, c countedAck) {
		f := build(t)
		release := sync.OnceFunc(func() { f.Release("a", f.held[1:2], consumetest.FailFor(time.Hour, "")) })
		errs, err := c.ack(f, f.processOn(consumetest.RacedStore{Store: f.Bare, Before: release}, false))
		f.Must(err)
		for i, err := range errs {
			if lost := i == 1; lost != (err != nil) || lost && queue.CodeOf(err) != queue.CodeClaimLost {
				t.Errorf("receipt %d: got %v", i, err)
			}
		}
		f.wantCounts(c.counts(len(f.held) - 1))
	})
}

func TestSupplierSetsTheOutcomesAndAddsOps(t *testing.T) {
	f := layout{}.build(t)
	f.countOutcomes()
	var finished [][2]int
	deps, mark := f.Deps, f.putMark(1, false)
	deps.Finished = func(_ *record.Subscription, acked, dead int) { finished = append(finished, [2]int{acked, dead}) }
	s := consume.New(deps)
	with := supplierFunc(func(t *consume.Transaction) error {
		t.Ops, t.Removed, t.DeadLettered = []meta.Op{mark}, 1, 1
		return nil
	})
	f.WantOps("ack", "add jobs 1, put chain 1, settle 1, transact 1", func() { f.Must(f.ackSupplied(s, f.held, with)) })
	f.Must(f.ackSupplied(s, f.held, with)) // the repeat counts nothing
	if !slices.Equal(finished, [][2]int{{1, 1}}) || !f.exists(mark.Target()) {
		t.Errorf("reported %v as acknowledged and dead, want [[1 1]]; the op took effect: %t", finished, f.exists(mark.Target()))
	}
	f.wantCounts(record.JobCounts{Succeeded: 1, DeadLettered: 1})
}

func TestRefusalOfASupplierWritesNothing(t *testing.T) {
	refusal := queue.Invalid("body", nil, "is refused")
	eachLayout(t, func(t *testing.T, l layout) {
		f := l.build(t)
		if err := f.ackSupplied(f.Service, f.held, supplierFunc(func(*consume.Transaction) error { return refusal })); !errors.Is(err, refusal) {
			t.Errorf("got %v, want %v", err, refusal)
		}
		f.Advance(time.Minute)
		f.wantDrained("a0 a1 b0 b1 c0 c1")
	})
}

func TestAckWithReturnsTheFailedConditionOfAnotherRecord(t *testing.T) {
	f := layout{}.build(t)
	err := f.ackSupplied(f.Service, f.held, transactIn(f.Meta, f.putMark(1, true)))
	if conflict, ok := meta.AsConditionFailed(err); !ok || conflict.Index != 1 {
		t.Errorf("got %v, want the failed condition of the second op", err)
	}
}

func TestCommitIsRepeatedWithABackoffOnlyAfterAnUnknownOutcome(t *testing.T) {
	for kind, want := range map[queue.Kind]struct {
		commits int64
		waited  time.Duration
	}{
		queue.KindOutcomeUnknown: {1 + cursors.MaxAttempts, 655 * time.Millisecond},
		queue.KindThrottled:      {1, 0},
	} {
		faketime.Test(t, func(t *testing.T) {
			f := layout{}.build(t)
			var commits atomic.Int64
			began := time.Now()
			err := f.ackSupplied(f.Service, f.held, commitWith(func(context.Context, *consume.Transaction, []meta.Op) ([]meta.Result, error) {
				commits.Add(1)
				return nil, &queue.Error{Op: "test", Kind: kind}
			}))
			if waited := time.Since(began); !queue.Is(err, kind) || commits.Load() != want.commits || waited != want.waited {
				t.Errorf("got %v after %d commits and %v, want %v after %+v", err, commits.Load(), waited, kind, want)
			}
			f.Advance(time.Minute)
			f.wantDrained("a0 a1 b0 b1 c0 c1")
		})
	}
}

// The claim still holds the messages, so it must not be reported as lost.
func TestLoneAckThatKeepsConflictingIsThrottled(t *testing.T) {
	f := layout{}.build(t)
	err := f.ackSupplied(f.Service, f.held, commitWith(func(_ context.Context, _ *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
		return nil, meta.FailCondition(ops[0], &meta.Item{Record: f.first()}, meta.ReasonClaim)
	}))
	teststore.WantCode(t, err, queue.CodeThrottled)
}
