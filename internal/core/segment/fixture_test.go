package segment_test

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const segID = queue.SegmentID("0123456789abcdef")

// fixture is one empty segment on memory stores.
type fixture struct {
	*teststore.Stores
	t       *testing.T
	segment *record.Segment
	// log works on the bare stores, without injected faults.
	log *segment.Log
	// commits and sequence number the commits of producers.
	commits  int
	sequence uint64
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{
		Stores: teststore.New(t, teststore.Options{}), t: t,
		segment: &record.Segment{ID: segID, Range: queue.Ring(), Epoch: 1},
	}
	f.log = f.newLog(f.Records, f.Objects)
	f.PutRecord(&record.Head{Segment: segID, Epoch: 1, Range: queue.Ring()})
	return f
}

// newLog returns the Log of another process, with empty caches.
func (f *fixture) newLog(m meta.Store, b blob.Store) *segment.Log {
	return segment.New(segment.Deps{Meta: m, Blob: b, IDs: f.IDs, Clock: f.Now})
}

// commit returns a commit of count messages, whose ref has the id n.
func (f *fixture) commit(n byte, count uint32) segment.Commit {
	at := f.Millis()
	return segment.Commit{
		Segment: f.segment, At: at, Deadline: at.Add(queue.CommitTimeout),
		Refs: []record.Ref{{
			Kind: record.RefBatch, ID: record.RefID{n}, Object: fmt.Sprintf("batches/%d", n), Len: 1,
			Count: count, Created: at, Bytes: int64(count),
		}},
	}
}

// layout reads the whole segment and returns the ref id at each offset.
func (f *fixture) layout() map[queue.Offset]byte {
	f.t.Helper()
	head, err := f.log.Head(f.t.Context(), segID)
	if err != nil {
		f.t.Fatal(err)
	}
	got := make(map[queue.Offset]byte)
	next := queue.Offset(0)
	for loc, err := range f.log.Refs(f.t.Context(), head, 0) {
		if err != nil {
			f.t.Fatal(err)
		}
		if loc.Offset != next {
			f.t.Fatalf("a ref starts at %d, want %d: offsets are not dense", loc.Offset, next)
		}
		for off := loc.Offset; off < loc.End(); off++ {
			got[off] = loc.Ref.ID[0]
		}
		next = loc.End()
	}
	if next != head.Next {
		f.t.Fatalf("the refs end at %d, but the head ends at %d", next, head.Next)
	}
	return got
}

func (f *fixture) head() *record.Head {
	f.t.Helper()
	head, err := f.log.Head(f.t.Context(), segID)
	f.Must(err)
	return head
}

func (f *fixture) changeHead(change func(*record.Head)) {
	head := *f.head()
	change(&head)
	f.PutRecord(&head)
}

func (f *fixture) roll() { f.Must(f.log.Roll(f.t.Context(), f.head())) }

func (f *fixture) seal() {
	f.Must(f.Records.Apply(f.t.Context(), record.Seal{Segment: segID, Epoch: 1}))
}

// addSegment creates another empty segment.
func (f *fixture) addSegment() *record.Segment {
	seg := &record.Segment{ID: f.IDs.Segment(), Range: queue.Ring(), Epoch: 1}
	f.PutRecord(&record.Head{Segment: seg.ID, Epoch: 1, Range: queue.Ring()})
	return seg
}

// fillHead appends refs with headers of the given size, without a roll, until the head has no room for another.
func (f *fixture) fillHead(headerBytes int) {
	for n := byte(1); ; n++ {
		filler := f.commit(n, 1).Op()
		filler.Refs[0].Headers = make([]byte, headerBytes)
		_, err := f.Records.Apply(f.t.Context(), filler)
		if queue.Is(err, queue.KindTooLarge) || meta.IsConditionFailed(err, meta.ReasonTailFull) {
			return
		}
		f.Must(err)
	}
}

// wantNext checks where a segment ends.
func (f *fixture) wantNext(id queue.SegmentID, want queue.Offset) {
	f.t.Helper()
	head, err := f.log.Head(f.t.Context(), id)
	f.Must(err)
	if head.Next != want {
		f.t.Errorf("segment %s ends at %d, want %d", id, head.Next, want)
	}
}

// simulate runs a subtest in virtual time, so that backoffs take none.
func simulate(t *testing.T, name string, test func(*testing.T, *fixture)) {
	t.Run(name, func(t *testing.T) {
		faketime.Test(t, func(t *testing.T) { test(t, newFixture(t)) })
	})
}
