package segment_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// from is a commit of one message by producer p, with bytes of its own.
func (w *world) from(p int, sequence uint64) segment.Commit {
	w.commits++
	c := w.commit(byte(w.commits), 1)
	c.Refs[0].ID[1], c.Refs[0].ID[2], c.Refs[0].ID[3] = byte(w.commits>>8), byte(w.commits>>16), 1
	c.Producer = &record.Sequence{ID: fmt.Sprintf("producer-%d", p), Number: sequence}
	return c
}

func (w *world) must(log *segment.Log, c segment.Commit) segment.Committed {
	w.t.Helper()
	done, err := log.Append(w.t.Context(), c)
	if err != nil {
		w.t.Fatalf("%+v: %v", c.Producer, err)
	}
	return done
}

// TestManyProducers: none is refused because of the others, the head stays small, and what each sent last is known as long as
// promised.
func TestManyProducers(t *testing.T) {
	const producers = 2000
	w := newWorld(t)
	last := make([]segment.Committed, producers)
	for n := range uint64(3) {
		for p := range producers {
			last[p] = w.must(w.clean, w.from(p, n+1))
		}
	}
	head, err := w.clean.Head(t.Context(), segID)
	if err != nil || len(head.Producers) > 64 || head.Next != 3*producers {
		t.Fatalf("the head knows %d producers and ends at %d, %v", len(head.Producers), head.Next, err)
	}
	w.now = w.now.Add(queue.ProducerWindow - time.Second)
	for p := range producers {
		log := w.clean
		if p%100 == 0 {
			log = w.log(w.meta, w.blob) // one that has not seen the head
		}
		if again := w.must(log, w.from(p, 3)); !again.Repeated || again.Offset != last[p].Offset || again.Count != 1 || again.At != last[p].At {
			t.Fatalf("the same sequence of producer %d gives %+v, want %+v", p, again, last[p])
		}
		if _, err := log.Append(t.Context(), w.from(p, 2)); queue.CodeOf(err) != queue.CodeSequenceOutOfOrder {
			t.Fatalf("an old sequence of producer %d: %v", p, err)
		}
	}
	if got := w.layout(); len(got) != 3*producers {
		t.Errorf("%d messages, want %d", len(got), 3*producers)
	}
	// An id may begin anew after that time, even if the store has not deleted its record yet.
	w.now = w.now.Add(2*queue.ClockSlack + time.Second)
	if again := w.must(w.clean, w.from(0, 1)); again.Repeated {
		t.Errorf("a forgotten producer is answered %+v", again)
	}
}

// TestRetryAtEveryAge: the last sequence of a producer is known at every age up to the promised one, while others go on and roll
// the head, be the producer in the head or moved to a record.
func TestRetryAtEveryAge(t *testing.T) {
	for name, producers := range map[string]int{"few": 2, "many": 100} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			first := make([]segment.Committed, producers)
			for p := range producers {
				first[p] = w.must(w.clean, w.from(p, 1))
			}
			began, others := w.now, producers
			for _, age := range []time.Duration{
				time.Second, queue.CommitTimeout + time.Second, time.Minute, 5 * time.Minute, queue.ProducerWindow - time.Minute, queue.ProducerWindow - time.Second,
			} {
				w.now = began.Add(age)
				for range 2 * queue.RollRefs {
					if others++; others%2 == 0 {
						w.must(w.clean, w.from(others, 1))
					} else {
						w.commits++
						w.must(w.clean, w.commit(byte(w.commits), 1))
					}
				}
				for _, log := range []*segment.Log{w.clean, w.log(w.meta, w.blob)} {
					for p := range producers {
						if again := w.must(log, w.from(p, 1)); !again.Repeated || again.Offset != first[p].Offset {
							t.Fatalf("after %v producer %d is answered %+v, want %+v", age, p, again, first[p])
						}
					}
				}
			}
		})
	}
}

// TestProducerCost holds the price of a commit: one head update by a producer that the head knows; a read more by others; and a
// record for each that leaves the head.
func TestProducerCost(t *testing.T) {
	w := newWorld(t)
	cost := func(log func(meta.Store) *segment.Log, producers, commits int) meter.Snapshot {
		m := meter.New()
		l := log(m.Meta(w.meta))
		for i := range commits {
			w.sequence++
			w.must(l, w.from(i%producers, w.sequence))
		}
		return m.Snapshot()
	}
	fresh := func(m meta.Store) *segment.Log { return w.log(m, w.blob) }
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

// TestProducerMovesMeanwhile: while a call sits between its look at a producer's record and its append, another process stores
// the same sequence, and the producer leaves the head again. The call must find that out.
func TestProducerMovesMeanwhile(t *testing.T) {
	for name, rolls := range map[string]int{"still in the head": 0, "moved again": 3} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.must(w.clean, w.from(0, 1))
			for p := range 100 {
				w.must(w.clean, w.from(1+p, 1))
			}
			var first segment.Committed
			gate := &before{Store: w.meta, op: "append", do: func() {
				first = w.must(w.clean, w.from(0, 2))
				for p := range rolls * queue.RollRefs {
					w.must(w.clean, w.from(1000+p, 1))
				}
			}}
			late := w.log(gate, w.blob)
			if _, err := late.Head(t.Context(), segID); err != nil { // so that it looks ahead
				t.Fatal(err)
			}
			if again := w.must(late, w.from(0, 2)); !again.Repeated || again.Offset != first.Offset {
				t.Errorf("the same sequence gives %+v, want %+v", again, first)
			}
		})
	}
}

// before does something else before the first op of a name.
type before struct {
	meta.Store
	op   string
	do   func()
	once sync.Once
}

// Apply implements meta.Store.
func (b *before) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Name() == b.op {
		b.once.Do(b.do)
	}
	return b.Store.Apply(ctx, op)
}

// TestProducerFaults breaks every store call of a commit that brings a producer back to a head and rolls it. Made again by
// another process, the commit is there exactly once.
func TestProducerFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		w := newWorld(t)
		w.must(w.clean, w.from(0, 1))
		for p := range 4*queue.RollRefs - 2 {
			w.must(w.clean, w.from(1+p, 1))
		}
		log := w.log(fault.Meta(w.meta, plan), fault.Blob(w.blob, plan))
		done, err := log.Append(t.Context(), w.from(0, 2))
		again := w.must(w.clean, w.from(0, 2))
		if err == nil && (again.Offset != done.Offset || !again.Repeated) {
			t.Errorf("acknowledged at %+v, and then %+v", done, again)
		}
		if got := w.layout(); len(got) != 4*queue.RollRefs {
			t.Errorf("%d messages, want %d", len(got), 4*queue.RollRefs)
		}
	})
}

// TestHeadOfEarlierVersion: a head with as many producers as earlier versions kept goes on, forgets none, and shrinks.
func TestHeadOfEarlierVersion(t *testing.T) {
	w := newWorld(t)
	at := queue.MillisOf(w.now)
	old := &record.Head{Segment: segID, Epoch: 1, Range: queue.Ring(), Next: 512, LastAppend: at}
	for p := range queue.Offset(512) {
		old.Tail = append(old.Tail[:0:0], w.commit(1, 512).Refs...)
		old.Producers = old.Producers.With(fmt.Sprintf("producer-%d", p), record.ProducerState{Sequence: 5, First: p, Count: 1, At: at})
	}
	if _, err := w.meta.Apply(t.Context(), meta.Put{Record: old, Version: 1}); err != nil {
		t.Fatal(err)
	}
	for p := range 8 * queue.RollRefs {
		w.must(w.clean, w.from(1000+p, 1))
	}
	for p := range 512 {
		if again := w.must(w.clean, w.from(p, 5)); !again.Repeated || again.Offset != queue.Offset(p) {
			t.Fatalf("the last sequence of producer %d gives %+v", p, again)
		}
	}
	if head, err := w.clean.Head(t.Context(), segID); err != nil || len(head.Producers) > 64 {
		t.Errorf("the head knows %d producers, %v", len(head.Producers), err)
	}
}

// TestSameSequenceAtOnce: two processes send each sequence at the same time, on a segment whose head keeps one producer. Both
// are told the same place, and it is stored once.
func TestSameSequenceAtOnce(t *testing.T) {
	const producers, sequences = 24, 40
	w := newWorld(t)
	logs := make([]*segment.Log, 2)
	for i := range logs {
		logs[i] = segment.New(segment.Deps{Meta: w.meta, Blob: w.blob, IDs: queue.NewIDs(nil), Clock: w.clock, Producers: 1})
	}
	var all sync.WaitGroup
	for p := range producers {
		all.Go(func() {
			for n := range uint64(sequences) {
				var places [2]queue.Offset
				var both sync.WaitGroup
				for i, log := range logs {
					both.Go(func() {
						c := w.commit(byte(n), 1)
						c.Refs[0].ID[1], c.Refs[0].ID[2] = byte(p), byte(i)
						c.Producer = &record.Sequence{ID: fmt.Sprint("p", p), Number: n + 1}
						done, err := log.Append(t.Context(), c)
						if err != nil {
							t.Error(err)
						}
						places[i] = done.Offset
					})
				}
				if both.Wait(); places[0] != places[1] {
					t.Errorf("sequence %d of producer %d is at %v", n+1, p, places)
				}
			}
		})
	}
	all.Wait()
	if head, err := w.clean.Head(t.Context(), segID); err != nil || head.Next != producers*sequences || !head.ProducersEvicted {
		t.Errorf("%d messages, want %d, %v", head.Next, producers*sequences, err)
	}
}
