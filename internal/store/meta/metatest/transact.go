package metatest

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func name(i int) *record.Name { return &record.Name{Name: fmt.Sprintf("name%03d", i), Topic: topID} }

func testTransact(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead(ref(1, 2))))
	s.must(meta.Put{Record: name(1), Version: 1})
	first := claimNew(1, 0, 2)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	a := appendOf(ref(2, 3))
	a.Payload = &record.Payload{ID: "0001", Data: []byte("x")}
	results, err := s.Transact(t.Context(), []meta.Op{
		a, first,
		meta.Put{Record: name(2), If: meta.Absent(), Version: 2},
		meta.Delete{Key: record.NameKey("name001"), If: meta.At(1), Kind: meta.KindName},
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(results) != 4 || results[0].Offset != 2 || results[3].Item.Record != nil {
		t.Errorf("unexpected results: %+v", results)
	}
	for i, key := range []meta.Key{record.HeadKey(segID), record.CursorKey(subID, segID), record.NameKey("name002")} {
		s.sameItem("result", &results[i].Item, s.find(key))
	}
	if s.find(record.NameKey("name001")) != nil || s.find(a.Payload.Key()) == nil {
		t.Error("not every op took effect")
	}
	var most []meta.Op
	for i := range meta.MaxTransactOps {
		most = append(most, meta.Put{Record: name(100 + i), If: meta.Absent(), Version: 1})
	}
	if _, err := s.Transact(t.Context(), most); err != nil {
		t.Errorf("the largest transaction: got %v, want success", err)
	}
}

// testTransactConditionFailed makes each op of a transaction fail in turn. Nothing may take effect, and the error must
// name the first failed op.
func testTransactConditionFailed(t *testing.T, h Harness) {
	for at := range 4 {
		t.Run(fmt.Sprintf("op %d", at), func(t *testing.T) {
			s := open(t, h)
			s.must(putHead(newHead(ref(1, 2))))
			s.must(meta.Put{Record: name(1), Version: 1})
			first := claimNew(1, 0, 2)
			first.Create = &record.Cursor{Subscription: subID, Segment: segID}
			good := appendOf(ref(2, 3))
			good.Payload = &record.Payload{ID: "0001", Data: []byte("x")}
			ops := []meta.Op{
				good, first,
				meta.Put{Record: name(2), If: meta.Absent(), Version: 2},
				meta.Delete{Key: record.NameKey("name001"), If: meta.At(1), Kind: meta.KindName},
			}
			stale := good
			stale.Epoch = 99
			broken := []meta.Op{stale, claimNew(1, 0, 2), meta.Put{Record: name(2), If: meta.At(5), Version: 2}, meta.Delete{Key: record.NameKey("name001"), If: meta.At(9)}}
			reasons := []meta.Reason{meta.ReasonEpoch, meta.ReasonAbsent, meta.ReasonAbsent, meta.ReasonVersion}
			for i := at; i < len(ops); i += 2 {
				ops[i] = broken[i] // a later op fails too, but must not be named
			}
			before := s.find(ops[at].Target())
			_, err := s.Transact(t.Context(), ops)
			r, ok := meta.AsConditionFailed(err)
			if !ok || r.Index != at || r.Reason != reasons[at] || r.Key != ops[at].Target() {
				t.Fatalf("got %v (%+v)", err, r)
			}
			s.sameItem("ConditionFailed.Current", r.Current, before)
			if s.head(segID).Next != 2 || s.find(record.CursorKey(subID, segID)) != nil || s.find(record.NameKey("name002")) != nil ||
				s.find(record.NameKey("name001")) == nil || s.find(good.Payload.Key()) != nil {
				t.Error("a failed transaction has changed something")
			}
		})
	}
}

func testTransactInput(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	a := appendOf(ref(1, 1))
	a.Payload = &record.Payload{ID: "0001", Data: []byte("x")}
	many := []meta.Op{}
	for i := range meta.MaxTransactOps + 1 {
		many = append(many, meta.Put{Record: name(i), Version: 1})
	}
	withPayload := append([]meta.Op{a}, many[:meta.MaxTransactOps-1]...)
	for name, ops := range map[string][]meta.Op{
		"no ops":                    nil,
		"too many":                  many,
		"too many with the payload": withPayload,
		"one record twice":          {many[0], many[0]},
		"put and delete of one":     {many[0], meta.Delete{Key: many[0].Target()}},
		"the payload twice":         {a, meta.Put{Record: a.Payload, Version: 1}},
	} {
		if _, err := s.Transact(t.Context(), ops); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: got %v, want KindInvalid", name, err)
		}
	}
	if s.head(segID).Next != 0 || s.find(many[0].Target()) != nil {
		t.Error("an invalid transaction has changed something")
	}
}
