package metatest

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testFailedConditions checks each op's conditions and their order: if a case violates several, the error must name the
// first in the documented order.
func testFailedConditions(t *testing.T, h Harness) {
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
	evicting := newHead(refs(1, queue.MaxTailRefs)...)
	evicting.Producers, evicting.ProducersEvicted = known.Producers, true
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
	create := claimNew(2, 0, 1)
	create.Create = &record.Cursor{Subscription: subID, Segment: segID}
	changed := claimNew(2, 20, 30)
	changed.Drop = []record.Claim{claim(1, 0, 10, 9001)}
	changed.Add = append(changed.Add, claim(3, 0, 10, 9000))
	retried := claimNew(2, 20, 30)
	retried.DropRetries = []record.Retry{{OffsetRange: span(10, 20), Attempts: 2, NotBefore: 100}}
	retried.Add = []record.Claim{claim(2, 10, 30, 9000)}
	ahead := changed
	ahead.From, ahead.To = 19, 29
	ahead.Add = []record.Claim{claim(2, 19, 29, 9000), claim(3, 0, 10, 9000)}
	half := ackOf(1)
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
		{"append: late if a retry has left its marker", overtaken, appendOf(first), meta.ReasonLate},
		{"append: the retry itself", overtaken, again, meta.ReasonSequence},
		{"append: unseen before duplicate", rolled, unseen, meta.ReasonUnseen},
		{"append: duplicate before sequence", known, duplicate, meta.ReasonDuplicate},
		{"append: sequence before tail full", known, old, meta.ReasonSequence},
		{"append: too many markers before tail full", crowded, again, meta.ReasonMarkers},
		{"append: any number of producers", crowded, stranger, meta.ReasonTailFull},
		{"append: evicted before tail full", evicting, stranger, meta.ReasonProducerEvicted},
		{"append: the head knows the producer, although others were evicted", evicting, old, meta.ReasonSequence},
		{"append: evicted producers do not matter without a producer", evicting, appendOf(ref(999, 1)), meta.ReasonTailFull},
		{"append: tail full", newHead(refs(1, queue.MaxTailRefs)...), appendOf(ref(999, 1)), meta.ReasonTailFull},
		{"append: tail full by the last of several", newHead(refs(1, queue.MaxTailRefs-1)...), appendOf(refs(900, 2)...), meta.ReasonTailFull},
		{"trim: no head", nil, record.Trim{Segment: segID}, meta.ReasonAbsent},
		{"trim: other first", rolled, record.Trim{Segment: segID, First: 9, Count: 1}, meta.ReasonTrim},
		{"trim: too many", rolled, record.Trim{Segment: segID, First: 10, Count: 2}, meta.ReasonTrim},
		{"truncate: no head", nil, record.Truncate{Segment: segID}, meta.ReasonAbsent},
		{"truncate: past next", rolled, record.Truncate{Segment: segID, Start: 13}, meta.ReasonNext},
		{"seal: no head", nil, record.Seal{Segment: segID}, meta.ReasonAbsent},
		{"seal: epoch", newHead(), record.Seal{Segment: segID, Epoch: 2}, meta.ReasonEpoch},
		{"claim: no cursor", nil, claimNew(1, 0, 1), meta.ReasonAbsent},
		{"claim: create twice", cursor, create, meta.ReasonExists},
		{"claim: next", cursor, claimNew(2, 19, 30), meta.ReasonNext},
		{"claim: next before claim", cursor, ahead, meta.ReasonNext},
		{"claim: claim changed", cursor, changed, meta.ReasonClaim},
		{"claim: retry changed", cursor, retried, meta.ReasonRetry},
		{"ack: no cursor", nil, ackOf(1), meta.ReasonAbsent},
		{"ack: no claim", cursor, ackOf(9), meta.ReasonClaim},
		{"ack: not all", cursor, half, meta.ReasonClaim},
		{"put: exists", topic, meta.Put{Record: topic, If: meta.Absent(), Version: 2}, meta.ReasonExists},
		{"put: absent, want present", nil, meta.Put{Record: topic, If: meta.Present(), Version: 2}, meta.ReasonAbsent},
		{"put: absent, want a version", nil, meta.Put{Record: topic, If: meta.At(1), Version: 2}, meta.ReasonAbsent},
		{"put: version", topic, meta.Put{Record: topic, If: meta.At(2), Version: 2}, meta.ReasonVersion},
		{"delete: absent", nil, meta.Delete{Key: topic.Key(), If: meta.Present()}, meta.ReasonAbsent},
		{"delete: version", topic, meta.Delete{Key: topic.Key(), If: meta.At(2)}, meta.ReasonVersion},
		{"delete: exists", topic, meta.Delete{Key: topic.Key(), If: meta.Absent()}, meta.ReasonExists},
		{"check: absent", nil, meta.Check{Key: topic.Key(), If: meta.Present()}, meta.ReasonAbsent},
		{"check: version", topic, meta.Check{Key: topic.Key(), If: meta.At(2)}, meta.ReasonVersion},
		{"check: exists", topic, meta.Check{Key: topic.Key(), If: meta.Absent()}, meta.ReasonExists},
		{"barrier: no head", nil, barrierOf("p", 1), meta.ReasonAbsent},
		{"barrier: sealed", sealed, barrierOf("p", 1), meta.ReasonSealed},
		{"barrier: the append is already committed", known, barrierOf("p", 7), meta.ReasonSequence},
		{"barrier: the producer may be evicted", evicting, barrierOf("stranger", 7), meta.ReasonProducerEvicted},
		{"touch: no head", nil, record.Touch{Segment: segID, At: 1}, meta.ReasonAbsent},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := open(t, h)
			if tc.stored != nil {
				s.must(meta.Put{Record: tc.stored, Version: 1})
			}
			s.mustFail(tc.op, tc.reason)
		})
	}
}

func testPut(t *testing.T, h Harness) {
	s := open(t, h)
	topic := func(e queue.Epoch) *record.Topic { return &record.Topic{ID: topID, Epoch: e} }
	res := s.must(meta.Put{Record: topic(1), If: meta.Absent(), Version: 11})
	if res.Item.Version != 11 || res.Item.Size <= 0 || res.Item.Record.(*record.Topic).Epoch != 1 {
		t.Errorf("unexpected result of put: %+v", res)
	}
	s.sameItem("get", s.find(record.TopicKey(topID)), &res.Item)
	s.must(meta.Put{Record: topic(2), If: meta.At(11), Version: 12})
	s.mustFail(meta.Put{Record: topic(3), If: meta.At(11), Version: 13}, meta.ReasonVersion)
	s.mustFail(meta.Put{Record: topic(3), If: meta.NotAt(12), Version: 13}, meta.ReasonVersion)
	s.must(meta.Put{Record: topic(3), If: meta.NotAt(11), Version: 13})
	s.must(meta.Delete{Key: record.TopicKey(topID), Kind: meta.KindTopic})
	s.must(meta.Put{Record: topic(3), If: meta.NotAt(13), Version: 13})
	s.must(meta.Put{Record: topic(4), If: meta.Present(), Version: 14})
	res = s.must(meta.Put{Record: topic(5), Version: 15})
	s.sameItem("get after all", s.find(record.TopicKey(topID)), &res.Item)
	if v := s.find(record.TopicKey(topID)).Version; v != 15 {
		t.Errorf("got version %d, want 15", v)
	}
}

func testDelete(t *testing.T, h Harness) {
	s := open(t, h)
	key := record.TopicKey(topID)
	s.must(meta.Delete{Key: key, Kind: meta.KindTopic}) // with Any, a missing record is not an error
	for _, cond := range []meta.Condition{meta.Any(), meta.At(1), meta.Present()} {
		s.must(meta.Put{Record: &record.Topic{ID: topID}, If: meta.Absent(), Version: 1})
		if res := s.must(meta.Delete{Key: key, If: cond, Kind: meta.KindTopic}); res.Item.Record != nil {
			t.Errorf("unexpected result of delete: %+v", res)
		}
		if s.find(key) != nil {
			t.Fatal("the record is still there")
		}
	}
	// A deleted head must not survive in a cache.
	s.must(putHead(newHead()))
	s.must(appendOf(ref(1, 1)))
	s.must(meta.Delete{Key: record.HeadKey(segID)})
	s.mustFail(appendOf(ref(2, 1)), meta.ReasonAbsent)
}
