package segment_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestAppendedRefsAreReadableAfterRolls(t *testing.T) {
	f := newFixture(t)
	const commits = 200
	next := queue.Offset(0)
	for i := range commits {
		done, err := f.log.Append(t.Context(), f.commit(byte(i), uint32(i%3+1)))
		if err != nil {
			t.Fatal(err)
		}
		if done.Offset != next || done.Repeated {
			t.Fatalf("commit %d got %+v, want offset %d", i, done, next)
		}
		next += queue.Offset(done.Count)
	}
	if got := f.layout(); len(got) != int(next) {
		t.Fatalf("%d messages are readable, want %d", len(got), next)
	}
	head, _ := f.log.Head(t.Context(), segID)
	if len(head.Tail) > queue.RollRefs {
		t.Errorf("the tail holds %d refs, want it rolled at %d", len(head.Tail), queue.RollRefs)
	}
	// Reading from the middle begins with the ref that holds the offset.
	for loc, err := range f.log.Refs(t.Context(), head, 77) {
		if err != nil || loc.Offset > 77 || loc.End() <= 77 {
			t.Fatalf("reading from 77 starts with [%d,%d), %v", loc.Offset, loc.End(), err)
		}
		break
	}
}

// A commit costs one head update, and every RollRefs commits cost one more transaction.
func TestAppendCost(t *testing.T) {
	f := newFixture(t)
	m := meter.New()
	log := f.newLog(m.Meta(f.Records), m.Blob(f.Objects))
	for i := range 96 {
		if _, err := log.Append(t.Context(), f.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	s := m.Snapshot()
	if s.Ops("append") != 96 || s.Ops("put page") != 3 || s.Ops("trim") != 3 || s.Ops("get") != 0 || s.Ops("query") != 0 {
		t.Errorf("96 commits cost\n%s\nwant 96 appends, 3 rolls and no read", s)
	}
}

// Every fault is injected at every store call of a commit that rolls. An acknowledged commit is stored once. A commit
// with an unknown outcome is stored at most once, and exactly once after another process has retried it.
func TestAppendSurvivesFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		for i := range queue.RollRefs - 1 {
			if _, err := f.log.Append(t.Context(), f.commit(byte(i), 2)); err != nil {
				t.Fatal(err)
			}
		}
		log := f.newLog(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		c := f.commit(200, 3)
		done, err := log.Append(t.Context(), c)
		if err == nil {
			if got := f.layout(); got[done.Offset] != 200 || got[done.Offset+2] != 200 {
				t.Fatalf("the commit was acknowledged at %d, but the segment holds %v", done.Offset, got)
			}
		}
		c.Retry = true
		var again segment.Committed
		f.Must(plan.Recover(func(plan *fault.Plan) (err error) {
			again, err = f.newLog(f.Faulty(plan)).Append(t.Context(), c)
			return err
		}))
		if again.Offset != 2*(queue.RollRefs-1) {
			t.Errorf("the retry got offset %d, want %d", again.Offset, 2*(queue.RollRefs-1))
		}
		n := 0
		for _, id := range f.layout() {
			if id == 200 {
				n++
			}
		}
		if n != 3 {
			t.Errorf("%d messages of the commit are in the log, want its 3 once", n)
		}
	})
}

// A write is still in flight while its retry, and then up to 100 other commits, take effect. When it finally arrives it
// must change nothing.
//
// The retry's refs may have left the tail within the deadline. Then neither the tail nor the deadline stops the late
// write, but the retry's marker in the head does.
func TestLateWriteChangesNothing(t *testing.T) {
	for _, between := range []int{0, 5, 100} {
		for _, pause := range []time.Duration{0, queue.CommitTimeout + time.Second} {
			t.Run(fmt.Sprintf("%d commits between, %v later", between, pause), func(t *testing.T) {
				checkLateWrite(t, between, pause)
			})
		}
	}
}

func checkLateWrite(t *testing.T, between int, pause time.Duration) {
	f := newFixture(t)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.Late})
	log := f.newLog(fault.Meta(f.Records, plan), f.Objects)
	if _, err := log.Append(t.Context(), f.commit(200, 1)); err != nil {
		t.Fatal(err)
	}
	f.Advance(pause)
	for i := range between {
		if _, err := f.log.Append(t.Context(), f.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	plan.Release()
	if got := f.layout(); len(got) != between+1 {
		t.Errorf("%d messages, want %d", len(got), between+1)
	}
}

// A head that was written while the clock was ahead accepts commits after the clock is set back, however much was
// written. A commit that has waited too long by one and the same clock is still rejected.
func TestAppendAfterClockIsSetBack(t *testing.T) {
	f := newFixture(t)
	right, far := f.Now(), 300*queue.RollRefs // more pages than one query reads
	f.Advance(queue.MaxCommitDelay + time.Hour)
	for i := range far {
		if _, err := f.log.Append(t.Context(), f.commit(byte(i%200), 1)); err != nil {
			t.Fatal(err)
		}
	}
	f.SetTime(right)
	for i := range 2 {
		done, err := f.log.Append(t.Context(), f.commit(byte(210+i), 1))
		if err != nil || done.Offset != queue.Offset(far+i) || done.Repeated {
			t.Errorf("commit %d after the clock was set back: got %+v, %v; want offset %d", i, done, err, far+i)
		}
	}
	f.Advance(2*queue.MaxCommitDelay + time.Hour)
	old := f.commit(201, 1)
	f.Advance(queue.MaxCommitDelay + time.Second)
	if _, err := f.log.Append(t.Context(), f.commit(202, 1)); err != nil {
		t.Fatal(err)
	}
	if _, err := f.log.Append(t.Context(), old); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("a commit that waited too long: got %v, want Unavailable", err)
	}
}

func TestSequenceMustIncrease(t *testing.T) {
	f := newFixture(t)
	seq := func(n uint64, id byte) segment.Commit {
		c := f.commit(id, 2)
		c.Producer = &record.Sequence{ID: "p", Number: n}
		return c
	}
	first, err := f.log.Append(t.Context(), seq(1, 1))
	if err != nil {
		t.Fatal(err)
	}
	if first.At == 0 {
		t.Error("the commit has no time")
	}
	for range 100 { // so that the first commit has long left the tail
		if _, err := f.log.Append(t.Context(), f.commit(9, 1)); err != nil {
			t.Fatal(err)
		}
		f.Advance(time.Millisecond)
	}
	again, err := f.log.Append(t.Context(), seq(1, 2))
	if err != nil || !again.Repeated || again.Offset != first.Offset || again.Count != 2 || again.At != first.At {
		t.Errorf("the same sequence: got %+v, %v; want the first commit's position", again, err)
	}
	if _, err := f.log.Append(t.Context(), seq(5, 3)); err != nil {
		t.Errorf("a gap in the sequence: got %v, want success", err)
	}
	if _, err := f.log.Append(t.Context(), seq(4, 4)); queue.CodeOf(err) != queue.CodeSequenceOutOfOrder {
		t.Errorf("an old sequence: got %v, want sequence_out_of_order", err)
	}
}

func TestAppendRejectsOtherEpochAndSealedSegment(t *testing.T) {
	f := newFixture(t)
	old := *f.segment
	old.Epoch = 7
	c := f.commit(1, 1)
	c.Segment = &old
	if _, err := f.log.Append(t.Context(), c); !queue.Is(err, queue.KindFenced) {
		t.Errorf("another epoch: got %v, want Fenced", err)
	}
	if _, err := f.Records.Apply(t.Context(), record.Seal{Segment: segID, Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := f.log.Append(t.Context(), f.commit(1, 1)); queue.KindOf(err) != queue.KindSealed {
		t.Errorf("a sealed segment: got %v, want Sealed", err)
	}
}

func TestConcurrentAppends(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		var wg sync.WaitGroup
		for g := range 8 {
			wg.Go(func() {
				for i := range 40 {
					c := f.commit(byte(g), 1)
					c.Refs[0].ID[1] = byte(i)
					if _, err := f.log.Append(t.Context(), c); err != nil {
						t.Errorf("writer %d: %v", g, err)
						return
					}
				}
			})
		}
		wg.Wait()
		if got := f.layout(); len(got) != 320 {
			t.Errorf("%d messages, want 320", len(got))
		}
	})
}

// failingStore fails every Apply with err.
type failingStore struct {
	meta.Store
	err error
}

func (d failingStore) Apply(context.Context, meta.Op) (meta.Result, error) {
	return meta.Result{}, d.err
}

// If the store fails all attempts of a commit, the caller gets the store's error.
func TestAppendReturnsPersistentStoreError(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for _, kind := range []queue.Kind{queue.KindUnavailable, queue.KindThrottled} {
			own := &queue.Error{Op: "commit", Kind: kind, Message: "the file was moved"}
			_, err := f.newLog(failingStore{f.Records, own}, f.Objects).Append(t.Context(), f.commit(1, 1))
			if !queue.Is(err, kind) || !errors.Is(err, own) {
				t.Errorf("got %v, want %v", err, own)
			}
		}
	})
}

// hookedStore calls before ahead of each append, with the append's number.
type hookedStore struct {
	meta.Store
	before func(n int)
	n      *int
}

func (h hookedStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.Append); ok {
		*h.n++
		h.before(*h.n)
	}
	return h.Store.Apply(ctx, op)
}

// A write that the search did not find arrives after all, just before the segment is sealed. The retry meets the seal.
// If Append reported that, the caller would append the messages a second time elsewhere.
func TestLateWriteBeforeSealIsReportedAsSuccess(t *testing.T) {
	for _, rolled := range []bool{false, true} {
		t.Run(fmt.Sprintf("rolled %v", rolled), func(t *testing.T) {
			f := newFixture(t)
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.Late})
			seal := func(n int) {
				if n != 2 {
					return
				}
				plan.Release()
				if head, err := f.log.Head(t.Context(), segID); err != nil || rolled && f.log.Roll(t.Context(), head) != nil {
					t.Fatal("the head could not be rolled")
				}
				if _, err := f.Records.Apply(t.Context(), record.Seal{Segment: segID, Epoch: 1}); err != nil {
					t.Fatal(err)
				}
			}
			log := f.newLog(hookedStore{fault.Meta(f.Records, plan), seal, new(int)}, f.Objects)
			done, err := log.Append(t.Context(), f.commit(1, 3))
			if err != nil || done.Offset != 0 || done.Count != 3 || done.Repeated {
				t.Errorf("got %+v, %v; want 3 new messages at offset 0", done, err)
			}
		})
	}
}

// A write with an unknown outcome takes effect and is rolled into a page. The retry is therefore rejected, and then the
// search fails. Append must not claim that nothing was appended.
func TestOutcomeStaysUnknownIfSearchFails(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		plan := fault.NewPlan(fault.Options{},
			fault.Rule{Op: "append", Nth: 1, Fault: fault.Late}, fault.Rule{Op: "query", Fault: fault.FailBefore})
		roll := func(n int) {
			if n != 2 {
				return
			}
			plan.Release()
			if head, err := f.log.Head(t.Context(), segID); err != nil || f.log.Roll(t.Context(), head) != nil {
				t.Fatal("the head could not be rolled")
			}
		}
		log := f.newLog(hookedStore{fault.Meta(f.Records, plan), roll, new(int)}, f.Objects)
		if _, err := log.Append(t.Context(), f.commit(1, 3)); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Error(err)
		}
	})
}

// An append that took effect succeeds even if its response is lost.
func TestAppendSucceedsAfterLostResponse(t *testing.T) {
	f := newFixture(t)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.FailAfter})
	done, err := f.newLog(fault.Meta(f.Records, plan), f.Objects).Append(t.Context(), f.commit(1, 3))
	if err != nil || done.Offset != 0 || done.Count != 3 || len(plan.Fired()) != 1 {
		t.Errorf("got %+v, %v; want 3 messages at offset 0 after one injected fault", done, err)
	}
	if got := f.layout(); len(got) != 3 {
		t.Errorf("%d messages, want 3", len(got))
	}
}

// busyStore throttles the given numbers of transactions and appends. It counts the appends that it receives, and those
// whose condition fails.
type busyStore struct {
	meta.Store
	transacts, appends int
	received, rejected int
}

func throttled() error {
	return &queue.Error{Op: "test", Kind: queue.KindThrottled}
}

func (b *busyStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if b.transacts > 0 {
		b.transacts--
		return nil, throttled()
	}
	return b.Store.Transact(ctx, ops)
}

func (b *busyStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	b.received++
	if b.appends > 0 {
		b.appends--
		return meta.Result{}, throttled()
	}
	res, err := b.Store.Apply(ctx, op)
	if _, ok := meta.AsConditionFailed(err); ok {
		b.rejected++
	}
	return res, err
}

// A transaction that a full tail cancels is paid for, and would get the roll after it throttled every time.
func TestThrottledRollIsRetriedBeforeTransaction(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		busy := &busyStore{Store: f.Records, transacts: 1 << 30}
		log := f.newLog(busy, f.Objects)
		for n := range queue.MaxTailRefs {
			f.mustAppend(log, f.commit(byte(n), 1))
		}
		busy.transacts = 3
		ops := []meta.Op{f.commit(200, 1).Op()}
		for _, want := range []segment.Outcome{segment.Retry, segment.Appended} {
			if _, got, err := log.TransactWith(t.Context(), ops, f.Records.Transact); got != want {
				t.Fatalf("got the outcome %d, %v; want %d", got, err, want)
			}
		}
	})
}

// A writer finds the tail full, and the store throttles the roll. The writer retries the roll and not the append,
// because a rejected append costs as much as a successful one.
func TestThrottledRollIsRetriedBeforeAppend(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		busy := &busyStore{Store: f.Records, transacts: 1 << 30}
		log := f.newLog(busy, f.Objects)
		for n := range queue.MaxTailRefs {
			if _, err := log.Append(t.Context(), f.commit(byte(n), 1)); err != nil {
				t.Fatal(err)
			}
		}
		busy.received, busy.transacts = 0, 8
		done, err := log.Append(t.Context(), f.commit(200, 1))
		if err != nil || done.Offset != queue.MaxTailRefs {
			t.Errorf("got %+v, %v; want offset %d", done, err, queue.MaxTailRefs)
		}
		if busy.received != 2 || busy.rejected != 1 {
			t.Errorf("got %d appends, of which %d were rejected; want 2 and 1", busy.received, busy.rejected)
		}
		if got := f.layout(); len(got) != queue.MaxTailRefs+1 {
			t.Errorf("got %d refs, want %d", len(got), queue.MaxTailRefs+1)
		}
	})
}

// After a failed roll, the next one comes when the tail has grown by the same length again, not only when it is full.
func TestFailedRollIsRepeatedLater(t *testing.T) {
	f := newFixture(t)
	busy := &busyStore{Store: f.Records, transacts: 1}
	log := f.newLog(busy, f.Objects)
	for n := range 2 * queue.RollRefs {
		if _, err := log.Append(t.Context(), f.commit(byte(n), 1)); err != nil {
			t.Fatal(err)
		}
	}
	head, err := f.log.Head(t.Context(), segID)
	if err != nil || len(head.Tail) != 0 {
		t.Errorf("got a tail of %d refs, %v; want an empty one", len(head.Tail), err)
	}
}

// fillingStore fails its first write with an unknown outcome, and all later ones because it is full.
type fillingStore struct {
	meta.Store
	full bool
}

func (f *fillingStore) Apply(context.Context, meta.Op) (meta.Result, error) {
	if f.full {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindFull}
	}
	f.full = true
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
}

func TestFullDiskAfterAnUnknownOutcome(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		_, err := f.newLog(&fillingStore{Store: f.Records}, f.Objects).Append(t.Context(), f.commit(1, 1))
		if queue.KindOf(err) != queue.KindOutcomeUnknown {
			t.Errorf("got %v, want OutcomeUnknown", err)
		}
	})
}
