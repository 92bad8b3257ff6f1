package metatest

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// unknownAdvisory returns a section of the maximum size, with a tag that no program uses.
func unknownAdvisory(t *testing.T) record.Advisory {
	t.Helper()
	const tagAndLengthBytes = 5
	value := strings.Repeat("\xff", record.MaxAdvisoryBytes-tagAndLengthBytes)
	advisory, err := record.Advisory{}.With(65535, value)
	if err != nil {
		t.Fatal(err)
	}
	return advisory
}

func (s store) hasAdvisory(what string, r meta.Record, want record.Advisory) {
	s.t.Helper()
	if got := *record.AdvisoryOf(r); got != want {
		s.t.Errorf("%s: the %s has the advisory section %.20q, want %.20q", what, r.Kind(), got.Bytes(), want.Bytes())
	}
}

// testAdvisoryRoundTrip checks that a section is durable, and survives when its record is read and put again.
func testAdvisoryRoundTrip(t *testing.T, h Harness) {
	s := open(t, h)
	want := unknownAdvisory(t)
	var keys []meta.Key
	for _, r := range everyKind() {
		if advisory := record.AdvisoryOf(r); advisory != nil {
			*advisory = want
			s.hasAdvisory("put", s.must(meta.Put{Record: r, Version: 1}).Item.Record, want)
			keys = append(keys, r.Key())
		}
	}
	if h.Reopen != nil {
		s.Store = h.Reopen(t, s.Store)
	}
	for _, key := range keys {
		s.must(meta.Put{Record: s.find(key).Record, If: meta.At(1), Version: 2})
		s.mustFail(meta.Delete{Key: key, If: meta.At(1)}, meta.ReasonVersion)
		page, err := s.Query(t.Context(), meta.Range{PK: key.PK, From: key.SK, Limit: 1})
		if err != nil || len(page.Items) != 1 {
			t.Fatalf("query %s: %+v, %v", key, page, err)
		}
		s.hasAdvisory("query", page.Items[0].Record, want)
	}
}

// testOpsPreserveAdvisory runs every op that changes a head or a cursor, alone and in a transaction.
func testOpsPreserveAdvisory(t *testing.T, h Harness) {
	want := unknownAdvisory(t)
	head := newHead()
	head.Advisory = want
	create := claimNew(1, 0, 10)
	create.Create = &record.Cursor{Subscription: subID, Segment: segID, Advisory: want}
	ack, release, extend := ackOf(1), ackOf(1), ackOf(2)
	ack.Done = []record.OffsetRange{span(0, 2)}
	release.Release = []record.Retry{{OffsetRange: span(4, 6), Attempts: 1}}
	extend.Extend, extend.Until = []record.OffsetRange{span(10, 20)}, 9500
	ops := []meta.Op{
		putHead(head),
		appendOf(refs(1, 3)...),
		record.Trim{Segment: segID, Count: 1},
		record.Truncate{Segment: segID, Start: 1},
		record.Touch{Segment: segID, At: 5000},
		record.MarkAwake{Segment: segID, Trigger: "a", Until: 6000},
		record.RaiseFenceEpoch{Segment: segID, FenceEpoch: 1},
		record.Seal{Segment: segID, Epoch: head.Epoch},
		create, claimNew(2, 10, 20), ack, release, extend,
	}
	t.Run("Apply", func(t *testing.T) {
		s := open(t, h)
		for _, op := range ops {
			s.hasAdvisory("result of "+op.Name(), s.must(op).Item.Record, want)
			s.hasAdvisory("after "+op.Name(), s.find(op.Target()).Record, want)
		}
	})
	t.Run("Transact", func(t *testing.T) {
		s := open(t, h)
		for _, op := range ops {
			results, err := s.Transact(t.Context(), []meta.Op{op, meta.Delete{Key: record.NameKey("other")}})
			if err != nil {
				t.Fatalf("%s: %v", op.Name(), err)
			}
			s.hasAdvisory("result of "+op.Name(), results[0].Item.Record, want)
			s.hasAdvisory("after "+op.Name(), s.find(op.Target()).Record, want)
		}
	})
}
