package consume_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// These tests are about transactions that have several records of one cursor.

// manyChains returns an ordered cursor that counts its outcomes. One claim holds the first message of each of n chains, in a leaf
// of its own. next has the second messages, which wait.
func manyChains(t *testing.T, n int) (_ *cursorFixture, next string) {
	f := newCursorFixture(t)
	orderByKey(f.sub)
	f.countOutcomes()
	const keys = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	var first, second []string
	for _, key := range keys[:n] {
		first, second = append(first, string(key)+"0"), append(second, string(key)+"1")
	}
	f.AddKeys(f.seg, true, strings.Join(slices.Concat(first, second, []string{"~0"}), " "))
	f.held = f.Claim("a", n)
	f.WantClaim("setup", 1, "~0") // passes the second messages
	f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
	if leaves := f.CountLeaves(f.m, f.seg); len(f.held) != n || leaves < n {
		t.Fatalf("%d messages are held, in %d leaves", len(f.held), leaves)
	}
	return f, strings.Join(second, " ")
}

// processKnowingLeaves returns a new process that has cached the cursor's leaves and keys.
func (f *cursorFixture) processKnowingLeaves(store meta.Store, dynamoDB bool) *consume.Service {
	s := f.processOn(store, dynamoDB)
	f.Must(s.Expiries(f.T.Context(), "a", "sub", consumetest.Receipts(f.held)))
	return s
}

func TestChainsShareATransaction(t *testing.T) {
	for _, c := range []struct {
		chains   int
		dynamoDB bool
		want     string
	}{
		{4, false, "add jobs 1, delete cursor 4, get all chain 1, get cursor 1, put due 8, query cursor 8, settle 4, transact 3"},
		{4, true, "add jobs 1, delete cursor 4, get all chain 1, get cursor 1, put due 8, query cursor 8, settle 4, transact 1"},
		{41, false, "add jobs 2, delete cursor 41, get all chain 1, get cursor 1, put due 82, query cursor 82, settle 41, transact 4"},
		{41, true, "add jobs 5, delete cursor 41, get all chain 1, get cursor 1, put due 82, query cursor 82, settle 41, transact 5"},
	} {
		t.Run(fmt.Sprint(c.chains, " chains, DynamoDB ", c.dynamoDB), func(t *testing.T) {
			f, next := manyChains(t, c.chains)
			s := f.processKnowingLeaves(f.Meta, c.dynamoDB)
			f.WantOps("ack", c.want, func() { f.Must(f.ackSupplied(s, f.held, transactIn(f.Meta))) })
			f.wantCounts(record.JobCounts{Succeeded: uint64(c.chains)})
			f.wantDrained(next)
		})
	}
}

func TestFirstRecordSharesTheTransactionOfTheChains(t *testing.T) {
	f, _ := manyChains(t, 2)
	f.AddKeys(f.seg, true, "z0")
	f.held = append(f.held, f.WantClaim("setup", 1, "z0")...)
	s := f.processKnowingLeaves(f.Meta, false)
	f.WantOps("ack", "add jobs 1, delete cursor 2, get all chain 1, get cursor 1, put due 2, query cursor 4, settle 3, transact 3", func() {
		errs, err := ackRequest(t.Context(), s, consumetest.Receipts(f.held))
		f.WantNoErrors("ack", errs, err)
	})
	f.wantCounts(record.JobCounts{Succeeded: 3})
}

func TestLeavesWithoutKeysShareNoTransaction(t *testing.T) {
	f := manyClaims(t, "leaves")
	f.Must(f.ackSupplied(f.Service, f.held, supplierFunc(func(tx *consume.Transaction) error {
		if len(tx.Records) != 1 {
			t.Errorf("a transaction has the records %v", tx.Records)
		}
		return nil
	})))
}

func TestLeavesInShardsShareNoTransaction(t *testing.T) {
	f := newCursorFixture(t)
	orderByKey(f.sub)
	f.countOutcomes()
	f.AddKeys(f.seg, true, "x0 a0 b0 c0 d0 e0 f0 g0 h0")
	f.Ack("a", f.WantClaim("setup", 1, "x0"))
	f.Must(consumetest.Distribute(t.Context(), f.Service.Cursors, f.sub, f.seg.ID, 4, offsets(1, 9)))
	f.held = f.Claim("a", 8)
	if leaves := f.CountLeaves(f.m, f.seg); len(f.held) != 8 || leaves != 2 {
		t.Fatalf("%d messages are held, in %d leaves", len(f.held), leaves)
	}
	f.Must(f.ackSupplied(f.processKnowingLeaves(f.Meta, true), f.held, supplierFunc(func(tx *consume.Transaction) error {
		if len(tx.Records) != 1 {
			t.Errorf("a transaction has the records %v", tx.Records)
		}
		return nil
	})))
	f.wantCounts(record.JobCounts{Succeeded: 9})
}

func TestChainsAreAcknowledgedOnceDespiteFailures(t *testing.T) {
	eachStore(t, func(t *testing.T, dynamoDB bool) {
		consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			f, next := manyChains(t, 3)
			log := new(commitLog)
			ack := func(plan *fault.Plan) error {
				store := fault.Meta(loggedStore{f.Bare, log}, plan)
				s := f.processOn(store, dynamoDB)
				_, _ = s.Expiries(t.Context(), "a", "sub", consumetest.Receipts(f.held[:1])) // caches that there are leaves
				return f.ackSupplied(s, f.held, commitWith(func(ctx context.Context, tx *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
					return store.Transact(context.WithValue(ctx, ackKey{}, tx), ops)
				}))
			}
			err := ack(plan)
			if err != nil && (len(plan.Fired()) == 0 || queue.CodeOf(err) == queue.CodeClaimLost) {
				t.Fatal(err)
			}
			if err != nil || plan.Crashed() { // the client repeats the request, and reaches another process
				f.Must(ack(fault.NewPlan(fault.Options{})))
			}
			log.want(t, 0, 1, 2)
			f.wantCounts(record.JobCounts{Succeeded: 3})
			f.WantValidCursors(f.m)
			f.wantDrained(next)
		})
	})
}

// recordsPerCommit is a supplier that notes the size of each transaction. around calls commit, or fails in its place.
func (f *cursorFixture) recordsPerCommit(sizes *[]int, around func(tx *consume.Transaction, commit func() error) error) commitWith {
	var mu sync.Mutex
	return func(ctx context.Context, tx *consume.Transaction, ops []meta.Op) (results []meta.Result, err error) {
		mu.Lock()
		defer mu.Unlock()
		*sizes = append(*sizes, len(tx.Records))
		err = around(tx, func() error { results, err = f.Bare.Transact(ctx, ops); return err })
		return results, err
	}
}

func TestConflictsOfSomeChainsCostOneMoreTransaction(t *testing.T) {
	f, _ := manyChains(t, 6)
	var sizes []int
	release := sync.OnceFunc(func() { f.Release("a", f.held[1:4], consumetest.FailFor(time.Hour, "")) })
	with := f.recordsPerCommit(&sizes, func(_ *consume.Transaction, commit func() error) error { release(); return commit() })
	errs, err := f.processOn(f.Bare, true).AckWith(t.Context(), "a", "sub", consumetest.Receipts(f.held), with)
	f.Must(err)
	for i, err := range errs {
		if lost := i >= 1 && i < 4; lost != (err != nil) || lost && queue.CodeOf(err) != queue.CodeClaimLost {
			t.Errorf("receipt %d: got %v", i, err)
		}
	}
	if !slices.Equal(sizes[:2], []int{6, 3}) {
		t.Errorf("the transactions have %v records, want 6 and 3 first", sizes)
	}
	f.wantCounts(record.JobCounts{Succeeded: 3})
	f.wantDrained("A1 E1 F1")
}

func TestChainThatKeepsConflictingDoesNotStarveTheOthers(t *testing.T) {
	f, _ := manyChains(t, 4)
	var sizes []int
	with := f.recordsPerCommit(&sizes, func(tx *consume.Transaction, commit func() error) error {
		if len(tx.Records) == 1 {
			return commit()
		}
		cur, err := f.Service.Cursors.Read(t.Context(), tx.Records[1])
		return errors.Join(err, &meta.ConditionFailed{Key: tx.Records[1], Index: 1, Reason: meta.ReasonClaim, Current: &meta.Item{Record: cur}})
	})
	f.Must(f.ackSupplied(f.processOn(f.Bare, true), f.held, with))
	f.wantCounts(record.JobCounts{Succeeded: 4})
}

func TestTransactionThatIsTooLargeIsHalved(t *testing.T) {
	f, next := manyChains(t, 8)
	var sizes []int
	with := f.recordsPerCommit(&sizes, func(tx *consume.Transaction, commit func() error) error {
		if len(tx.Records) > 2 {
			return queue.TooLarge("transaction", 2, int64(len(tx.Records)))
		}
		return commit()
	})
	f.Must(f.ackSupplied(f.processKnowingLeaves(f.Bare, false), f.held, with))
	if want := []int{8, 4, 4, 2, 2, 2, 2}; !slices.Equal(sizes, want) {
		t.Errorf("the transactions have %v records, want %v", sizes, want)
	}
	f.wantCounts(record.JobCounts{Succeeded: 8})
	f.wantDrained(next)
}

func TestOutcomesOfSeveralChainsAreReportedOnce(t *testing.T) {
	f, _ := manyChains(t, 6)
	s := f.processKnowingLeaves(f.Bare, false)
	var acked, dead int
	s.Finished = func(_ *record.Subscription, a, d int) { acked, dead = acked+a, dead+d }
	f.Must(f.ackSupplied(s, f.held, supplierFunc(func(tx *consume.Transaction) error {
		tx.Removed, tx.DeadLettered = 2, rangeset.Len(tx.Offsets)-3
		return nil
	})))
	if acked != 1 || dead != 3 {
		t.Errorf("reported %d as acknowledged and %d as dead, want 1 and 3", acked, dead)
	}
	f.wantCounts(record.JobCounts{Succeeded: 1, DeadLettered: 3})
}
