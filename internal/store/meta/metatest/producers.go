package metatest

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testMovedProducers moves as many producers as one transaction takes to records. After that a producer that the head does not
// know can only append by what its caller has seen, and only until another roll may have moved it again.
func testMovedProducers(t *testing.T, h Harness) {
	s := open(t, h)
	head := newHead(ref(1, 2), ref(2, 1))
	const leaving = meta.MaxTransactOps - 2
	ops := []meta.Op{meta.Put{Record: &record.RefPage{Segment: segID, Refs: head.Tail}, If: meta.Absent(), Version: 1}}
	for i := range leaving {
		p := record.ProducerRecord{Segment: segID, ID: fmt.Sprintf("producer %c%03d", 'ä', i), ProducerState: record.ProducerState{Sequence: uint64(i) + 1, Count: 2, At: 1000}}
		head.Producers = head.Producers.With(p.ID, p.ProducerState)
		ops = append(ops, meta.Put{Record: &p, Version: 1})
	}
	trim := record.Trim{Segment: segID, Count: 2, Evict: head.Producers, ProducersEvicted: true}
	head.Producers = head.Producers.With("stays", record.ProducerState{Sequence: 1, First: 2, Count: 1, At: 1000})
	trim.Seen = head
	s.must(putHead(head))
	if _, err := s.Transact(t.Context(), append(ops, trim)); err != nil {
		t.Fatal(err)
	}
	if got := s.head(segID); !got.ProducersEvicted || len(got.Producers) != 1 || got.TailFirst != 3 {
		t.Fatalf("head is %+v", got)
	}
	rec, _, err := meta.Fetch[*record.ProducerRecord](t.Context(), s.Store, record.ProducerKey(segID, "producer ä007"))
	if err != nil || rec.Sequence != 8 {
		t.Errorf("the record is %+v, %v", rec, err)
	}

	add := func(n uint64, id string, seen *queue.Offset) record.Append {
		a := appendOf(ref(10+n, 1))
		a.Producer, a.SeenFrom = &record.Sequence{ID: id, Number: n}, seen
		return a
	}
	end := queue.Offset(3)
	s.must(add(2, "stays", nil))
	s.refused(add(9, "producer ä007", nil), meta.ReasonProducerEvicted)
	s.must(add(9, "producer ä007", &end))
	s.refused(add(9, "producer ä007", &end), meta.ReasonDuplicate)
	s.must(add(10, "producer ä007", nil))
	s.must(record.Trim{Segment: segID, First: 3, Count: 1})
	s.refused(add(11, "new", &end), meta.ReasonUnseen)
	if got := s.head(segID); !got.ProducersEvicted || len(got.Producers) != 2 {
		t.Errorf("head is %+v", got)
	}
}
