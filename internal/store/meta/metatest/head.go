package metatest

import (
	"bytes"
	"fmt"
	"maps"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func testAppend(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	a := appendOf(ref(1, 3), ref(2, 4))
	a.Producer = &record.Sequence{ID: "p", Number: 5}
	a.Buckets[2], a.Buckets[15] = 4, 3
	s.must(a)
	b := appendOf(ref(3, 10))
	b.At = 1500 // from a slow clock; LastAppend must not decrease
	seen := queue.Offset(7)
	b.SeenFrom, b.Deadline = &seen, 2000
	res := s.must(b)
	if res.Offset != 7 {
		t.Errorf("offset %d, want 7", res.Offset)
	}
	head := s.head(segID)
	s.sameItem("result", &res.Item, s.find(record.HeadKey(segID)))
	if head.Next != 17 || head.TailFirst != 0 || len(head.Tail) != 3 || head.Bytes != 150 || head.LastAppend != 2000 {
		t.Errorf("unexpected head: %+v", head)
	}
	want := record.Producer{ID: "p", ProducerState: record.ProducerState{Sequence: 5, First: 0, Count: 7, At: 2000}}
	if len(head.Producers) != 1 || head.Producers[0] != want {
		t.Errorf("unexpected producer: %+v", head.Producers)
	}
	if head.Load.Commits != 2 || head.Load.Buckets[2] != 4 || head.Load.Buckets[15] != 3 {
		t.Errorf("unexpected load: %+v", head.Load)
	}
	if off, r, ok := head.Find(ref(2, 4).ID, 0); !ok || off != 3 || r.Count != 4 {
		t.Errorf("Find = %d, %v, %v, want the ref at offset 3", off, r, ok)
	}
	// Another run of the same batch is a different ref.
	run := ref(1, 3)
	run.First = 3
	if res := s.must(appendOf(run)); res.Offset != 17 {
		t.Errorf("offset %d, want 17", res.Offset)
	}
	if v := s.find(record.HeadKey(segID)).Version; v != 1 {
		t.Errorf("an append changed the version to %d", v)
	}
	// Append the maximum number of refs. Both the first and the last must then count as duplicates.
	many := refs(100, queue.MaxAppendRefs)
	if res := s.must(appendOf(many...)); res.Offset != 20 {
		t.Errorf("offset %d, want 20", res.Offset)
	}
	s.mustFail(appendOf(many[0]), meta.ReasonDuplicate)
	s.mustFail(appendOf(ref(4, 1), many[len(many)-1]), meta.ReasonDuplicate)
}

// testAppendRolled checks that refs which go straight into a page leave the tail empty, and that they are accepted only
// by a head that is unchanged since the caller read it.
func testAppendRolled(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	rolled := func(at queue.Offset, refs ...record.Ref) []meta.Op {
		a := appendOf(refs...)
		a.Rolled, a.Buckets[1] = &at, uint32(record.CountOf(refs))
		page := &record.RefPage{Segment: segID, First: at, Refs: refs, Rolled: a.At}
		return []meta.Op{meta.Put{Record: page, If: meta.Absent(), Version: 1}, a}
	}
	for i, first := range []queue.Offset{0, 5} {
		n := uint64(10 * i)
		res, err := s.Transact(t.Context(), rolled(first, ref(n+1, 2), ref(n+2, 3)))
		if err != nil || res[1].Offset != first {
			t.Fatalf("append at %d: %+v, %v", first, res, err)
		}
	}
	head := s.head(segID)
	if head.Next != 10 || head.TailFirst != 10 || len(head.Tail) != 0 || head.Bytes != 200 || head.Load.Buckets[1] != 10 || head.LastAppend != 2000 {
		t.Errorf("unexpected head: %+v", head)
	}
	failsAt := func(what string, at queue.Offset) {
		t.Helper()
		if _, err := s.Transact(t.Context(), rolled(at, ref(30, 1))); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%s: %v, want ReasonTrim", what, err)
		}
		if s.find(record.PageKey(segID, at)) != nil && at >= 10 {
			t.Errorf("%s: the page is there", what)
		}
	}
	failsAt("another offset", 11)
	s.must(appendOf(ref(20, 1)))
	failsAt("an append since", 10)
	failsAt("a tail that is not empty", 11)
}

func testAppendPayload(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	payload := &record.Payload{ID: "0001", Data: bytes.Repeat([]byte("x"), 8<<10)}
	a := appendOf(ref(1, 1))
	a.Payload = payload
	s.must(a)
	got := s.find(payload.Key())
	if got == nil || !bytes.Equal(got.Record.(*record.Payload).Data, payload.Data) {
		t.Fatalf("payload is %v", got)
	}
	a.Refs = refs(2, 1) // storing the same payload again is not an error
	s.must(a)
	s.sameItem("payload after the second append", s.find(payload.Key()), got)
	sealed := record.Seal{Segment: segID, Epoch: 3}
	s.must(sealed)
	a.Refs = refs(3, 1)
	s.mustFail(a, meta.ReasonSealed)
	s.must(meta.Delete{Key: payload.Key(), Kind: meta.KindPayload})
	if s.find(payload.Key()) != nil {
		t.Error("the payload is still there")
	}
	s.must(meta.Put{Record: payload, If: meta.Absent(), Version: 1})
	s.sameItem("payload put by itself", s.find(payload.Key()), &meta.Item{Record: payload, Version: 1, Size: got.Size})
}

func testTrimAndSeal(t *testing.T, h Harness) {
	s := open(t, h)
	head := newHead(ref(1, 2), ref(2, 3), ref(3, 4))
	head.Producers = head.Producers.With("young", record.ProducerState{At: 100}).With("old", record.ProducerState{At: 99})
	evict := head.Producers.Of("old")
	s.must(putHead(head))
	s.must(record.Trim{Segment: segID, First: 0, Count: 2})
	got := s.head(segID)
	if got.TailFirst != 5 || len(got.Tail) != 1 || len(got.Producers) != 2 || got.Next != 9 {
		t.Errorf("unexpected head: %+v", got)
	}
	for range 2 {
		s.must(record.Seal{Segment: segID, Epoch: 3}) // sealing twice is not an error
	}
	s.must(record.Trim{Segment: segID, First: 5, Count: 1, Evict: evict})
	got = s.head(segID)
	if _, kept := got.Producers.Get("young"); !got.Sealed || got.ProducersEvicted || got.TailFirst != 9 || len(got.Tail) != 0 || len(got.Producers) != 1 || !kept {
		t.Errorf("unexpected head: %+v", got)
	}
}

// testTrimIgnoresStaleHead checks that Trim.Seen never affects the outcome.
func testTrimIgnoresStaleHead(t *testing.T, h Harness) {
	s := open(t, h)
	seen := newHead(ref(1, 2), ref(2, 3), ref(3, 4))
	seen.Producers = seen.Producers.With("back", record.ProducerState{Sequence: 1, At: 99}).With("gone", record.ProducerState{Sequence: 1, At: 99})
	s.must(putHead(seen))
	more := appendOf(ref(4, 1))
	more.At, more.Producer = 200, &record.Sequence{ID: "back", Number: 2}
	s.must(more) // the head changes after it was seen
	trim := record.Trim{Segment: segID, First: 0, Count: 2, Evict: seen.Producers, Seen: seen}
	s.must(trim)
	got := s.head(segID)
	back, kept := got.Producers.Get("back")
	if got.TailFirst != 5 || len(got.Tail) != 2 || len(got.Producers) != 1 || !kept || back.Sequence != 2 {
		t.Errorf("unexpected head: %+v", got)
	}
	// Trims based on the head before the first trim must fail, both alone and in a transaction.
	topic := &record.Topic{ID: topID}
	for _, op := range []meta.Op{trim, record.Trim{Segment: segID, First: 0, Count: 3, Seen: seen}} {
		if _, err := s.Apply(t.Context(), op); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%+v: got %v, want ReasonTrim", op, err)
		}
		if _, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, op}); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%+v in a transaction: got %v, want ReasonTrim", op, err)
		}
	}
	// A seen head whose tail starts elsewhere is ignored.
	s.must(record.Trim{Segment: segID, First: 5, Count: 1, Seen: seen})
	if _, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, record.Trim{Segment: segID, First: 9, Count: 1, Seen: seen}}); err != nil {
		t.Error(err)
	}
	if got := s.head(segID); got.TailFirst != 10 || len(got.Tail) != 0 || got.Next != 10 {
		t.Errorf("unexpected head: %+v", got)
	}
	if _, err := s.Apply(t.Context(), record.Trim{Segment: "absent0000000000", First: 0, Count: 2, Seen: seen}); !meta.IsConditionFailed(err, meta.ReasonAbsent) {
		t.Errorf("a trim of a missing head: got %v, want ReasonAbsent", err)
	}
}

// testCheckAndTouch checks that a Check changes nothing and applies to its whole transaction, and that a Touch makes
// appends miss their deadline.
func testCheckAndTouch(t *testing.T, h Harness) {
	s := open(t, h)
	topic := &record.Topic{ID: topID}
	s.must(meta.Check{Key: topic.Key(), If: meta.Absent()})
	s.must(meta.Put{Record: topic, Version: 7})
	before := s.find(topic.Key())
	s.must(meta.Check{Key: topic.Key(), If: meta.At(7)})
	s.sameItem("checked", s.find(topic.Key()), before)
	name := &record.Name{Name: "n"}
	put := meta.Put{Record: name, Version: 8}
	if _, err := s.Transact(t.Context(), []meta.Op{put, meta.Check{Key: topic.Key(), If: meta.At(6)}}); !meta.IsConditionFailed(err, meta.ReasonVersion) {
		t.Errorf("a failing check: got %v, want ReasonVersion", err)
	}
	if _, err := s.Get(t.Context(), name.Key()); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("the put in its transaction: %v, want KindNotFound", err)
	}
	if _, err := s.Transact(t.Context(), []meta.Op{put, meta.Check{Key: topic.Key(), If: meta.At(7)}, meta.Check{Key: record.TopicKey("absent0000000000"), If: meta.Absent()}}); err != nil {
		t.Errorf("checks that hold: %v", err)
	}
	s.sameItem("checked in a transaction", s.find(topic.Key()), before)

	s.must(putHead(newHead(ref(1, 2))))
	late := appendOf(ref(2, 1))
	late.At, late.Deadline = 2000, 3000
	s.must(record.Touch{Segment: segID, At: 3001})
	s.must(record.Touch{Segment: segID, At: 10})
	if got := s.head(segID); got.LastAppend != 3001 || got.Next != 2 {
		t.Errorf("unexpected head: %+v", got)
	}
	s.mustFail(late, meta.ReasonLate)
	s.must(record.Seal{Segment: segID, Epoch: 3})
	s.must(record.Touch{Segment: segID, At: 9000})
	if got := s.head(segID); got.LastAppend != 3001 {
		t.Errorf("a touch changed a sealed head: %+v", got)
	}
}

// testTruncate checks that a truncation raises Start and Dropped, never lowers them and changes nothing else, both
// inside the tail and in a sealed head.
func testTruncate(t *testing.T, h Harness) {
	s := open(t, h)
	head := newHead(ref(1, 2), ref(2, 3))
	head.Bytes = 100
	s.must(putHead(head))
	checkHead := func(what string, start queue.Offset, dropped uint64) {
		t.Helper()
		if got := s.head(segID); got.Start != start || got.Dropped != dropped || got.Next != 5 || len(got.Tail) != 2 || got.TailFirst != 0 {
			t.Errorf("%s: unexpected head: %+v", what, got)
		}
	}
	cut := record.Truncate{Segment: segID, Start: 3, Dropped: 60}
	for range 2 { // repeating it is not an error
		res := s.must(cut)
		s.sameItem("result", &res.Item, s.find(record.HeadKey(segID)))
		checkHead("inside the tail", 3, 60)
	}
	for _, late := range []record.Truncate{{Segment: segID, Start: 2, Dropped: 90}, {Segment: segID, Start: 3, Dropped: 50}, {Segment: segID}} {
		if res := s.must(late); res.Item.Record.(*record.Head).Start != 3 {
			t.Errorf("%+v returned %+v, want Start 3", late, res.Item.Record)
		}
		checkHead("after a lower truncation", 3, 60)
	}
	s.mustFail(record.Truncate{Segment: segID, Start: 4, Dropped: 50}, meta.ReasonTrim) // based on an outdated count
	s.must(record.Truncate{Segment: segID, Start: 3, Dropped: 70})                      // a new count for the same start
	checkHead("counted", 3, 70)
	s.mustFail(record.Truncate{Segment: segID, Start: 6, Dropped: 100}, meta.ReasonNext)
	s.must(record.Seal{Segment: segID, Epoch: 3})
	topic := &record.Topic{ID: topID}
	for range 2 {
		res, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, record.Truncate{Segment: segID, Start: 5, Dropped: 100}})
		if err != nil || res[1].Item.Record.(*record.Head).Start != 5 {
			t.Fatalf("in a transaction: %+v, %v", res, err)
		}
		checkHead("to the end", 5, 100)
	}
	_, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 2}, record.Truncate{Segment: segID, Start: 6, Dropped: 100}})
	if !meta.IsConditionFailed(err, meta.ReasonNext) || s.find(topic.Key()).Version != 1 {
		t.Errorf("past the end in a transaction: %v, want ReasonNext", err)
	}
}

// testEvictedProducers evicts as many producers as fit into one transaction. A producer that the head does not know can
// then append only with SeenFrom, and only until another roll may have evicted it again.
func testEvictedProducers(t *testing.T, h Harness) {
	s := open(t, h)
	head := newHead(ref(1, 2), ref(2, 1))
	const evicted = meta.MaxTransactOps - 2
	ops := []meta.Op{meta.Put{Record: &record.RefPage{Segment: segID, Refs: head.Tail}, If: meta.Absent(), Version: 1}}
	for i := range evicted {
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
		t.Fatalf("unexpected head: %+v", got)
	}
	rec, _, err := meta.Fetch[*record.ProducerRecord](t.Context(), s.Store, record.ProducerKey(segID, "producer ä007"))
	if err != nil || rec.Sequence != 8 {
		t.Errorf("unexpected record: %+v, %v", rec, err)
	}

	add := func(n uint64, id string, seen *queue.Offset) record.Append {
		a := appendOf(ref(10+n, 1))
		a.Producer, a.SeenFrom = &record.Sequence{ID: id, Number: n}, seen
		return a
	}
	end := queue.Offset(3)
	s.must(add(2, "stays", nil))
	s.mustFail(add(9, "producer ä007", nil), meta.ReasonProducerEvicted)
	s.must(add(9, "producer ä007", &end))
	s.mustFail(add(9, "producer ä007", &end), meta.ReasonDuplicate)
	s.must(add(10, "producer ä007", nil))
	s.must(record.Trim{Segment: segID, First: 3, Count: 1})
	s.mustFail(add(11, "new", &end), meta.ReasonUnseen)
	if got := s.head(segID); !got.ProducersEvicted || len(got.Producers) != 2 {
		t.Errorf("unexpected head: %+v", got)
	}
}

// testFenceEpoch checks that a head rejects appends with a lower fence epoch, and that nothing lowers its fence epoch.
func testFenceEpoch(t *testing.T, h Harness) {
	s := open(t, h)
	raise := func(epoch uint64) meta.Op { return record.RaiseFenceEpoch{Segment: segID, FenceEpoch: epoch} }
	add := func(n, epoch uint64) meta.Op {
		a := appendOf(ref(n, 1))
		a.FenceEpoch = epoch
		return a
	}
	s.mustFail(raise(1), meta.ReasonAbsent)
	s.must(putHead(newHead()))
	s.must(raise(2))
	s.must(raise(2))
	s.must(raise(1))
	s.mustFail(add(1, 0), meta.ReasonFenceEpoch)
	s.mustFail(add(1, 1), meta.ReasonFenceEpoch)
	s.must(add(1, 2))
	s.must(add(2, 3))
	s.mustFail(add(3, 2), meta.ReasonFenceEpoch)
	for _, epoch := range []uint64{5, 4} {
		if _, err := s.Transact(t.Context(), []meta.Op{raise(epoch)}); err != nil {
			t.Errorf("raise to %d in a transaction: %v", epoch, err)
		}
	}
	if _, err := s.Transact(t.Context(), []meta.Op{add(3, 4)}); !meta.IsConditionFailed(err, meta.ReasonFenceEpoch) || !queue.Is(err, queue.KindFenced) {
		t.Errorf("an append with a lower fence epoch: got %v, want ReasonFenceEpoch", err)
	}
	if got := s.head(segID); got.FenceEpoch != 5 || got.Next != 2 || got.Epoch != 3 {
		t.Errorf("unexpected head: %+v", got)
	}
	if _, err := s.Apply(t.Context(), raise(0)); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("raise to 0: got %v, want KindInvalid", err)
	}
	child := newHead()
	child.Segment, child.FenceEpoch = "child00000000000", 7
	s.must(putHead(child))
	if s.head(child.Segment).FenceEpoch != 7 {
		t.Error("a new head has lost its fence epoch")
	}
}

// testNextOffset checks that conditions on the next offset are exact, and apply to their whole transaction.
func testNextOffset(t *testing.T, h Harness) {
	s := open(t, h)
	other := newHead(ref(9, 4))
	other.Segment = "other00000000000"
	check := func(next queue.Offset) meta.Op { return record.CheckNext{Segment: other.Segment, Next: next} }
	add := func(n uint64, next queue.Offset) meta.Op {
		a := appendOf(ref(n, 2))
		a.Next = &next
		return a
	}
	failsWith := func(op meta.Op, reason meta.Reason) {
		t.Helper()
		s.mustFail(op, reason)
		next := s.head(segID).Next
		_, err := s.Transact(t.Context(), []meta.Op{add(5, next), op})
		if r, ok := meta.AsConditionFailed(err); !ok || r.Reason != reason || r.Index != 1 || s.head(segID).Next != next {
			t.Errorf("a transaction with %+v: got %v", op, err)
		}
	}
	s.must(putHead(newHead()))
	s.must(add(1, 0))
	for _, next := range []queue.Offset{0, 1, 3} {
		s.mustFail(add(2, next), meta.ReasonNext)
	}
	failsWith(check(0), meta.ReasonAbsent)
	s.must(putHead(other))
	failsWith(check(3), meta.ReasonNext)
	failsWith(check(5), meta.ReasonNext)
	s.must(check(4))
	if res, err := s.Transact(t.Context(), []meta.Op{add(2, 2), check(4)}); err != nil || res[0].Offset != 2 {
		t.Errorf("conditions that hold: got %+v, %v", res, err)
	}
	s.must(record.Seal{Segment: other.Segment, Epoch: other.Epoch})
	failsWith(check(4), meta.ReasonSealed)
}

// barrierOf returns a sequence barrier: an append without refs.
func barrierOf(id string, number uint64) record.Append {
	return record.Append{Segment: segID, Epoch: 3, At: 2500, Producer: &record.Sequence{ID: id, Number: number}}
}

// testSequenceBarrier checks that a barrier adds no messages, blocks its sequence but not the next one, and fails its
// whole transaction when it comes too late.
func testSequenceBarrier(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead(ref(1, 2))))
	full := newHead(refs(1, queue.MaxTailRefs)...)
	full.Segment = "full000000000000"
	s.must(putHead(full))
	before := s.head(segID)
	if res := s.must(barrierOf("p", 4)); res.Offset != before.Next {
		t.Errorf("the barrier returned offset %d, want %d", res.Offset, before.Next)
	}
	got := s.head(segID)
	if p, known := got.Producers.Get("p"); !known || p != (record.ProducerState{Sequence: 4, First: 2, At: 2500}) {
		t.Errorf("unexpected producer state %+v (found: %v)", p, known)
	}
	if len(got.Tail) != 1 || got.Next != before.Next || got.Bytes != before.Bytes {
		t.Errorf("unexpected head: %+v", got)
	}
	if err := got.Check(); err != nil {
		t.Error(err)
	}
	add := func(n byte, number uint64) record.Append {
		a := appendOf(ref(uint64(n), 1))
		a.Producer = &record.Sequence{ID: "p", Number: number}
		return a
	}
	s.mustFail(add(2, 4), meta.ReasonSequence)
	s.mustFail(barrierOf("p", 4), meta.ReasonSequence)
	s.must(add(3, 5))

	put := meta.Put{Record: &record.Name{Name: "n"}, If: meta.Absent(), Version: 8}
	if _, err := s.Transact(t.Context(), []meta.Op{put, barrierOf("p", 5)}); !meta.IsConditionFailed(err, meta.ReasonSequence) {
		t.Errorf("a barrier that comes too late: got %v, want ReasonSequence", err)
	} else if r, _ := meta.AsConditionFailed(err); r.Index != 1 {
		t.Errorf("got Index %d, want 1", r.Index)
	}
	if s.find(put.Record.Key()) != nil {
		t.Error("the put in the transaction of a failed barrier took effect")
	}
	elsewhere := barrierOf("p", 6)
	elsewhere.Segment = full.Segment
	if _, err := s.Transact(t.Context(), []meta.Op{put, barrierOf("p", 6), elsewhere}); err != nil {
		t.Errorf("barriers in two heads, one with a full tail: %v", err)
	}
	s.mustFail(add(4, 6), meta.ReasonSequence)

	noProducer := barrierOf("p", 7)
	noProducer.Producer = nil
	if _, err := s.Apply(t.Context(), noProducer); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("a barrier without a producer: got %v, want KindInvalid", err)
	}
}

// testAwakeMarks checks that each trigger's mark changes independently, and that an append returns all marks.
func testAwakeMarks(t *testing.T, h Harness) {
	s := open(t, h)
	type marks = map[string]queue.Millis
	mark := func(id string, until queue.Millis) meta.Op {
		return record.MarkAwake{Segment: segID, Trigger: id, Until: until}
	}
	s.mustFail(mark("a", 5), meta.ReasonAbsent)
	s.mustFail(mark("a", 0), meta.ReasonAbsent)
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
			t.Errorf("step %d returned %v and stored %v, want %v", i, got.AwakeUntil, stored.AwakeUntil, step.want)
		}
	}
	if _, err := s.Transact(t.Context(), []meta.Op{mark("c", 3)}); err != nil || s.head(segID).AwakeUntil["c"] != 3 {
		t.Errorf("a mark in a transaction: %v, %v", err, s.head(segID).AwakeUntil)
	}
}
