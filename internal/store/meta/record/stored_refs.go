package record

import (
	"iter"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StoredRef is a ref in a record, which keeps the ref's bytes alive. The Ref must not be changed.
type StoredRef struct {
	*Ref
	// Segment is empty if the messages are not in a segment yet. Offset, that of the first message, then has no meaning.
	Segment queue.SegmentID
	Offset  queue.Offset
}

// End returns the offset after the last message.
func (r StoredRef) End() queue.Offset { return r.Offset + queue.Offset(r.Count) }

// RefsIn yields the refs that a record owns, in order. It omits DroppedRefs, and the messages that have left a delayed entry.
// r may be of any kind, or nil.
//
// Garbage collection, fsck and backups all rely on it: bytes whose ref it misses are deleted.
func RefsIn(r meta.Record) iter.Seq[StoredRef] {
	return func(yield func(StoredRef) bool) {
		var refs []Ref
		var next StoredRef
		switch r := r.(type) {
		case *Head:
			refs, next.Segment, next.Offset = r.Tail, r.Segment, r.TailFirst
		case *RefPage:
			refs, next.Segment, next.Offset = r.Refs, r.Segment, r.First
		case *Delayed:
			refs = r.Waiting()
		}
		for i := range refs {
			next.Ref = &refs[i]
			if !next.Dropped() && !yield(next) {
				return
			}
			next.Offset = next.End()
		}
	}
}

// HasRefs reports whether RefsIn can yield anything for a kind, so that a scan need not decode the other kinds.
func HasRefs(kind meta.Kind) bool {
	return kind == meta.KindHead || kind == meta.KindPage || kind == meta.KindDelayed
}

// RunsIn returns the runs that a record owns, which its deletion must release.
func RunsIn(r meta.Record) (runs []Run) {
	for ref := range RefsIn(r) {
		runs = append(runs, ref.Owned())
	}
	return runs
}

// ObjectRefs finds the refs to objects in a scan of all records, for a backup. It relies on the order of keys, in which a segment's
// pages follow its head. The zero value is ready to use.
type ObjectRefs struct {
	// segment and start are those of the latest head.
	segment queue.SegmentID
	start   queue.Offset
}

// In yields a record's refs to objects, and whether each has messages that are neither expired nor below the segment's start.
func (o *ObjectRefs) In(r meta.Record, now queue.Millis) iter.Seq2[*Ref, bool] {
	if head, ok := r.(*Head); ok {
		o.segment, o.start = head.Segment, head.Start
	}
	return func(yield func(*Ref, bool) bool) {
		for ref := range RefsIn(r) {
			belowStart := ref.Segment == o.segment && ref.End() <= o.start
			if !ref.Inline && !yield(ref.Ref, !belowStart && !ref.Expired(now)) {
				return
			}
		}
	}
}
