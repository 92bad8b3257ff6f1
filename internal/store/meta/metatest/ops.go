package metatest

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testRefusals holds each op's conditions and the order in which they are looked at: where a case
// breaks several, the first in the documented order is named.
func testRefusals(t *testing.T, h Harness) {
	sealed := newHead(ref(1, 2))
	sealed.Sealed = true
	rolled := newHead(ref(1, 2))
	rolled.TailFirst, rolled.Next, rolled.LastAppend = 10, 12, 5000
	known := newHead(refs(1, queue.MaxTailRefs)...)
	known.Producers = known.Producers.With("p", record.ProducerState{Sequence: 7, Count: 1})
	crowded := newHead(refs(1, queue.MaxTailRefs)...)
	for i := range queue.MaxHeadProducers {
		crowded.Producers = crowded.Producers.With(strings.Repeat("x", i%100+1)+string(rune('a'+i/100)), record.ProducerState{})
	}
	moved := newHead(refs(1, queue.MaxTailRefs)...)
	moved.Producers, moved.ProducersEvicted = known.Producers, true
	cursor := &record.Cursor{
		Subscription: subID, Segment: segID, Next: 20,
		Claims:  map[queue.ClaimID]record.Claim{claimID(1): claim(1, 0, 10, 9000)},
		Retries: []record.Retry{{OffsetRange: span(10, 20), Attempts: 1, NotBefore: 100}},
	}
	topic := &record.Topic{ID: topID}
	from := queue.Offset(9)
	other := appendOf(ref(9, 1))
	other.Epoch = 4
	late := appendOf(ref(1, 2))
	late.Deadline, late.SeenFrom = 4999, &from
	unseen := appendOf(ref(1, 2))
	unseen.SeenFrom = &from
	old := appendOf(ref(999, 1))
	old.Producer = &record.Sequence{ID: "p", Number: 7}
	duplicate := appendOf(ref(1, 1))
	duplicate.Producer = old.Producer
	stranger := appendOf(ref(999, 1))
	stranger.Producer = &record.Sequence{ID: "stranger", Number: 1}
	first := ref(999, 1)
	overtaken := newHead(ref(1, 2))
	overtaken.Producers = overtaken.Producers.With(record.RetryMarker(&first), record.ProducerState{Sequence: 1, Count: 1})
	again := appendOf(first)
	again.Producer = &record.Sequence{ID: record.RetryMarker(&first), Number: 1}
	create := take(2, 0, 1)
	create.Create = &record.Cursor{Subscription: subID, Segment: segID}
	changed := take(2, 20, 30)
	changed.Drop = []record.Claim{claim(1, 0, 10, 9001)}
	changed.Add = append(changed.Add, claim(3, 0, 10, 9000))
	retried := take(2, 20, 30)
	retried.DropRetries = []record.Retry{{OffsetRange: span(10, 20), Attempts: 2, NotBefore: 100}}
	retried.Add = []record.Claim{claim(2, 10, 30, 9000)}
	ahead := changed
	ahead.From, ahead.To = 19, 29
	ahead.Add = []record.Claim{claim(2, 19, 29, 9000), claim(3, 0, 10, 9000)}
	half := settle(1)
	half.All, half.Done = true, []record.OffsetRange{span(5, 11)}
	for _, tc := range []struct {
		name   string
		stored meta.Record
		op     meta.Op
		reason meta.Reason
	}{
		{"append: no head", nil, appendOf(ref(1, 1)), meta.ReasonAbsent},
		{"append: sealed before epoch", sealed, other, meta.ReasonSealed},
		{"append: epoch", newHead(), other, meta.ReasonEpoch},
		{"append: late before unseen", rolled, late, meta.ReasonLate},
		{"append: late if a later try has left its mark", overtaken, appendOf(first), meta.ReasonLate},
		{"append: the later try itself", overtaken, again, meta.ReasonSequence},
		{"append: unseen before duplicate", rolled, unseen, meta.ReasonUnseen},
		{"append: duplicate before sequence", known, duplicate, meta.ReasonDuplicate},
		{"append: sequence before tail full", known, old, meta.ReasonSequence},
		{"append: too many markers before tail full", crowded, again, meta.ReasonMarkers},
		{"append: any number of producers", crowded, stranger, meta.ReasonTailFull},
		{"append: moved before tail full", moved, stranger, meta.ReasonProducerEvicted},
		{"append: the head knows the producer, though others were moved", moved, old, meta.ReasonSequence},
		{"append: the head has moved producers, which are not asked for", moved, appendOf(ref(999, 1)), meta.ReasonTailFull},
		{"append: tail full", newHead(refs(1, queue.MaxTailRefs)...), appendOf(ref(999, 1)), meta.ReasonTailFull},
		{"append: tail full by the last of several", newHead(refs(1, queue.MaxTailRefs-1)...), appendOf(refs(900, 2)...), meta.ReasonTailFull},
		{"trim: no head", nil, record.Trim{Segment: segID}, meta.ReasonAbsent},
		{"trim: other first", rolled, record.Trim{Segment: segID, First: 9, Count: 1}, meta.ReasonTrim},
		{"trim: too many", rolled, record.Trim{Segment: segID, First: 10, Count: 2}, meta.ReasonTrim},
		{"truncate: no head", nil, record.Truncate{Segment: segID}, meta.ReasonAbsent},
		{"truncate: past next", rolled, record.Truncate{Segment: segID, Start: 13}, meta.ReasonNext},
		{"seal: no head", nil, record.Seal{Segment: segID}, meta.ReasonAbsent},
		{"seal: epoch", newHead(), record.Seal{Segment: segID, Epoch: 2}, meta.ReasonEpoch},
		{"take: no cursor", nil, take(1, 0, 1), meta.ReasonAbsent},
		{"take: create twice", cursor, create, meta.ReasonExists},
		{"take: next", cursor, take(2, 19, 30), meta.ReasonNext},
		{"take: next before claim", cursor, ahead, meta.ReasonNext},
		{"take: claim changed", cursor, changed, meta.ReasonClaim},
		{"take: retry changed", cursor, retried, meta.ReasonRetry},
		{"settle: no cursor", nil, settle(1), meta.ReasonAbsent},
		{"settle: no claim", cursor, settle(9), meta.ReasonClaim},
		{"settle: not all", cursor, half, meta.ReasonClaim},
		{"put: exists", topic, meta.Put{Record: topic, If: meta.Absent(), Version: 2}, meta.ReasonExists},
		{"put: absent, present asked", nil, meta.Put{Record: topic, If: meta.Present(), Version: 2}, meta.ReasonAbsent},
		{"put: absent, version asked", nil, meta.Put{Record: topic, If: meta.At(1), Version: 2}, meta.ReasonAbsent},
		{"put: version", topic, meta.Put{Record: topic, If: meta.At(2), Version: 2}, meta.ReasonVersion},
		{"delete: absent", nil, meta.Delete{Key: topic.Key(), If: meta.Present()}, meta.ReasonAbsent},
		{"delete: version", topic, meta.Delete{Key: topic.Key(), If: meta.At(2)}, meta.ReasonVersion},
		{"delete: exists", topic, meta.Delete{Key: topic.Key(), If: meta.Absent()}, meta.ReasonExists},
		{"check: absent", nil, meta.Check{Key: topic.Key(), If: meta.Present()}, meta.ReasonAbsent},
		{"check: version", topic, meta.Check{Key: topic.Key(), If: meta.At(2)}, meta.ReasonVersion},
		{"check: exists", topic, meta.Check{Key: topic.Key(), If: meta.Absent()}, meta.ReasonExists},
		{"fence: no head", nil, fenceOf("p", 1), meta.ReasonAbsent},
		{"fence: sealed", sealed, fenceOf("p", 1), meta.ReasonSealed},
		{"fence: the append is in", known, fenceOf("p", 7), meta.ReasonSequence},
		{"fence: the producer was moved", moved, fenceOf("stranger", 7), meta.ReasonProducerEvicted},
		{"touch: no head", nil, record.Touch{Segment: segID, At: 1}, meta.ReasonAbsent},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := open(t, h)
			if tc.stored != nil {
				s.must(meta.Put{Record: tc.stored, Version: 1})
			}
			s.refused(tc.op, tc.reason)
		})
	}
}

func testPut(t *testing.T, h Harness) {
	s := open(t, h)
	topic := func(e queue.Epoch) *record.Topic { return &record.Topic{ID: topID, Epoch: e} }
	res := s.must(meta.Put{Record: topic(1), If: meta.Absent(), Version: 11})
	if res.Item.Version != 11 || res.Item.Size <= 0 || res.Item.Record.(*record.Topic).Epoch != 1 {
		t.Errorf("put answered %+v", res)
	}
	s.sameItem("get", s.find(record.TopicKey(topID)), &res.Item)
	s.must(meta.Put{Record: topic(2), If: meta.At(11), Version: 12})
	s.refused(meta.Put{Record: topic(3), If: meta.At(11), Version: 13}, meta.ReasonVersion)
	s.must(meta.Put{Record: topic(4), If: meta.Present(), Version: 14})
	res = s.must(meta.Put{Record: topic(5), Version: 15})
	s.sameItem("get after all", s.find(record.TopicKey(topID)), &res.Item)
	if v := s.find(record.TopicKey(topID)).Version; v != 15 {
		t.Errorf("version %d", v)
	}
}

func testDelete(t *testing.T, h Harness) {
	s := open(t, h)
	key := record.TopicKey(topID)
	s.must(meta.Delete{Key: key, Kind: meta.KindTopic}) // no error: Any
	for _, cond := range []meta.Condition{meta.Any(), meta.At(1), meta.Present()} {
		s.must(meta.Put{Record: &record.Topic{ID: topID}, If: meta.Absent(), Version: 1})
		if res := s.must(meta.Delete{Key: key, If: cond, Kind: meta.KindTopic}); res.Item.Record != nil {
			t.Errorf("delete answered %+v", res)
		}
		if s.find(key) != nil {
			t.Fatal("the record is still there")
		}
	}
	// A head that was deleted must not live on in a cache.
	s.must(putHead(newHead()))
	s.must(appendOf(ref(1, 1)))
	s.must(meta.Delete{Key: record.HeadKey(segID)})
	s.refused(appendOf(ref(2, 1)), meta.ReasonAbsent)
}

func testAppend(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	a := appendOf(ref(1, 3), ref(2, 4))
	a.Producer = &record.Sequence{ID: "p", Number: 5}
	a.Buckets[2], a.Buckets[15] = 4, 3
	s.must(a)
	b := appendOf(ref(3, 10))
	b.At = 1500 // a clock behind: LastAppend must not go back
	seen := queue.Offset(7)
	b.SeenFrom, b.Deadline = &seen, 2000
	res := s.must(b)
	if res.Offset != 7 {
		t.Errorf("offset %d, want 7", res.Offset)
	}
	head := s.head(segID)
	s.sameItem("the answer", &res.Item, s.find(record.HeadKey(segID)))
	if head.Next != 17 || head.TailFirst != 0 || len(head.Tail) != 3 || head.Bytes != 150 || head.LastAppend != 2000 {
		t.Errorf("head is %+v", head)
	}
	want := record.Producer{ID: "p", ProducerState: record.ProducerState{Sequence: 5, First: 0, Count: 7, At: 2000}}
	if len(head.Producers) != 1 || head.Producers[0] != want {
		t.Errorf("producer is %+v", head.Producers)
	}
	if head.Load.Commits != 2 || head.Load.Buckets[2] != 4 || head.Load.Buckets[15] != 3 {
		t.Errorf("load is %+v", head.Load)
	}
	if off, r, ok := head.Find(ref(2, 4).ID, 0); !ok || off != 3 || r.Count != 4 {
		t.Errorf("find gave %d, %v, %v", off, r, ok)
	}
	// The same batch's other run is another ref.
	run := ref(1, 3)
	run.First = 3
	if res := s.must(appendOf(run)); res.Offset != 17 {
		t.Errorf("offset %d, want 17", res.Offset)
	}
	if v := s.find(record.HeadKey(segID)).Version; v != 1 {
		t.Errorf("an append changed the version to %d", v)
	}
	// As many as there may be; and none of them again, first or last.
	many := refs(100, queue.MaxAppendRefs)
	if res := s.must(appendOf(many...)); res.Offset != 20 {
		t.Errorf("offset %d, want 20", res.Offset)
	}
	s.refused(appendOf(many[0]), meta.ReasonDuplicate)
	s.refused(appendOf(ref(4, 1), many[len(many)-1]), meta.ReasonDuplicate)
}

// testAppendRolled: refs that go into a page at once leave the tail empty, and only a head that is as the caller saw it
// takes them.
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
		t.Errorf("head is %+v", head)
	}
	refuse := func(what string, at queue.Offset) {
		t.Helper()
		if _, err := s.Transact(t.Context(), rolled(at, ref(30, 1))); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%s: %v", what, err)
		}
		if s.find(record.PageKey(segID, at)) != nil && at >= 10 {
			t.Errorf("%s: the page is there", what)
		}
	}
	refuse("another offset", 11)
	s.must(appendOf(ref(20, 1)))
	refuse("an append since", 10)
	refuse("a tail that is not empty", 11)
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
	a.Refs = refs(2, 1) // put if absent: the same payload again is no error
	s.must(a)
	s.sameItem("payload after the second append", s.find(payload.Key()), got)
	sealed := record.Seal{Segment: segID, Epoch: 3}
	s.must(sealed)
	a.Refs = refs(3, 1)
	s.refused(a, meta.ReasonSealed)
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
	leave := head.Producers.Of("old")
	s.must(putHead(head))
	s.must(record.Trim{Segment: segID, First: 0, Count: 2})
	got := s.head(segID)
	if got.TailFirst != 5 || len(got.Tail) != 1 || len(got.Producers) != 2 || got.Next != 9 {
		t.Errorf("head is %+v", got)
	}
	for range 2 {
		s.must(record.Seal{Segment: segID, Epoch: 3}) // sealing twice is no error
	}
	s.must(record.Trim{Segment: segID, First: 5, Count: 1, Evict: leave})
	got = s.head(segID)
	if _, kept := got.Producers.Get("young"); !got.Sealed || got.ProducersEvicted || got.TailFirst != 9 || len(got.Tail) != 0 || len(got.Producers) != 1 || !kept {
		t.Errorf("head is %+v", got)
	}
}

// testTrimAsSeen holds that what a caller has seen of the head decides nothing.
func testTrimAsSeen(t *testing.T, h Harness) {
	s := open(t, h)
	seen := newHead(ref(1, 2), ref(2, 3), ref(3, 4))
	seen.Producers = seen.Producers.With("back", record.ProducerState{Sequence: 1, At: 99}).With("gone", record.ProducerState{Sequence: 1, At: 99})
	s.must(putHead(seen))
	more := appendOf(ref(4, 1))
	more.At, more.Producer = 200, &record.Sequence{ID: "back", Number: 2}
	s.must(more) // after it was seen
	trim := record.Trim{Segment: segID, First: 0, Count: 2, Evict: seen.Producers, Seen: seen}
	s.must(trim)
	got := s.head(segID)
	back, kept := got.Producers.Get("back")
	if got.TailFirst != 5 || len(got.Tail) != 2 || len(got.Producers) != 1 || !kept || back.Sequence != 2 {
		t.Errorf("head is %+v", got)
	}
	// Again, and as one that was seen before the trim: the store says no, by itself and in a transaction.
	topic := &record.Topic{ID: topID}
	for _, op := range []meta.Op{trim, record.Trim{Segment: segID, First: 0, Count: 3, Seen: seen}} {
		if _, err := s.Apply(t.Context(), op); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%+v ended with %v", op, err)
		}
		if _, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, op}); !meta.IsConditionFailed(err, meta.ReasonTrim) {
			t.Errorf("%+v in a transaction ended with %v", op, err)
		}
	}
	// A head that was seen elsewhere than the trim begins is of no use, and no harm.
	s.must(record.Trim{Segment: segID, First: 5, Count: 1, Seen: seen})
	if _, err := s.Transact(t.Context(), []meta.Op{meta.Put{Record: topic, Version: 1}, record.Trim{Segment: segID, First: 9, Count: 1, Seen: seen}}); err != nil {
		t.Error(err)
	}
	if got := s.head(segID); got.TailFirst != 10 || len(got.Tail) != 0 || got.Next != 10 {
		t.Errorf("head is %+v", got)
	}
	if _, err := s.Apply(t.Context(), record.Trim{Segment: "absent0000000000", First: 0, Count: 2, Seen: seen}); !meta.IsConditionFailed(err, meta.ReasonAbsent) {
		t.Errorf("a trim of no head ended with %v", err)
	}
}

// testCheckAndTouch holds that a check changes nothing and binds its transaction, and that a touch makes
// appends late.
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
		t.Errorf("a check that does not hold ended with %v", err)
	}
	if _, err := s.Get(t.Context(), name.Key()); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("what went with it: %v", err)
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
		t.Errorf("head is %+v", got)
	}
	s.refused(late, meta.ReasonLate)
	s.must(record.Seal{Segment: segID, Epoch: 3})
	s.must(record.Touch{Segment: segID, At: 9000})
	if got := s.head(segID); got.LastAppend != 3001 {
		t.Errorf("a touch changed a sealed head: %+v", got)
	}
}

func testTakeAndSettle(t *testing.T, h Harness) {
	s := open(t, h)
	first := take(1, 5, 15)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID, Committed: 5, Next: 5}
	s.must(first)
	res := s.must(take(2, 15, 20))
	if before := res.Before.(*record.Cursor); before.Next != 15 || len(before.Claims) != 1 {
		t.Errorf("before is %+v", before)
	}
	s.sameItem("the answer", &res.Item, s.find(record.CursorKey(subID, segID)))

	st := settle(1)
	st.Done = []record.OffsetRange{span(5, 7), span(9, 10), span(100, 200)}
	st.Release = []record.Retry{{OffsetRange: span(10, 12), Attempts: 1, NotBefore: 700, Reason: "no"}}
	st.Extend, st.Until = []record.OffsetRange{span(13, 99)}, 9900
	res = s.must(st)
	if before := res.Before.(*record.Cursor); !before.Claims[claimID(1)].Same(claim(1, 5, 15, 9000)) {
		t.Errorf("before is %+v", before)
	}
	c := s.cursor()
	want := []record.Part{{OffsetRange: span(7, 9), Expires: 9000}, {OffsetRange: span(12, 13), Expires: 9000}, {OffsetRange: span(13, 15), Expires: 9900}}
	if c.Committed != 7 || !slices.Equal(c.Done, []record.OffsetRange{span(9, 10)}) || !slices.Equal(c.Claims[claimID(1)].Parts, want) {
		t.Errorf("cursor is %+v", c)
	}
	// A takeover: the expired claim and the retry become one claim, one message is dead-lettered.
	over := record.ClaimUpdate{
		Subscription: subID, Segment: segID,
		Drop: []record.Claim{c.Claims[claimID(1)]}, DropRetries: c.Retries,
		Done:       []record.OffsetRange{span(7, 9)},
		Add:        []record.Claim{{ID: claimID(3), Attempt: 2, Parts: []record.Part{{OffsetRange: span(10, 13), Expires: 9999}}}},
		AddRetries: []record.Retry{{OffsetRange: span(13, 15), Attempts: 1, NotBefore: 1, Isolate: true}},
	}
	s.must(over)
	s.refused(over, meta.ReasonClaim) // a retried take finds its claims gone
	s.refused(settle(1), meta.ReasonClaim)
	c = s.cursor()
	if c.Committed != 10 || len(c.Done) != 0 || len(c.Claims) != 2 || len(c.Retries) != 1 || !c.Retries[0].Isolate || c.InFlight() != 8 {
		t.Errorf("cursor is %+v", c)
	}
	all := settle(3)
	all.All, all.Done = true, []record.OffsetRange{span(10, 12), span(12, 13)}
	s.must(all)
	if c = s.cursor(); c.Committed != 13 || len(c.Claims) != 1 {
		t.Errorf("cursor is %+v", c)
	}
}
