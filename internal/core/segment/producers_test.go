package segment_test

import (
	"context"
	"fmt"
	"slices"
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
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// commitFrom returns a commit of one message by producer p, with a unique ref.
func (f *fixture) commitFrom(p int, sequence uint64) segment.Commit {
	f.commits++
	c := f.commit(byte(f.commits), 1)
	c.Refs[0].ID[1], c.Refs[0].ID[2], c.Refs[0].ID[3] = byte(f.commits>>8), byte(f.commits>>16), 1
	c.Producer = &record.Sequence{ID: fmt.Sprintf("producer-%d", p), Number: sequence}
	return c
}

func (f *fixture) mustAppend(log *segment.Log, c segment.Commit) segment.Committed {
	f.t.Helper()
	done, err := log.Append(f.t.Context(), c)
	if err != nil {
		f.t.Fatalf("%+v: %v", c.Producer, err)
	}
	return done
}

// No producer is rejected because of the others, the head stays small, and each producer's last sequence is remembered
// for the producer window.
func TestManyProducersKeepHeadSmall_Slow(t *testing.T) {
	const producers = 2000
	f := newFixture(t)
	last := make([]segment.Committed, producers)
	for n := range uint64(3) {
		for p := range producers {
			last[p] = f.mustAppend(f.log, f.commitFrom(p, n+1))
		}
	}
	head, err := f.log.Head(t.Context(), segID)
	if err != nil || len(head.Producers) > 64 || head.Next != 3*producers {
		t.Fatalf("the head knows %d producers and ends at %d, %v; want at most 64 and %d", len(head.Producers), head.Next, err, 3*producers)
	}
	f.Advance(queue.ProducerWindow - time.Second)
	for p := range producers {
		log := f.log
		if p%100 == 0 {
			log = f.newLog(f.Records, f.Objects) // a process that has not seen the head
		}
		again := f.mustAppend(log, f.commitFrom(p, 3))
		if !again.Repeated || again.Offset != last[p].Offset || again.Count != 1 || again.At != last[p].At {
			t.Fatalf("the same sequence of producer %d: got %+v, want %+v", p, again, last[p])
		}
		if _, err := log.Append(t.Context(), f.commitFrom(p, 2)); queue.CodeOf(err) != queue.CodeSequenceOutOfOrder {
			t.Fatalf("an old sequence of producer %d: got %v, want sequence_out_of_order", p, err)
		}
	}
	if got := f.layout(); len(got) != 3*producers {
		t.Errorf("%d messages, want %d", len(got), 3*producers)
	}
	// After the window a producer may start over, even if the store has not deleted its record yet.
	f.Advance(2*queue.ClockSlack + time.Second)
	if again := f.mustAppend(f.log, f.commitFrom(0, 1)); again.Repeated {
		t.Errorf("a forgotten producer: got %+v, want a new commit", again)
	}
}

// A producer's last sequence is recognized throughout the producer window while others append and roll, whether the
// producer is in the head or evicted.
func TestRetryIsRecognizedAtEveryAge(t *testing.T) {
	for name, producers := range map[string]int{"few": 2, "many": 100} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			first := make([]segment.Committed, producers)
			for p := range producers {
				first[p] = f.mustAppend(f.log, f.commitFrom(p, 1))
			}
			began, others := f.Now(), producers
			for _, age := range []time.Duration{
				time.Second, queue.CommitTimeout + time.Second, time.Minute, 5 * time.Minute,
				queue.ProducerWindow - time.Minute, queue.ProducerWindow - time.Second,
			} {
				f.SetTime(began.Add(age))
				for range 2 * queue.RollRefs {
					others++
					if others%2 == 0 {
						f.mustAppend(f.log, f.commitFrom(others, 1))
					} else {
						f.commits++
						f.mustAppend(f.log, f.commit(byte(f.commits), 1))
					}
				}
				for _, log := range []*segment.Log{f.log, f.newLog(f.Records, f.Objects)} {
					for p := range producers {
						if again := f.mustAppend(log, f.commitFrom(p, 1)); !again.Repeated || again.Offset != first[p].Offset {
							t.Fatalf("after %v producer %d got %+v, want %+v", age, p, again, first[p])
						}
					}
				}
			}
		})
	}
}

// A commit costs one head update if the head knows the producer, and one more read otherwise. Each eviction costs one
// record.
func TestProducerCost(t *testing.T) {
	f := newFixture(t)
	cost := func(log func(meta.Store) *segment.Log, producers, commits int) meter.Snapshot {
		m := meter.New()
		l := log(m.Meta(f.Records))
		for i := range commits {
			f.sequence++
			f.mustAppend(l, f.commitFrom(i%producers, f.sequence))
		}
		return m.Snapshot()
	}
	fresh := func(m meta.Store) *segment.Log { return f.newLog(m, f.Objects) }
	if s := cost(fresh, 32, 320); s.Ops("append") != 320 || s.Ops("trim") != 10 || s.Ops("get")+s.Ops("query")+s.Ops("put producer") != 0 {
		t.Errorf("32 producers cost\n%s", s)
	}
	cost(fresh, 320, 320)
	if s := cost(fresh, 16, 320); s.Ops("append") > 320+16 || s.Ops("get") > 16 {
		t.Errorf("16 producers after many cost\n%s", s)
	}
	if s := cost(fresh, 320, 640); s.Ops("append") > 640+1 || s.Ops("get") > 640 || s.Ops("put producer") > 640+32 {
		t.Errorf("320 producers cost\n%s", s)
	}
}

// Between a writer's read of a producer's record and its append, another process stores the same sequence, and the
// producer may be evicted again. The writer must notice.
func TestSequenceStoredBetweenLookupAndAppendIsFound(t *testing.T) {
	for name, rolls := range map[string]int{"still in the head": 0, "evicted again": 3} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustAppend(f.log, f.commitFrom(0, 1))
			for p := range 100 {
				f.mustAppend(f.log, f.commitFrom(1+p, 1))
			}
			var first segment.Committed
			store := &interruptedStore{Store: f.Records, op: "append", do: func() {
				first = f.mustAppend(f.log, f.commitFrom(0, 2))
				for p := range rolls * queue.RollRefs {
					f.mustAppend(f.log, f.commitFrom(1000+p, 1))
				}
			}}
			late := f.newLog(store, f.Objects)
			if _, err := late.Head(t.Context(), segID); err != nil { // so that it reads the producer's record before appending
				t.Fatal(err)
			}
			if again := f.mustAppend(late, f.commitFrom(0, 2)); !again.Repeated || again.Offset != first.Offset {
				t.Errorf("the same sequence: got %+v, want %+v", again, first)
			}
		})
	}
}

// interruptedStore calls do before the first op with the given name.
type interruptedStore struct {
	meta.Store
	op   string
	do   func()
	once sync.Once
}

// Apply implements meta.Store.
func (b *interruptedStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Name() == b.op {
		b.once.Do(b.do)
	}
	return b.Store.Apply(ctx, op)
}

// Every fault is injected at every store call of a commit that brings an evicted producer back and rolls the head.
// After a retry by another process, the commit is stored exactly once.
func TestEvictedProducerSurvivesFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.mustAppend(f.log, f.commitFrom(0, 1))
		for p := range 4*queue.RollRefs - 2 {
			f.mustAppend(f.log, f.commitFrom(1+p, 1))
		}
		log := f.newLog(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		done, err := log.Append(t.Context(), f.commitFrom(0, 2))
		var again segment.Committed
		f.Must(plan.Recover(func(plan *fault.Plan) (err error) {
			again, err = f.newLog(f.Faulty(plan)).Append(t.Context(), f.commitFrom(0, 2))
			return err
		}))
		if err == nil && (again.Offset != done.Offset || !again.Repeated) {
			t.Errorf("the retry got %+v, want a repeat of %+v", again, done)
		}
		if got := f.layout(); len(got) != 4*queue.RollRefs {
			t.Errorf("%d messages, want %d", len(got), 4*queue.RollRefs)
		}
	})
}

// A head with as many producers as earlier versions kept still works, forgets none of them, and shrinks.
func TestLargeHeadOfEarlierVersionShrinks(t *testing.T) {
	f := newFixture(t)
	at := f.Millis()
	old := &record.Head{Segment: segID, Epoch: 1, Range: queue.Ring(), Next: 512, LastAppend: at}
	for p := range queue.Offset(512) {
		old.Tail = append(old.Tail[:0:0], f.commit(1, 512).Refs...)
		old.Producers = old.Producers.With(fmt.Sprintf("producer-%d", p), record.ProducerState{Sequence: 5, First: p, Count: 1, At: at})
	}
	if _, err := f.Records.Apply(t.Context(), meta.Put{Record: old, Version: 1}); err != nil {
		t.Fatal(err)
	}
	for p := range 8 * queue.RollRefs {
		f.mustAppend(f.log, f.commitFrom(1000+p, 1))
	}
	for p := range 512 {
		if again := f.mustAppend(f.log, f.commitFrom(p, 5)); !again.Repeated || again.Offset != queue.Offset(p) {
			t.Fatalf("the last sequence of producer %d: got %+v, want a repeat at offset %[1]d", p, again)
		}
	}
	if head, err := f.log.Head(t.Context(), segID); err != nil || len(head.Producers) > 64 {
		t.Errorf("the head knows %d producers, %v; want at most 64", len(head.Producers), err)
	}
}

// Two processes send each sequence at the same time, to a segment whose head keeps one producer. Both get the same
// offset, and the commit is stored once.
func TestConcurrentSameSequenceIsStoredOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const producers, sequences = 24, 40
		f := newFixture(t)
		logs := make([]*segment.Log, 2)
		for i := range logs {
			logs[i] = segment.New(segment.Deps{Meta: f.Records, Blob: f.Objects, IDs: f.IDs, Clock: f.Now, Producers: 1})
		}
		var all sync.WaitGroup
		for p := range producers {
			all.Go(func() {
				for n := range uint64(sequences) {
					var offsets [2]queue.Offset
					var both sync.WaitGroup
					for i, log := range logs {
						both.Go(func() {
							c := f.commit(byte(n), 1)
							c.Refs[0].ID[1], c.Refs[0].ID[2] = byte(p), byte(i)
							c.Producer = &record.Sequence{ID: fmt.Sprint("p", p), Number: n + 1}
							done, err := log.Append(t.Context(), c)
							if err != nil {
								t.Error(err)
							}
							offsets[i] = done.Offset
						})
					}
					both.Wait()
					if offsets[0] != offsets[1] {
						t.Errorf("sequence %d of producer %d got different offsets %v", n+1, p, offsets)
					}
				}
			})
		}
		all.Wait()
		if head, err := f.log.Head(t.Context(), segID); err != nil || head.Next != producers*sequences || !head.ProducersEvicted {
			t.Errorf("%d messages, want %d, %v", head.Next, producers*sequences, err)
		}
	})
}

// Whether or not a roll also writes a work record, the next producer is looked up before its append instead of after a
// rejected one.
func TestRollRemembersThatItHasEvictedProducers(t *testing.T) {
	for first := range 4 * queue.WorkRolls {
		f := newFixture(t)
		f.PutRecord(&record.Head{Segment: segID, Epoch: 1, Range: queue.Ring(), TailFirst: queue.Offset(first), Next: queue.Offset(first)})
		m := meter.New()
		log := segment.New(segment.Deps{Meta: m.Meta(f.Records), Blob: f.Objects, IDs: f.IDs, Clock: f.Now, Producers: 1})
		for producer := range queue.RollRefs + 1 {
			f.mustAppend(log, f.commitFrom(producer, 1))
		}
		if s := m.Snapshot(); s.Ops("append") != queue.RollRefs+1 {
			t.Errorf("from offset %d, %d commits cost\n%s", first, queue.RollRefs+1, s)
		}
	}
}

// Where rejected appends cost write units, a process that has seen a head evict producers reads before it appends.
func TestChurningHeadsRejectNoAppend(t *testing.T) {
	f := newFixture(t)
	churn := func() {
		for range 3 * queue.RollRefs {
			f.mustAppend(f.log, f.commitFrom(1+f.commits, 1))
		}
		f.Advance(time.Second)
	}
	store := &busyStore{Store: f.Records}
	log := segment.New(segment.Deps{Meta: store, Blob: f.Objects, IDs: f.IDs, Clock: f.Now, TuneForDynamoDB: true})
	send := func(when string, sequence uint64, rejected int) {
		churn()
		store.rejected = 0
		f.mustAppend(log, f.commitFrom(0, sequence))
		if store.rejected != rejected {
			t.Errorf("%s: %d rejected appends, want %d", when, store.rejected, rejected)
		}
	}
	send("a new process", 1, 1)
	send("evicted since the head was cached", 2, 0)

	sibling := *f.segment
	sibling.ID = f.IDs.Segment()
	f.segment = &sibling
	f.Must(f.Records.Apply(t.Context(), meta.Put{Record: &record.Head{Segment: sibling.ID, Epoch: sibling.Epoch, Range: queue.Ring()}, Version: 1}))
	send("another segment of the topic", 3, 0)
}

func TestRollRemovesIdleProducers(t *testing.T) {
	group := record.GroupProducer(segID)
	for name, c := range map[string]struct {
		id                          string
		idle                        time.Duration
		barrier, inHead, remembered bool
	}{
		"at the end of its window":        {id: "p", idle: queue.ProducerWindow, inHead: true, remembered: true},
		"after its window":                {id: "p", idle: queue.ProducerWindow + time.Millisecond},
		"with a longer window":            {id: group, idle: queue.ProducerWindow + time.Millisecond, remembered: true},
		"after the longer window":         {id: group, idle: record.ProducerWindow(group) + time.Millisecond},
		"barrier behind the last message": {id: "p", idle: 2 * queue.ProducerWindow, barrier: true, inHead: true, remembered: true},
	} {
		simulate(t, name, func(t *testing.T, f *fixture) {
			f.mustAppend(f.log, f.commit(1, 1))
			commit := f.commit(2, 1)
			commit.Producer = &record.Sequence{ID: c.id, Number: 1}
			if c.barrier {
				commit.Refs = nil
			}
			f.mustAppend(f.log, commit)
			f.Advance(c.idle)
			f.roll()
			_, inHead := f.head().Producers.Get(c.id)
			if remembered := f.mustAppend(f.log, commit).Repeated; inHead != c.inHead || remembered != c.remembered {
				t.Errorf("in the head: %v, remembered: %v; want %+v", inHead, remembered, c)
			}
		})
	}
}

// evictAll moves the head's producers to records.
func (f *fixture) evictAll() {
	log := segment.New(segment.Deps{Meta: f.Records, Blob: f.Objects, IDs: f.IDs, Clock: f.Now, Producers: 1})
	f.Must(log.Roll(f.t.Context(), f.mustAppend(log, f.commitFrom(10+f.commits, 1)).Head))
}

func TestSequenceIsCheckedAloneAndInAGroup(t *testing.T) {
	for name, c := range map[string]struct {
		sequence          uint64
		idle              time.Duration
		evicted, repeated bool
	}{
		"same":          {sequence: 5, repeated: true},
		"next":          {sequence: 6},
		"same, evicted": {sequence: 5, evicted: true, repeated: true},
		"next, evicted": {sequence: 6, evicted: true},
		"same, expired": {sequence: 5, evicted: true, idle: 2 * queue.ProducerWindow},
	} {
		for _, grouped := range []bool{false, true} {
			simulate(t, fmt.Sprint(name, ", grouped ", grouped), func(t *testing.T, f *fixture) {
				f.mustAppend(f.log, f.commitFrom(1, 5))
				if c.evicted {
					f.evictAll()
				}
				f.Advance(c.idle)
				commit, want := f.commitFrom(1, c.sequence), f.head().Next
				if grouped {
					commit.Members = []record.Member{{Sequence: *commit.Producer, Count: 1}}
					commit.Producer = nil
				}
				// A record that cannot be read must not count as absent.
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "get*", Nth: 1, Fault: fault.FailBefore})
				done := f.mustAppend(f.newLog(f.Faulty(plan)), commit)
				if repeated := done.Repeated || slices.Equal(done.RepeatedMembers, []string{"producer-1"}); repeated != c.repeated {
					t.Errorf("got %+v, want a repeat: %v", done, c.repeated)
				}
				if !c.repeated {
					want++
				}
				f.wantNext(segID, want)
			})
		}
	}
}

func TestProducersOfReturnsTheLatestSequence(t *testing.T) {
	f := newFixture(t)
	log := f.newLog(f.Meta, f.Blob)
	check := func(when string, sequence uint64, calls int64) {
		t.Helper()
		before := f.Meter.Snapshot()
		got, err := log.ProducersOf(t.Context(), f.head(), "producer-1")
		if n := f.Meter.Snapshot().Sub(before).Calls(); err != nil || len(got) != 1 || got[0].Sequence != sequence || n != calls {
			t.Errorf("%s: got %+v, %v with %d calls; want sequence %d with %d", when, got, err, n, sequence, calls)
		}
	}
	f.mustAppend(f.log, f.commitFrom(100, 9)) // its name has the other's as a prefix
	f.mustAppend(f.log, f.commitFrom(1, 1))
	check("in the head", 1, 0)
	f.evictAll()
	check("evicted", 1, 1)
	f.mustAppend(f.log, f.commitFrom(1, 2))
	check("back in the head", 2, 1)
	f.evictAll()
	f.seal()
	check("sealed", 2, 1)
	check("sealed and cached", 2, 0)

	down := f.newLog(f.Faulty(fault.NewPlan(fault.Options{}, fault.Rule{Fault: fault.FailBefore})))
	_, err := down.ProducersOf(t.Context(), f.head(), "producer-1")
	teststore.WantCode(t, err, queue.CodeUnavailable)
}
