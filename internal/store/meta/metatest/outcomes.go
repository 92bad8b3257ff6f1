package metatest

import (
	"bytes"
	"errors"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fault is a way in which a driver's writes can really fail, such as a lost response or a failed fsync.
type Fault struct {
	Name string
	// New returns an empty store that is closed when the test ends, and the injector for that store.
	New func(t *testing.T) (meta.Store, Injector)
}

// Injector calls write, which makes one store call, with a fault active. Afterwards the store must work normally. If
// the fault holds requests back, deliver sends them to the store; otherwise deliver may be nil.
type Injector func(write func()) (deliver func())

// writeCase is one write to a store that setUpOutcomes has filled.
type writeCase struct {
	name string
	ops  []meta.Op
	// unblock is set if the write's condition fails at first. It makes the condition hold, after the write has returned
	// and before a delayed copy of it arrives.
	unblock meta.Op
}

func setUpOutcomes(s store) {
	s.must(meta.Put{Record: name(1), Version: 1})
	s.must(putHead(newHead(ref(1, 10))))
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
}

func writeCases() []writeCase {
	create := meta.Put{Record: name(2), If: meta.Absent(), Version: 7}
	createExisting := meta.Put{Record: name(1), If: meta.Absent(), Version: 7}
	remove := meta.Delete{Key: name(1).Key(), If: meta.At(1), Kind: meta.KindName}
	idempotent := appendOf(ref(2, 3))
	idempotent.Producer = &record.Sequence{ID: "p", Number: 1}
	ack, release := ackOf(1), ackOf(1)
	ack.Done = []record.OffsetRange{span(0, 10)}
	release.Release = []record.Retry{{OffsetRange: span(2, 5), Attempts: 1}}
	return []writeCase{
		{name: "create", ops: []meta.Op{create}},
		{name: "create once", ops: []meta.Op{meta.Put{Record: &record.Garbage{ID: "g"}, If: meta.Absent(), Version: 7}}},
		{name: "compare-and-swap", ops: []meta.Op{meta.Put{Record: name(1), If: meta.At(1), Version: 7}}},
		{name: "delete", ops: []meta.Op{remove}},
		{name: "append", ops: []meta.Op{appendOf(ref(2, 3))}},
		{name: "append with a producer", ops: []meta.Op{idempotent}},
		{name: "trim", ops: []meta.Op{record.Trim{Segment: segID, Count: 1}}},
		{name: "claim", ops: []meta.Op{claimNew(2, 10, 20)}},
		{name: "ack", ops: []meta.Op{ack}},
		{name: "release", ops: []meta.Op{release}},
		{name: "transaction", ops: []meta.Op{create, remove, appendOf(ref(2, 3)), ack}},
		{name: "blocked create", ops: []meta.Op{createExisting}, unblock: remove},
		{name: "blocked transaction", ops: []meta.Op{create, createExisting}, unblock: remove},
	}
}

// testWriteOutcomes checks that a write's error matches its effect, without faults and under each fault of the harness.
// Success means that the write took effect exactly once, and an unknown outcome at most once. Any other error, above
// all a failed condition, means that no copy of the write ever takes effect.
func testWriteOutcomes(t *testing.T, h Harness) {
	noFault := Fault{"no fault", func(t *testing.T) (meta.Store, Injector) {
		return h.New(t), func(write func()) func() { write(); return nil }
	}}
	for i, f := range append([]Fault{noFault}, h.Faults...) {
		t.Run(f.Name, func(t *testing.T) {
			disturbed := 0
			for _, tc := range writeCases() {
				t.Run(tc.name, func(t *testing.T) {
					err := checkOutcome(t, f, tc)
					if _, failed := meta.AsConditionFailed(err); failed != (tc.unblock != nil) || !failed && err != nil {
						disturbed++
					}
				})
			}
			if injected := i > 0; injected != (disturbed > 0) {
				t.Errorf("%d writes had an unusual outcome, want some with a fault and none without", disturbed)
			}
		})
	}
}

// checkOutcome makes one write under a fault, compares its error with its effect, and returns the error.
func checkOutcome(t *testing.T, f Fault, tc writeCase) (err error) {
	inner, inject := f.New(t)
	s := store{inner, t}
	setUpOutcomes(s)
	unchanged, applied := s.states(tc.ops)
	deliver := inject(func() {
		if len(tc.ops) == 1 {
			_, err = s.Apply(t.Context(), tc.ops[0])
		} else {
			_, err = s.Transact(t.Context(), tc.ops)
		}
	})
	if tc.unblock != nil {
		if err == nil {
			t.Fatal("the write succeeded although its condition did not hold")
		}
		s.must(tc.unblock)
		unchanged, applied = s.states(tc.ops)
	}
	if deliver != nil {
		deliver()
	}
	got, _ := s.states(tc.ops)
	isUnchanged, isApplied := bytes.Equal(got, unchanged), bytes.Equal(got, applied)
	_, wrapsFailed := errors.AsType[*meta.ConditionFailed](err)
	switch unknown := queue.Is(err, queue.KindOutcomeUnknown); {
	case unknown && wrapsFailed:
		t.Errorf("the unknown outcome unwraps to a failed condition: %v", err)
	case !isUnchanged && !isApplied:
		t.Errorf("got error %v, and the write took effect in part or more than once", err)
	case err == nil && !isApplied:
		t.Error("got success, but the write had no effect")
	case err != nil && !unknown && !isUnchanged:
		t.Errorf("got error %v, but the write took effect", err)
	case wrapsFailed && tc.unblock == nil:
		t.Errorf("got error %v, but the condition held", err)
	}
	return err
}

// states returns the encoded records of ops as they are now, and as the ops would leave them. An op whose condition
// fails adds nothing to the second result.
func (s store) states(ops []meta.Op) (now, applied []byte) {
	add := func(state []byte, item *meta.Item) []byte {
		if item == nil {
			return append(state, "absent"...)
		}
		return append(state, encoded(s.t, item)...)
	}
	for _, op := range ops {
		cur := s.find(op.Target())
		now = add(now, cur)
		if next, _, err := op.Change(cur); err == nil {
			applied = add(applied, next)
		}
	}
	return now, applied
}
