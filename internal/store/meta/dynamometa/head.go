package dynamometa

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The attributes of a head, besides pk, sk, v, k and ad.
const (
	headEpoch            = "e"
	headSealed           = "s" // present if sealed
	headFenceEpoch       = "g"
	headLo               = "lo"
	headHi               = "hi"
	headStart            = "st"
	headNext             = "n"
	headBytes            = "y"
	headDropped          = "yd"
	headTailFirst        = "tf"
	headTail             = "t"  // list of refs, each encoded by record.AppendRef
	headLast             = "la" // LastAppend, rounded up to a multiple of lastAppendUnit
	headProducers        = "p"  // map from producer ID to sequence, count and time (producerAttr)
	headFirsts           = "pf" // map from producer ID to the first offset of its last sequence
	headProducersEvicted = "pm" // present if producers were evicted
	headCommits          = "lc"
	headBucket           = "b"  // b0 to b15
	headAwake            = "w_" // followed by a trigger's ID
)

// lastAppendUnit is the granularity of LastAppend, in milliseconds. An update cannot compute the maximum of two times,
// so commits that arrive out of timestamp order would conflict. With rounding, all commits of one second store the same
// value, and only a commit from an earlier second must leave it unchanged (planAppend). Times are rounded up because
// LastAppend promises that nothing was appended later.
const lastAppendUnit = 1000

func roundUp(t queue.Millis) queue.Millis {
	if t <= 0 {
		return t // only tests have commit times before 1970
	}
	return (t + lastAppendUnit - 1) / lastAppendUnit * lastAppendUnit
}

func encodeHead(raw attrs, h *record.Head) {
	raw[attrLayout] = text(layoutHead)
	encodeAdvisory(raw, h.Advisory)
	raw[headEpoch] = number(h.Epoch)
	if h.Sealed {
		raw[headSealed] = number(1)
	}
	raw[headLo] = number(h.Range.Lo)
	raw[headHi] = number(h.Range.Hi)
	raw[headStart] = number(h.Start)
	raw[headNext] = number(h.Next)
	raw[headTailFirst] = number(h.TailFirst)
	raw[headLast] = number(h.LastAppend)
	raw[headTail] = refList(h.Tail)
	producers, firsts := make(attrs, len(h.Producers)), make(attrs, len(h.Producers))
	for _, p := range h.Producers {
		producers[p.ID] = producerAttr(p.ProducerState)
		firsts[p.ID] = number(p.First)
	}
	raw[headProducers], raw[headFirsts] = mapOf(producers), mapOf(firsts)
	if h.ProducersEvicted {
		raw[headProducersEvicted] = number(1)
	}
	for trigger, until := range h.AwakeUntil {
		raw[headAwake+trigger] = number(until)
	}
	setCounter(raw, headFenceEpoch, h.FenceEpoch)
	setCounter(raw, headBytes, h.Bytes)
	setCounter(raw, headDropped, h.Dropped)
	setCounter(raw, headCommits, h.Load.Commits)
	for i, n := range h.Load.Buckets {
		setCounter(raw, bucketName(i), n)
	}
}

// setCounter omits a zero, because ADD creates a missing attribute.
func setCounter(raw attrs, name string, n uint64) {
	if n != 0 {
		raw[name] = number(n)
	}
}

func bucketName(i int) string { return headBucket + strconv.Itoa(i) }

func refList(refs []record.Ref) types.AttributeValue {
	list := make([]types.AttributeValue, len(refs))
	for i := range refs {
		list[i] = binaryOf(record.AppendRef(nil, &refs[i]))
	}
	return &types.AttributeValueMemberL{Value: list}
}

// producerAttr encodes the part of a producer's state that is known before the append. It starts with the big-endian
// sequence, so that DynamoDB's comparison of binary values compares sequences. The first offset is a separate
// attribute, because the update copies it from the head's next offset.
func producerAttr(p record.ProducerState) types.AttributeValue {
	b := sequenceBytes(p.Sequence)
	b = binary.AppendUvarint(b, uint64(p.Count))
	return binaryOf(binary.AppendVarint(b, int64(p.At)))
}

func sequenceBytes(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func decodeProducer(v types.AttributeValue) (p record.ProducerState, ok bool) {
	b, ok := v.(*types.AttributeValueMemberB)
	if !ok || len(b.Value) < 8 {
		return p, false
	}
	count, n := binary.Uvarint(b.Value[8:])
	if n <= 0 {
		return p, false
	}
	at, m := binary.Varint(b.Value[8+n:])
	if m <= 0 || 8+n+m != len(b.Value) || count > math.MaxUint32 {
		return p, false
	}
	return record.ProducerState{Sequence: binary.BigEndian.Uint64(b.Value), Count: uint32(count), At: queue.Millis(at)}, true
}

func decodeHead(key meta.Key, f *fields) *record.Head {
	h := &record.Head{
		Segment: queue.SegmentID(strings.TrimPrefix(key.PK, record.HeadPK(""))),
		Epoch:   queue.Epoch(f.uint(headEpoch)), Sealed: f.m[headSealed] != nil, FenceEpoch: f.optUint(headFenceEpoch),
		Range: queue.SlotRange{Lo: f.uint32(headLo), Hi: f.uint32(headHi)},
		Start: f.offset(headStart), Next: f.offset(headNext), TailFirst: f.offset(headTailFirst),
		Bytes: f.optUint(headBytes), Dropped: f.optUint(headDropped), LastAppend: f.millis(headLast),
		Advisory: f.advisory(),
	}
	for name := range f.m {
		if trigger, ok := strings.CutPrefix(name, headAwake); ok {
			if h.AwakeUntil == nil {
				h.AwakeUntil = make(map[string]queue.Millis)
			}
			h.AwakeUntil[trigger] = f.millis(name)
		}
	}
	h.Load.Commits = f.optUint(headCommits)
	for i := range h.Load.Buckets {
		h.Load.Buckets[i] = f.optUint(bucketName(i))
	}
	if tail := f.list(headTail); len(tail) > 0 {
		h.Tail = make([]record.Ref, len(tail))
		for i, v := range tail {
			b, ok := v.(*types.AttributeValueMemberB)
			if !ok {
				f.fail(headTail)
				return h
			}
			ref, err := record.DecodeRef(b.Value)
			if err != nil && f.err == nil {
				f.err = fmt.Errorf("ref %d: %w", i, err)
			}
			h.Tail[i] = ref
		}
	}
	h.Producers, h.ProducersEvicted = f.producers(), f.m[headProducersEvicted] != nil
	return h
}

func (f *fields) producers() record.Producers {
	states := f.object(headProducers)
	firsts := fields{m: f.object(headFirsts)}
	if len(states) == 0 {
		return nil
	}
	out := make(record.Producers, 0, len(states))
	for _, id := range slices.Sorted(maps.Keys(states)) {
		p, ok := decodeProducer(states[id])
		if !ok {
			f.fail(headProducers)
		}
		p.First = firsts.offset(id)
		out = append(out, record.Producer{ID: id, ProducerState: p})
	}
	if firsts.err != nil {
		f.fail(headFirsts)
	}
	return out
}

// headPlan returns the update that executes op on a head. last is the head as it was last seen. A Trim requires it.
func headPlan(op meta.Op, last *record.Head) *expr {
	e := &expr{}
	switch op := op.(type) {
	case record.Append:
		planAppend(e, op, last)
	case record.Seal:
		e.exists()
		e.where(e.path(headEpoch), " = ", e.val(number(op.Epoch)))
		e.setTo(e.path(headSealed), number(1))
	case record.RaiseFenceEpoch:
		e.exists()
		planFenceEpoch(e, op.FenceEpoch)
	case record.MarkAwake:
		e.exists()
		if op.Until == 0 {
			e.drop(e.path(headAwake + op.Trigger))
		} else {
			e.setTo(e.path(headAwake+op.Trigger), number(op.Until))
		}
	case record.CheckNext:
		e.where("attribute_not_exists(", e.path(headSealed), ")")
		e.where(e.path(headNext), " = ", e.val(number(op.Next)))
	case record.Trim:
		planTrim(e, op, last)
	case record.Truncate:
		start, dropped := e.path(headStart), e.path(headDropped)
		from, bytes := e.val(number(op.Start)), e.val(number(op.Dropped))
		e.where(start, " <= ", from)
		e.where(e.path(headNext), " >= ", from)
		e.where("(attribute_not_exists(", dropped, ") OR ", dropped, " <= ", bytes, ")")
		e.set = append(e.set, start+" = "+from)
		if op.Dropped != 0 {
			e.set = append(e.set, dropped+" = "+bytes)
		}
	case record.Touch:
		// At is a bound and not a commit time, so it is not rounded.
		e.exists()
		e.where("attribute_not_exists(", e.path(headSealed), ")")
		e.where(e.path(headLast), " < ", e.val(number(op.At)))
		e.setTo(e.path(headLast), number(op.At))
	}
	return e
}

// planFenceEpoch sets a head's fence epoch, on condition that the stored one is not higher.
func planFenceEpoch(e *expr, epoch uint64) {
	path := e.path(headFenceEpoch)
	if epoch == 0 {
		e.where("attribute_not_exists(", path, ")")
		return
	}
	v := e.val(number(epoch))
	e.where("(attribute_not_exists(", path, ") OR ", path, " <= ", v, ")")
	e.set = append(e.set, path+" = "+v)
}

func planAppend(e *expr, a record.Append, last *record.Head) {
	e.exists()
	e.where("attribute_not_exists(", e.path(headSealed), ")")
	e.where(e.path(headEpoch), " = ", e.val(number(a.Epoch)))
	planFenceEpoch(e, a.FenceEpoch)
	if a.Next != nil {
		e.where(e.path(headNext), " = ", e.val(number(*a.Next)))
	}
	if a.Deadline != 0 {
		e.where(e.path(headLast), " <= ", e.val(number(a.Deadline)))
	}
	if a.SeenFrom != nil {
		e.where(e.path(headTailFirst), " <= ", e.val(number(*a.SeenFrom)))
	}
	if a.Rolled != nil {
		next := e.val(number(*a.Rolled))
		e.where(e.path(headTailFirst), " = ", next)
		e.where(e.path(headNext), " = ", next)
		e.setTo(e.path(headTailFirst), number(*a.Rolled+queue.Offset(record.CountOf(a.Refs))))
	} else {
		planTail(e, a)
	}

	// LastAppend never decreases, so if it was later than this commit, it still is.
	if at := roundUp(a.At); last == nil || last.LastAppend <= at {
		v := e.val(number(at))
		e.where(e.path(headLast), " <= ", v)
		e.set = append(e.set, e.path(headLast)+" = "+v)
	}
	count := record.CountOf(a.Refs)
	if a.Producer == nil {
		e.where("attribute_not_exists(", e.path(headProducers, record.RetryMarker(&a.Refs[0])), ")")
	}
	if p := a.Producer; p != nil {
		state, seq := e.path(headProducers, p.ID), e.val(binaryOf(sequenceBytes(p.Number)))
		unknown := "attribute_not_exists(" + state + ")"
		switch {
		case record.IsRetryMarker(p.ID):
			unknown += " AND size(" + e.path(headProducers) + ") < " + e.val(number(queue.MaxHeadProducers))
		case a.SeenFrom == nil:
			unknown += " AND attribute_not_exists(" + e.path(headProducersEvicted) + ")"
		}
		e.where("(", state, " < ", seq, " OR ", unknown, ")")
		e.setTo(state, producerAttr(record.ProducerState{Sequence: p.Number, Count: uint32(count), At: a.At}))
		// Operands are read before anything is written, so this is the next offset before the append. Adding 0 works
		// around minidyn, where the two attributes would otherwise share one number that the ADD then changes.
		e.set = append(e.set, e.path(headFirsts, p.ID)+" = "+e.path(headNext)+" + "+e.val(number(0)))
	}
	planMembers(e, a)
	var bytes uint64
	for i := range a.Refs {
		bytes += uint64(a.Refs[i].Bytes)
	}
	e.addTo(headNext, count)
	e.addTo(headBytes, bytes)
	e.addTo(headCommits, 1)
	for i, n := range a.Buckets {
		e.addTo(bucketName(i), uint64(n))
	}
}

// planMembers checks and records the sequences of a group commit. A comparison with a missing attribute is false, so
// the condition needs two operators for each member.
func planMembers(e *expr, a record.Append) {
	if len(a.Members) == 0 {
		return
	}
	if a.SeenFrom == nil {
		e.where("attribute_not_exists(", e.path(headProducersEvicted), ")")
	}
	var repeated []string
	for _, m := range a.Members {
		state := e.path(headProducers, m.ID)
		repeated = append(repeated, state+" >= "+e.val(binaryOf(sequenceBytes(m.Number))))
		e.setTo(state, producerAttr(record.ProducerState{Sequence: m.Number, Count: m.Count, At: a.At}))
		e.set = append(e.set, e.path(headFirsts, m.ID)+" = "+e.path(headNext)+" + "+e.val(number(m.First)))
	}
	e.where("NOT (", strings.Join(repeated, " OR "), ")")
}

// planTail adds the refs of an append to the tail.
func planTail(e *expr, a record.Append) {
	tail, refs := e.path(headTail), refList(a.Refs)
	if len(a.Refs) > 0 { // a single NOT, because an expression is limited to 4 KB and 300 operators
		var present []string
		for _, ref := range refs.(*types.AttributeValueMemberL).Value {
			present = append(present, "contains("+tail+", "+e.val(ref)+")")
		}
		e.where("NOT (", strings.Join(present, " OR "), ")")
	}
	e.where("size(", tail, ") <= ", e.val(number(queue.MaxTailRefs-len(a.Refs))))
	e.set = append(e.set, tail+" = list_append("+tail+", "+e.val(refs)+")")
}

func planTrim(e *expr, t record.Trim, h *record.Head) {
	e.where(e.path(headTailFirst), " = ", e.val(number(t.First)))
	tail := e.path(headTail)
	e.where("size(", tail, ") >= ", e.val(number(t.Count)))
	for i := t.Count - 1; i >= 0; i-- { // backwards, because emulators shift the list after each removal
		e.drop(tail + "[" + strconv.Itoa(i) + "]")
	}
	// The refs in h are still valid, because the ref at an offset never changes.
	e.setTo(e.path(headTailFirst), number(t.First+queue.Offset(record.CountOf(h.Tail[:t.Count]))))
	if t.ProducersEvicted {
		e.setTo(e.path(headProducersEvicted), number(1))
	}
	for _, p := range t.Evict {
		if now, known := h.Producers.Get(p.ID); !known || now != p.ProducerState {
			continue // the producer has appended since
		}
		state := e.path(headProducers, p.ID)
		e.where(state, " = ", e.val(producerAttr(p.ProducerState)))
		e.drop(state)
		e.drop(e.path(headFirsts, p.ID))
	}
}
