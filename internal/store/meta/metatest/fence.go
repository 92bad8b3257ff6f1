package metatest

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fenceOf is an append without refs.
func fenceOf(id string, number uint64) record.Append {
	return record.Append{Segment: segID, Epoch: 3, At: 2500, Producer: &record.Sequence{ID: id, Number: number}}
}

// testFence holds that a fence keeps a producer's appends out and adds nothing, that it lets the next sequence in, and
// that it binds its transaction.
func testFence(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead(ref(1, 2))))
	full := newHead(refs(1, queue.MaxTailRefs)...)
	full.Segment = "full000000000000"
	s.must(putHead(full))
	before := s.head(segID)
	if res := s.must(fenceOf("p", 4)); res.Offset != before.Next {
		t.Errorf("the fence is said to be at %d, not %d", res.Offset, before.Next)
	}
	got := s.head(segID)
	if p, known := got.Producers.Get("p"); !known || p != (record.ProducerState{Sequence: 4, First: 2, At: 2500}) {
		t.Errorf("the head remembers %+v, %v", p, known)
	}
	if len(got.Tail) != 1 || got.Next != before.Next || got.Bytes != before.Bytes {
		t.Errorf("head is %+v", got)
	}
	if err := got.Check(); err != nil {
		t.Error(err)
	}
	add := func(n byte, number uint64) record.Append {
		a := appendOf(ref(uint64(n), 1))
		a.Producer = &record.Sequence{ID: "p", Number: number}
		return a
	}
	s.refused(add(2, 4), meta.ReasonSequence)
	s.refused(fenceOf("p", 4), meta.ReasonSequence)
	s.must(add(3, 5))

	put := meta.Put{Record: &record.Name{Name: "n"}, If: meta.Absent(), Version: 8}
	if _, err := s.Transact(t.Context(), []meta.Op{put, fenceOf("p", 5)}); !meta.IsConditionFailed(err, meta.ReasonSequence) {
		t.Errorf("a fence that comes too late ended with %v", err)
	} else if r, _ := meta.AsConditionFailed(err); r.Index != 1 {
		t.Errorf("op %d is said to be refused", r.Index)
	}
	if s.find(put.Record.Key()) != nil {
		t.Error("what went with a refused fence is there")
	}
	elsewhere := fenceOf("p", 6)
	elsewhere.Segment = full.Segment
	if _, err := s.Transact(t.Context(), []meta.Op{put, fenceOf("p", 6), elsewhere}); err != nil {
		t.Errorf("fences in two heads, one with a full tail: %v", err)
	}
	s.refused(add(4, 6), meta.ReasonSequence)

	nobody := fenceOf("p", 7)
	nobody.Producer = nil
	if _, err := s.Apply(t.Context(), nobody); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("a fence of no producer ended with %v", err)
	}
}
