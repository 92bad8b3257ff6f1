package metatest

import (
	"maps"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testAwake holds that each trigger's mark changes by itself, and that an append answers with all of them.
func testAwake(t *testing.T, h Harness) {
	s := open(t, h)
	type marks = map[string]queue.Millis
	mark := func(id string, until queue.Millis) meta.Op {
		return record.MarkAwake{Segment: segID, Trigger: id, Until: until}
	}
	s.refused(mark("a", 5), meta.ReasonAbsent)
	s.refused(mark("a", 0), meta.ReasonAbsent)
	first := newHead()
	first.AwakeUntil = marks{"a": 9}
	s.must(putHead(first))
	for i, step := range []struct {
		op   meta.Op
		want marks
	}{
		{mark("b", 7), marks{"a": 9, "b": 7}},
		{mark("a", 5), marks{"a": 5, "b": 7}},
		{appendOf(ref(1, 1)), marks{"a": 5, "b": 7}},
		{mark("a", 0), marks{"b": 7}},
		{mark("a", 0), marks{"b": 7}},
		{record.Seal{Segment: segID, Epoch: first.Epoch}, marks{"b": 7}},
		{mark("b", 0), nil},
	} {
		got, _ := s.must(step.op).Item.Record.(*record.Head)
		if stored := s.head(segID); !maps.Equal(got.AwakeUntil, step.want) || !maps.Equal(stored.AwakeUntil, step.want) {
			t.Errorf("step %d answers %v and stores %v, want %v", i, got.AwakeUntil, stored.AwakeUntil, step.want)
		}
	}
	if _, err := s.Transact(t.Context(), []meta.Op{mark("c", 3)}); err != nil || s.head(segID).AwakeUntil["c"] != 3 {
		t.Errorf("a mark in a transaction: %v, %v", err, s.head(segID).AwakeUntil)
	}
}
