package record

import (
	"encoding/hex"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Head is the one small record of a segment that a commit changes.
type Head struct {
	Segment queue.SegmentID
	Sealed  bool
	Epoch   queue.Epoch
	Range   queue.SlotRange
	// FenceEpoch keeps out appends with a lower one (Topic.Gate). It only grows.
	FenceEpoch uint64
	// Start is the first readable offset; those below were truncated.
	Start queue.Offset
	// Next is the offset that the next message gets.
	Next queue.Offset
	// Bytes is the length of all bodies ever appended, Dropped that of those below Start. Dropped is 0 where nobody counted
	// them: in a topic without retention whose messages expired.
	Bytes, Dropped uint64
	// TailFirst is the offset of the first message of Tail[0]; Next if the tail is empty. Offsets
	// of the tail's refs follow from their counts, so that an append need not know its offset.
	TailFirst queue.Offset
	Tail      []Ref
	// LastAppend is the latest commit time of all appends, by the writers' clocks. A store may round it up by less than a
	// second, because DynamoDB cannot keep a maximum without conflicts between concurrent commits.
	LastAppend queue.Millis
	// Producers are the latest idempotent producers, and retry markers. If Moved, others have records of their own
	// (ProducerRecord).
	Producers        Producers
	ProducersEvicted bool
	Load             Load
	// AwakeUntil has the awake marks, by trigger: before that time a commit need not wake its dispatcher.
	AwakeUntil map[string]queue.Millis
}

// Load are counters of a segment since it was made, in addition to Next and Bytes. The leader computes rates from them.
type Load struct {
	Commits uint64
	// Buckets is the histogram of messages over the segment's slot range.
	Buckets [queue.LoadBuckets]uint64
}

// HeadKey is the key of a segment's head.
func HeadKey(segment queue.SegmentID) meta.Key { return meta.Key{HeadPK(segment), "head"} }

// Key implements Record.
func (h *Head) Key() meta.Key { return HeadKey(h.Segment) }

// Kind implements Record.
func (h *Head) Kind() meta.Kind { return meta.KindHead }

// RetainedBytes is the length of the bodies from Start on.
func (h *Head) RetainedBytes() uint64 { return h.Bytes - min(h.Dropped, h.Bytes) }

// Find finds an append in the tail by its id and first record.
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

// Append commits refs to a segment's head, by one atomic conditional write without a read before it. Two appends to one head
// never conflict. It is refused, in this order, if the head is absent, sealed or of another epoch; its gate is above Gate; its
// next offset is not Next; its LastAppend is past Deadline (late); its tail no longer reaches back to SeenFrom (unseen) or
// already has one of Refs (duplicate); the producer's sequence is not new; the head does not know the producer and has moved
// others (moved); it has too many retry markers (markers); or the tail is full.
//
// The result's Item is the head after the append, Offset the base offset of Refs[0].
type Append struct {
	Segment queue.SegmentID
	Epoch   queue.Epoch
	// FenceEpoch is the topic's gate that the writer may pass. It becomes the head's: no former writer appends after a new one.
	FenceEpoch uint64
	// Next, if set, is the offset that Refs[0] must get.
	Next *queue.Offset
	// Refs are up to queue.MaxAppendRefs refs, appended in order. With none the append is a fence: the head
	// remembers the Producer's sequence for no message, and so refuses every append of it that arrives later.
	Refs []Ref
	// At is the commit time. The append is refused after another one that is later than Deadline, if that is not 0.
	At       queue.Millis
	Deadline queue.Millis
	// Producer makes the append idempotent; nil without a producer. Then the append is also refused (late) if the head has
	// the RetryMarker of Refs[0].
	Producer *Sequence
	// SeenFrom makes a retry after an unknown outcome safe. The caller has looked for its refs below this offset; the
	// append is refused unless the tail still holds all refs from there on, which are checked for duplicates.
	//
	// For a Producer that the head does not know, it says that the caller saw a head without the producer that ended at this
	// offset, and then found no record of the sequence. That still holds: a producer leaves the head only when the tail
	// begins after its last append.
	SeenFrom *queue.Offset
	// Buckets is how many of the messages fall in each load bucket of the head's range.
	Buckets [queue.LoadBuckets]uint32
	// Payload, if any, is put if absent, before the head changes or in the same write.
	Payload *Payload
	// Rolled, if set, is the head's next offset. The same transaction puts a page of Refs that begins there, so they do not
	// go through the tail. Refused (trim) if the tail is not empty or the next offset is another.
	Rolled *queue.Offset
}

// Sequence is an idempotent producer's id and sequence.
type Sequence struct {
	ID     string
	Number uint64
}

// MaxSequenceIDBytes bounds the id of a Sequence: a producer's id and a suffix for its part of a call.
const MaxSequenceIDBytes = queue.MaxProducerIDBytes + 16

// Target implements Op.
func (a Append) Target() meta.Key { return HeadKey(a.Segment) }

// Name implements Op.
func (a Append) Name() string { return "append" }

// Change implements Op.
func (a Append) Change(cur *meta.Item) (*meta.Item, meta.Result, error) { return a.change(cur, nil) }

func (a Append) change(cur *meta.Item, tails Tails) (*meta.Item, meta.Result, error) {
	h, err := headOf(a, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if reason := a.check(h); reason != 0 {
		return nil, meta.Result{}, meta.FailCondition(a, cur, reason)
	}
	n := *h
	n.FenceEpoch = a.FenceEpoch
	base := h.Next
	count := CountOf(a.Refs)
	n.Next += queue.Offset(count)
	if a.Rolled != nil {
		n.TailFirst = n.Next
	} else {
		n.Tail = tails.join(h.Tail, a.Refs)
	}
	n.LastAppend = max(h.LastAppend, a.At)
	for i := range a.Refs {
		n.Bytes += uint64(a.Refs[i].Bytes)
	}
	n.Load.Commits++
	for i, c := range a.Buckets {
		n.Load.Buckets[i] += uint64(c)
	}
	if a.Producer != nil {
		n.Producers = h.Producers.With(a.Producer.ID, ProducerState{
			Sequence: a.Producer.Number, First: base, Count: uint32(count), At: a.At,
		})
	}
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next, Offset: base}, nil
}

// RetryMarker is the producer id by which a head remembers that the append of r was retried after a lost response. An append
// that carries it as its Producer fences all earlier attempts, however late they arrive.
func RetryMarker(r *Ref) string {
	return "~" + hex.EncodeToString(r.ID[:]) + "/" + strconv.FormatUint(uint64(r.First), 10)
}

// IsRetryMarker reports whether id was made by RetryMarker. Appends without a producer are checked against the head alone, so
// markers never move to records.
func IsRetryMarker(id string) bool {
	const slash = 1 + 2*len(RefID{})
	return len(id) > slash && id[0] == '~' && id[slash] == '/'
}

// overtaken reports whether a later attempt of the same append has taken effect.
func (a Append) overtaken(h *Head) bool {
	if a.Producer != nil || len(h.Producers) == 0 {
		return false
	}
	_, marked := h.Producers.Get(RetryMarker(&a.Refs[0]))
	return marked
}

// admitted checks what does not depend on earlier appends of the same refs or producer.
func (a Append) admitted(h *Head) meta.Reason {
	switch {
	case h.Sealed:
		return meta.ReasonSealed
	case h.Epoch != a.Epoch:
		return meta.ReasonEpoch
	case h.FenceEpoch > a.FenceEpoch:
		return meta.ReasonFenceEpoch
	case a.Next != nil && h.Next != *a.Next:
		return meta.ReasonNext
	}
	return 0
}

func (a Append) check(h *Head) meta.Reason {
	switch reason := a.admitted(h); {
	case reason != 0:
		return reason
	case a.Deadline != 0 && h.LastAppend > a.Deadline, a.overtaken(h):
		return meta.ReasonLate
	case a.SeenFrom != nil && h.TailFirst > *a.SeenFrom:
		return meta.ReasonUnseen
	case a.Rolled != nil && (len(h.Tail) > 0 || h.Next != *a.Rolled):
		return meta.ReasonTrim
	}
	for i := range a.Refs {
		if containsRef(h.Tail, &a.Refs[i]) {
			return meta.ReasonDuplicate
		}
	}
	if p := a.Producer; p != nil {
		last, known := h.Producers.Get(p.ID)
		switch {
		case known && p.Number <= last.Sequence:
			return meta.ReasonSequence
		case known:
		case IsRetryMarker(p.ID):
			if len(h.Producers) >= queue.MaxHeadProducers {
				return meta.ReasonMarkers
			}
		case h.ProducersEvicted && a.SeenFrom == nil:
			return meta.ReasonProducerEvicted
		}
	}
	if len(h.Tail)+len(a.Refs) > queue.MaxTailRefs {
		return meta.ReasonTailFull
	}
	return 0
}

// NoResend reports whether the append has no producer. The head could not recognize a late duplicate of such an append
// once its refs have been rolled.
func (a Append) NoResend() bool { return a.Producer == nil }

// Validate checks what does not depend on the head.
func (a Append) Validate() error {
	if n := len(a.Refs); n == 0 && a.Producer == nil || n > queue.MaxAppendRefs {
		return queue.Invalid("refs", queue.MaxAppendRefs, "has %d, not 1 to %d (or none, to fence a producer's sequence)", n, queue.MaxAppendRefs)
	}
	for i := range a.Refs {
		if n := a.Refs[i].Count; n == 0 || n > queue.MaxBatchRecords {
			return queue.Invalid("refs", queue.MaxBatchRecords, "a ref has %d messages, not 1 to %d", n, queue.MaxBatchRecords)
		}
		for j := range i {
			if a.Refs[i].Same(&a.Refs[j]) {
				return queue.Invalid("refs", nil, "holds one ref twice")
			}
		}
	}
	if a.Producer != nil {
		if err := queue.ValidateToken("producer", a.Producer.ID, MaxSequenceIDBytes); err != nil {
			return err
		}
	}
	if a.Payload != nil && a.Payload.ID == "" {
		return queue.Invalid("payload", nil, "has no id")
	}
	return nil
}

func headOf(op meta.Op, cur *meta.Item) (*Head, error) {
	if cur == nil {
		return nil, meta.FailCondition(op, nil, meta.ReasonAbsent)
	}
	h, ok := cur.Record.(*Head)
	if !ok {
		return nil, corruptKind(op)
	}
	return h, nil
}

func corruptKind(op meta.Op) error {
	return &queue.Error{Op: op.Name(), Subject: op.Target().String(), Kind: queue.KindCorrupt, Message: "the key holds a record of another kind"}
}

// Trim removes the first Count refs of a head's tail. It is refused (trim) unless the tail starts at First and has Count refs. A
// roll is one transaction of a Trim and the Put of a page with the same refs, if that is absent: a page is written only while
// the head still has its refs, so a stalled writer cannot restore a page that the compactor has replaced (docs/internals/decisions/0002).
// A sealed head may be trimmed.
//
// Trim also removes the producers of Leave whose state is still the given one. Their last appends must be below the offset that
// the tail then begins at (Append.SeenFrom). Moved notes in the head that the same transaction puts records of some of them.
//
// Seen is the head as the caller has read it, maybe long ago, or nil. It saves drivers a read; the conditions are checked
// against the stored head.
type Trim struct {
	Segment          queue.SegmentID
	First            queue.Offset
	Count            int
	Evict            Producers
	ProducersEvicted bool
	Seen             *Head
}

// Target implements Op.
func (t Trim) Target() meta.Key { return HeadKey(t.Segment) }

// Name implements Op.
func (t Trim) Name() string { return "trim" }

// Validate checks the range of Count.
func (t Trim) Validate() error {
	if t.Count < 0 || t.Count > queue.MaxTailRefs {
		return queue.Invalid("count", queue.MaxTailRefs, "must be 0 to %d, not %d", queue.MaxTailRefs, t.Count)
	}
	return nil
}

// Change implements Op.
func (t Trim) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(t, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if h.TailFirst != t.First || len(h.Tail) < t.Count {
		return nil, meta.Result{}, meta.FailCondition(t, cur, meta.ReasonTrim)
	}
	n := *h
	n.TailFirst += queue.Offset(CountOf(h.Tail[:t.Count]))
	n.Tail = slices.Clone(h.Tail[t.Count:])
	if len(t.Evict) > 0 {
		n.Producers = h.Producers.Without(t.leaves)
	}
	n.ProducersEvicted = h.ProducersEvicted || t.ProducersEvicted
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}

func (t Trim) leaves(p *Producer) bool {
	state, leaves := t.Evict.Get(p.ID)
	return leaves && state == p.ProducerState
}

// Seal ends a segment: it takes no more appends. Refused if the head is absent or of another epoch;
// sealing twice is no error.
type Seal struct {
	Segment queue.SegmentID
	Epoch   queue.Epoch
}

// Target implements Op.
func (s Seal) Target() meta.Key { return HeadKey(s.Segment) }

// Name implements Op.
func (s Seal) Name() string { return "seal" }

// Change implements Op.
func (s Seal) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(s, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if h.Epoch != s.Epoch {
		return nil, meta.Result{}, meta.FailCondition(s, cur, meta.ReasonEpoch)
	}
	n := *h
	n.Sealed = true
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}

// Touch advances a head's LastAppend to At, which fences all appends with an earlier deadline that are still in flight.
// Refused if the head is absent. It does not change a sealed head, or one that is past At.
type Touch struct {
	Segment queue.SegmentID
	At      queue.Millis
}

// Target implements Op.
func (t Touch) Target() meta.Key { return HeadKey(t.Segment) }

// Name implements Op.
func (t Touch) Name() string { return "touch" }

// Change implements Op.
func (t Touch) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(t, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if h.Sealed || h.LastAppend >= t.At {
		return cur, meta.Result{Item: *cur}, nil
	}
	n := *h
	n.LastAppend = t.At
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}
