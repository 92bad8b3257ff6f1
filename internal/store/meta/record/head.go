package record

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Head is the small record of a segment that every commit changes.
type Head struct {
	Segment queue.SegmentID
	Sealed  bool
	Epoch   queue.Epoch
	Range   queue.SlotRange
	// FenceEpoch makes appends with a lower fence epoch fail (Topic.HeadFenceEpoch). It never decreases.
	FenceEpoch uint64
	// Start is the first readable offset. Messages below it were truncated.
	Start queue.Offset
	// Next is the offset of the next message to be appended.
	Next queue.Offset
	// Bytes is the size of all bodies ever appended, and Dropped the size of those below Start. Dropped is 0 if they
	// were not counted, which happens when messages expire in a topic without retention.
	Bytes, Dropped uint64
	// TailFirst is the offset of the first message of Tail[0], or Next if the tail is empty. The offsets of the other
	// refs follow from the counts, so an append does not need to know its offset.
	TailFirst queue.Offset
	Tail      []Ref
	// LastAppend is the latest commit time of any append, by the writers' clocks. A driver may round it up by less than
	// a second, because DynamoDB cannot maintain an exact maximum without conflicts between concurrent commits.
	LastAppend queue.Millis
	// Producers has the most recent idempotent producers and the retry markers. If ProducersEvicted is set, other
	// producers may have a ProducerRecord.
	Producers        Producers
	ProducersEvicted bool
	Load             Load
	// AwakeUntil has the awake mark of each trigger: until that time, a commit need not wake the trigger's dispatcher.
	AwakeUntil map[string]queue.Millis
	// Primaries is empty on a store without a primary.ID, such as DynamoDB.
	Primaries Primaries

	Advisory Advisory
}

// Load has a segment's cumulative counters other than Next and Bytes. The leader computes rates from them.
type Load struct {
	Commits uint64
	// Buckets is the histogram of messages over the segment's slot range.
	Buckets [queue.LoadBuckets]uint64
}

// HeadKey returns the key of a segment's head.
func HeadKey(segment queue.SegmentID) meta.Key { return meta.Key{PK: HeadPK(segment), SK: "head"} }

// Key implements meta.Record.
func (h *Head) Key() meta.Key { return HeadKey(h.Segment) }

// Kind implements meta.Record.
func (h *Head) Kind() meta.Kind { return meta.KindHead }

// RetainedBytes returns the size of the bodies from Start on.
func (h *Head) RetainedBytes() uint64 { return h.Bytes - min(h.Dropped, h.Bytes) }

// Find searches the tail for the ref with the given ID and first record, and returns its offset.
func (h *Head) Find(id RefID, first uint32) (queue.Offset, *Ref, bool) {
	off := h.TailFirst
	for i := range h.Tail {
		if r := &h.Tail[i]; r.ID == id && r.First == first {
			return off, r, true
		}
		off += queue.Offset(h.Tail[i].Count)
	}
	return 0, nil, false
}

// Check returns a KindCorrupt error for the first invariant that the head violates. The offsets must match the tail's
// counts, all bounds must hold, and no ref may be in the tail twice.
func (h *Head) Check() error {
	bad := func(format string, args ...any) error { return invariantError(h, format, args...) }
	switch {
	case !h.Range.Valid():
		return bad("the slot range %v is invalid", h.Range)
	case h.Next > queue.MaxOffset:
		return bad("next %d exceeds the maximum offset", h.Next)
	case h.Start > h.Next:
		return bad("start %d is above next %d", h.Start, h.Next)
	case h.Dropped > h.Bytes:
		return bad("%d of %d bytes were dropped", h.Dropped, h.Bytes)
	case h.TailFirst+queue.Offset(CountOf(h.Tail)) != h.Next:
		return bad("the tail covers [%d,+%d), which does not end at next %d", h.TailFirst, CountOf(h.Tail), h.Next)
	case len(h.Tail) > queue.MaxTailRefs:
		return bad("the tail holds %d refs", len(h.Tail))
	case !h.Primaries.valid(h.Next):
		return bad("the offsets of the primaries are out of order or past next")
	}
	for i := range h.Tail {
		if h.Tail[i].Count == 0 {
			return bad("ref %d of the tail has no messages", i)
		}
		if containsRef(h.Tail[:i], &h.Tail[i]) {
			return bad("ref %d is in the tail twice", i)
		}
	}
	for i := range h.Producers {
		p := &h.Producers[i]
		switch {
		case p.First+queue.Offset(p.Count) > h.Next:
			return bad("producer %q has offsets past next", p.ID)
		case i > 0 && h.Producers[i-1].ID >= p.ID:
			return bad("producer %q is out of order", p.ID)
		}
	}
	return nil
}

func invariantError(r meta.Record, format string, args ...any) error {
	return &queue.Error{
		Op: "check " + r.Kind().String(), Subject: r.Key().String(), Kind: queue.KindCorrupt, Message: fmt.Sprintf(format, args...),
	}
}

// HeadPK returns the partition of a segment's head and pages.
func HeadPK(segment queue.SegmentID) string { return "s/" + string(segment) }
