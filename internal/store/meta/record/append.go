package record

import (
	"encoding/hex"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Append commits refs to a segment's head with one conditional write and no prior read. Two appends to the same head
// never conflict. The conditions are checked in this order, and fail with:
//   - ReasonAbsent, ReasonSealed or ReasonEpoch if the head is missing, is sealed or has another epoch
//   - ReasonFenceEpoch if the head's fence epoch is above FenceEpoch
//   - ReasonNext if the head's next offset is not Next
//   - ReasonLate if the head's LastAppend is past Deadline, or a retry of this append came first
//   - ReasonUnseen if the tail no longer reaches back to SeenFrom
//   - ReasonTrim if Rolled does not match the head
//   - ReasonDuplicate if the tail already contains one of Refs
//   - ReasonSequence if the producer's sequence is not new
//   - ReasonMarkers if the head has too many retry markers
//   - ReasonProducerEvicted if the head does not know the producer and has evicted producers
//   - ReasonMemberSequence if the sequence of one of Members is not new
//   - ReasonProducerEvicted if there are Members, the head has evicted producers and SeenFrom is nil
//   - ReasonTailFull if the tail is full
//
// The result has the head after the append, and the offset of Refs[0].
type Append struct {
	// Topic is the segment's topic. It is not stored, but listeners need it unless Refs is empty.
	Topic   queue.TopicID
	Segment queue.SegmentID
	Epoch   queue.Epoch
	// FenceEpoch is the writer's fence epoch. It becomes the head's, so a former writer cannot append after a newer
	// one.
	FenceEpoch uint64
	// Next, if set, is the offset that Refs[0] must get.
	Next *queue.Offset
	// Refs has up to queue.MaxAppendRefs refs, which are appended in order. An append without refs is a sequence
	// barrier: the head records the Producer's sequence, so every later append with that sequence fails.
	Refs []Ref
	// At is the commit time. Unless Deadline is 0, the append fails once the head has seen a commit time after
	// Deadline.
	At       queue.Millis
	Deadline queue.Millis
	// Producer makes the append idempotent. If it is nil, the append fails when the head has the RetryMarker of
	// Refs[0].
	Producer *Sequence
	// Members are the idempotent producers that share a group commit. The head checks and records each sequence as if
	// the member had appended alone. They do not make the append as a whole idempotent.
	Members []Member
	// SeenFrom makes it safe to retry after an unknown outcome. The caller has searched for its refs below this offset.
	// The append fails unless the tail still holds all refs from that offset on, so that the duplicate check covers the
	// rest.
	//
	// For a Producer that the head does not know, SeenFrom also asserts that the caller read a head without that
	// producer which ended at this offset, and then found no ProducerRecord with the sequence. That finding is still
	// valid, because a producer is evicted only when the tail begins after its last append. SeenFrom asserts
	// the same for all Members.
	SeenFrom *queue.Offset
	// Buckets is the number of messages in each load bucket of the head's slot range.
	Buckets [queue.LoadBuckets]uint32
	// Payload, if set, is stored unless it exists, either before the head changes or in the same write.
	Payload *Payload
	// Rolled, if set, makes the refs bypass the tail: the same transaction writes them as a page that begins at this
	// offset. The tail must be empty, and the offset must be the head's next one.
	Rolled *queue.Offset
	// Primary, unless it is zero, is recorded in the head's Primaries. Only package history sets it.
	Primary primary.ID
}

// Sequence is an idempotent producer's ID and sequence number.
type Sequence struct {
	ID     string
	Number uint64
}

// Member is an idempotent producer's share of a group commit: Count consecutive messages, beginning with message First
// of the append.
type Member struct {
	Sequence
	First, Count uint32
}

// MaxAppendMembers bounds Append.Members. DynamoDB limits an expression to 4 KB and 300 operators.
const MaxAppendMembers = 64

// MaxSequenceIDBytes is the maximum length of Sequence.ID: a producer's ID plus a suffix for one part of a request.
const MaxSequenceIDBytes = queue.MaxProducerIDBytes + 16

// Target implements meta.Op.
func (a Append) Target() meta.Key { return HeadKey(a.Segment) }

// Name implements meta.Op.
func (a Append) Name() string { return "append" }

// Change implements meta.Op.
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
	n.Primaries = h.Primaries.afterAppend(a.Primary, base)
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
	if len(a.Members) > 0 {
		n.Producers = n.Producers.withMembers(a.Members, base, a.At)
	}
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next, Offset: base}, nil
}

// RetryMarker returns the producer ID under which a head records that the append of r was retried after a lost
// response. An append with this Producer makes all earlier attempts fail, however late they arrive.
func RetryMarker(r *Ref) string {
	return "~" + hex.EncodeToString(r.ID[:]) + "/" + strconv.FormatUint(uint64(r.First), 10)
}

// IsRetryMarker reports whether id is a RetryMarker. Markers are never evicted from the head, because appends without a
// producer are checked against the head alone.
func IsRetryMarker(id string) bool {
	const slash = 1 + 2*len(RefID{})
	return len(id) > slash && id[0] == '~' && id[slash] == '/'
}

// superseded reports whether a later attempt of the same append has taken effect.
func (a Append) superseded(h *Head) bool {
	if a.Producer != nil || len(h.Producers) == 0 {
		return false
	}
	_, marked := h.Producers.Get(RetryMarker(&a.Refs[0]))
	return marked
}

// checkPreconditions checks the conditions that do not depend on earlier appends of the same refs or producer. It
// returns the reason for the first one that fails, or 0.
func (a Append) checkPreconditions(h *Head) meta.Reason {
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
	switch reason := a.checkPreconditions(h); {
	case reason != 0:
		return reason
	case a.Deadline != 0 && h.LastAppend > a.Deadline, a.superseded(h):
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
	for _, m := range a.Members {
		if last, known := h.Producers.Get(m.ID); known && m.Number <= last.Sequence {
			return meta.ReasonMemberSequence
		}
	}
	if len(a.Members) > 0 && h.ProducersEvicted && a.SeenFrom == nil {
		return meta.ReasonProducerEvicted
	}
	if len(h.Tail)+len(a.Refs) > queue.MaxTailRefs {
		return meta.ReasonTailFull
	}
	return 0
}

// NoResend reports whether the append has no producer. The head could not recognize a late duplicate of such an append
// once its refs have been rolled.
func (a Append) NoResend() bool { return a.Producer == nil }

// Validate checks everything that does not depend on the head.
func (a Append) Validate() error {
	if n := len(a.Refs); n == 0 && a.Producer == nil || n > queue.MaxAppendRefs {
		return queue.Invalid("refs", queue.MaxAppendRefs, "has %d, not 1 to %d (or none, for a sequence barrier)", n, queue.MaxAppendRefs)
	}
	for i := range a.Refs {
		if n := a.Refs[i].Count; n == 0 || n > queue.MaxBatchRecords {
			return queue.Invalid("refs", queue.MaxBatchRecords, "a ref has %d messages, not 1 to %d", n, queue.MaxBatchRecords)
		}
		for j := range i {
			if a.Refs[i].Same(&a.Refs[j]) {
				return queue.Invalid("refs", nil, "contains a ref twice")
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
	return a.validateMembers()
}

func (a Append) validateMembers() error {
	if n := len(a.Members); n > MaxAppendMembers {
		return queue.Invalid("members", MaxAppendMembers, "has %d, more than %d", n, MaxAppendMembers)
	}
	count := CountOf(a.Refs)
	for i, m := range a.Members {
		if err := queue.ValidateToken("members", m.ID, MaxSequenceIDBytes); err != nil {
			return err
		}
		if m.Count == 0 || uint64(m.First)+uint64(m.Count) > count {
			return queue.Invalid("members", nil, "a member's messages are not among those of the append")
		}
		sameID := func(other Member) bool { return other.ID == m.ID }
		if a.Producer != nil && a.Producer.ID == m.ID || slices.ContainsFunc(a.Members[:i], sameID) {
			return queue.Invalid("members", nil, "contains a producer twice")
		}
	}
	return nil
}
