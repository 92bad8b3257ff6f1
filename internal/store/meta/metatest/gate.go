package metatest

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testGate holds that a gate keeps out lower ones, and that nothing lowers it.
func testGate(t *testing.T, h Harness) {
	s := open(t, h)
	raise := func(gate uint64) meta.Op { return record.RaiseFenceEpoch{Segment: segID, FenceEpoch: gate} }
	add := func(n, gate uint64) meta.Op {
		a := appendOf(ref(n, 1))
		a.FenceEpoch = gate
		return a
	}
	s.refused(raise(1), meta.ReasonAbsent)
	s.must(putHead(newHead()))
	s.must(raise(2))
	s.must(raise(2))
	s.must(raise(1))
	s.refused(add(1, 0), meta.ReasonFenceEpoch)
	s.refused(add(1, 1), meta.ReasonFenceEpoch)
	s.must(add(1, 2))
	s.must(add(2, 3))
	s.refused(add(3, 2), meta.ReasonFenceEpoch)
	for _, gate := range []uint64{5, 4} {
		if _, err := s.Transact(t.Context(), []meta.Op{raise(gate)}); err != nil {
			t.Errorf("raise to %d in a transaction: %v", gate, err)
		}
	}
	if _, err := s.Transact(t.Context(), []meta.Op{add(3, 4)}); !meta.IsConditionFailed(err, meta.ReasonFenceEpoch) || !queue.Is(err, queue.KindFenced) {
		t.Errorf("an append below the gate ended with %v", err)
	}
	if got := s.head(segID); got.FenceEpoch != 5 || got.Next != 2 || got.Epoch != 3 {
		t.Errorf("head is %+v", got)
	}
	if _, err := s.Apply(t.Context(), raise(0)); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("raise to 0 ended with %v", err)
	}
	child := newHead()
	child.Segment, child.FenceEpoch = "child00000000000", 7
	if s.must(putHead(child)); s.head(child.Segment).FenceEpoch != 7 {
		t.Error("a head that was put has lost its gate")
	}
}

// testNext holds that conditions on the next offset are exact, and bind their transaction.
func testNext(t *testing.T, h Harness) {
	s := open(t, h)
	other := newHead(ref(9, 4))
	other.Segment = "other00000000000"
	check := func(next queue.Offset) meta.Op { return record.CheckNext{Segment: other.Segment, Next: next} }
	add := func(n uint64, next queue.Offset) meta.Op {
		a := appendOf(ref(n, 2))
		a.Next = &next
		return a
	}
	refusedWith := func(op meta.Op, reason meta.Reason) {
		t.Helper()
		s.refused(op, reason)
		next := s.head(segID).Next
		_, err := s.Transact(t.Context(), []meta.Op{add(5, next), op})
		if r, ok := meta.AsConditionFailed(err); !ok || r.Reason != reason || r.Index != 1 || s.head(segID).Next != next {
			t.Errorf("a transaction with %+v ended with %v", op, err)
		}
	}
	s.must(putHead(newHead()))
	s.must(add(1, 0))
	for _, next := range []queue.Offset{0, 1, 3} {
		s.refused(add(2, next), meta.ReasonNext)
	}
	refusedWith(check(0), meta.ReasonAbsent)
	s.must(putHead(other))
	refusedWith(check(3), meta.ReasonNext)
	refusedWith(check(5), meta.ReasonNext)
	s.must(check(4))
	if res, err := s.Transact(t.Context(), []meta.Op{add(2, 2), check(4)}); err != nil || res[0].Offset != 2 {
		t.Errorf("conditions that hold ended with %+v, %v", res, err)
	}
	s.must(record.Seal{Segment: other.Segment, Epoch: other.Epoch})
	refusedWith(check(4), meta.ReasonSealed)
}
