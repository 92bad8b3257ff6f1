package dynamometa_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestSizeOf: the size that is worked out for a record is the one that the store tells of its item.
func TestSizeOf(t *testing.T) {
	c := client(endpoint(t), nil)
	s := dynamometa.New(c, newTable(t, c), dynamometa.Options{})
	same := func(what string, key meta.Key) {
		t.Helper()
		item, err := s.Get(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := dynamometa.SizeOf(&item); err != nil || got != item.Size {
			t.Errorf("%s: %d bytes, %v, want %d", what, got, err, item.Size)
		}
	}
	do := func(op meta.Op) {
		t.Helper()
		if _, err := s.Apply(t.Context(), op); err != nil {
			t.Fatal(err)
		}
	}
	do(meta.Put{Record: &record.Head{Segment: segID, Range: queue.Ring()}, Version: 1})
	same("empty head", record.HeadKey(segID))
	var refs []record.Ref
	for i := range 12 {
		refs = append(refs, refOf(uint64(i), 5))
		do(record.Append{Segment: segID, Refs: refs[i:], At: 1000, Producer: &record.Sequence{ID: "producer", Number: uint64(i + 1)}})
		same("head", record.HeadKey(segID))
	}
	do(meta.Put{Record: &record.RefPage{Segment: segID, First: 70, Refs: refs}, Version: 2})
	same("page", record.PageKey(segID, 70))
	do(meta.Put{Record: &record.Progress{Name: "walk", After: "here"}, Version: 3})
	same("progress", record.ProgressKey("walk"))
	do(record.ClaimUpdate{
		Subscription: subID, Segment: segID, To: 20, Add: []record.Claim{claimOf(1, 0, 10), claimOf(2, 10, 20)},
		Create: &record.Cursor{Subscription: subID, Segment: segID},
	})
	same("cursor", record.CursorKey(subID, segID))
}

// TestWholeAcks counts what acks of whole claims cost: one request each, and a compaction for every seven. The
// cost model (cmd/spillway/internal/aws/cost) goes by it.
func TestWholeAcks(t *testing.T) {
	r := newRig(t, 1)
	const acks = 35
	r.wire.arm("", false)
	do := func(op meta.Op) {
		t.Helper()
		if _, err := r.store.Apply(t.Context(), op); err != nil {
			t.Fatal(err)
		}
	}
	for i := range queue.Offset(acks) {
		do(record.AckUpdate{Subscription: subID, Segment: segID, Claim: queue.ClaimID{byte(i + 1)}, Done: []record.OffsetRange{{Lo: i * 10, Hi: i*10 + 10}}})
		do(record.ClaimUpdate{Subscription: subID, Segment: segID, From: i*10 + 10, To: i*10 + 20, Add: []record.Claim{claimOf(byte(i+2), i*10+10, i*10+20)}})
	}
	if got, want := len(r.wire.seen), 2*acks+acks/7; got != want {
		t.Errorf("%d requests for %d acks and claims, want %d: %v", got, acks, want, r.wire.seen)
	}
}

// TestScatteredDoneIsJoined: a filter adds more entries with each claim than a compaction removes.
func TestScatteredDoneIsJoined(t *testing.T) {
	r := newRig(t, 1)
	for from := queue.Offset(10); from < 2010; from += 400 {
		claim := record.Claim{ID: queue.ClaimID{9, byte(from)}, Attempt: 1}
		take := record.ClaimUpdate{Subscription: subID, Segment: segID, From: from, To: from + 400}
		for off := from; off < take.To; off += 2 {
			claim.Parts = append(claim.Parts, record.Part{OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}, Expires: 9000})
			take.Done = append(take.Done, record.OffsetRange{Lo: off + 1, Hi: off + 2})
		}
		take.Add = []record.Claim{claim}
		r.wire.arm("", false)
		for _, op := range []meta.Op{take, record.AckUpdate{Subscription: subID, Segment: segID, Claim: claim.ID, Done: []record.OffsetRange{{Lo: from, Hi: take.To}}}} {
			if _, err := r.store.Apply(t.Context(), op); err != nil {
				t.Fatal(err)
			}
		}
		if len(r.wire.seen) != 4 { // nothing is left to compact
			t.Fatalf("requests: %v", r.wire.seen)
		}
	}
}
