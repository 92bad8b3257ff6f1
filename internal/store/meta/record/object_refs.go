package record

import (
	"iter"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HasRefs reports whether records of a kind can refer to the bodies of messages.
func HasRefs(kind meta.Kind) bool {
	return kind == meta.KindHead || kind == meta.KindPage || kind == meta.KindDelayed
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
	var refs []Ref
	var first, start queue.Offset
	switch r := r.(type) {
	case *Head:
		o.segment, o.start = r.Segment, r.Start
		refs, first, start = r.Tail, r.TailFirst, r.Start
	case *RefPage:
		refs, first = r.Refs, r.First
		if r.Segment == o.segment {
			start = o.start
		}
	case *Delayed:
		refs = r.Waiting()
	}
	return func(yield func(*Ref, bool) bool) {
		end := first
		for i := range refs {
			ref := &refs[i]
			end += queue.Offset(ref.Count)
			if !ref.Inline && !ref.Dropped() && !yield(ref, end > start && !ref.Expired(now)) {
				return
			}
		}
	}
}
