package metatest

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testTruncate holds that a truncation raises start and dropped bytes and never lowers them, inside the tail and of a sealed
// head, and changes nothing else.
func testTruncate(t *testing.T, h Harness) {
	s := open(t, h)
	head := newHead(ref(1, 2), ref(2, 3))
	head.Bytes = 100
	s.must(putHead(head))
	holds := func(what string, start queue.Offset, dropped uint64) {
		t.Helper()
		if got := s.head(segID); got.Start != start || got.Dropped != dropped || got.Next != 5 || len(got.Tail) != 2 || got.TailFirst != 0 {
			t.Errorf("%s: head is %+v", what, got)
		}
	}
	cut := record.Truncate{Segment: segID, Start: 3, Dropped: 60}
	for range 2 { // again is no error
		res := s.must(cut)
		s.sameItem("the answer", &res.Item, s.find(record.HeadKey(segID)))
		holds("inside the tail", 3, 60)
	}
	for _, late := range []record.Truncate{{Segment: segID, Start: 2, Dropped: 90}, {Segment: segID, Start: 3, Dropped: 50}, {Segment: segID}} {
		if res := s.must(late); res.Item.Record.(*record.Head).Start != 3 {
			t.Errorf("%+v answered %+v", late, res.Item.Record)
		}
		holds("what would lower one", 3, 60)
	}
	s.refused(record.Truncate{Segment: segID, Start: 4, Dropped: 50}, meta.ReasonTrim) // its caller has not counted them all
	s.must(record.Truncate{Segment: segID, Start: 3, Dropped: 70})                     // they were counted since
	holds("counted", 3, 70)
	s.refused(record.Truncate{Segment: segID, Start: 6, Dropped: 100}, meta.ReasonNext)
	s.must(record.Seal{Segment: segID, Epoch: 3})
	topic := &record.Topic{ID: topID}
	for range 2 {
		res, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, record.Truncate{Segment: segID, Start: 5, Dropped: 100}})
		if err != nil || res[1].Item.Record.(*record.Head).Start != 5 {
			t.Fatalf("in a transaction: %+v, %v", res, err)
		}
		holds("to the end", 5, 100)
	}
	_, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 2}, record.Truncate{Segment: segID, Start: 6, Dropped: 100}})
	if !meta.IsConditionFailed(err, meta.ReasonNext) || s.find(topic.Key()).Version != 1 {
		t.Errorf("past the end in a transaction: %v", err)
	}
}
