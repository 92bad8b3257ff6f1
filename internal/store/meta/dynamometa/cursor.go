package dynamometa

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math"
	"slices"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The attributes of a cursor, besides pk, sk, v, k and ad.
const (
	curCommitted = "f"
	curNext      = "n"
	curClaims    = "c" // map from the claim ID in hexadecimal to a claim (see below)
	curDone      = "d" // map from lo to hi of done ranges, which may overlap, touch, or lie below f
	curRetries   = "r" // map from lo to a retry (retryAttr)
	curPacked    = "s" // further done ranges and retries, if there are many (cursor_packed.go)
	curLastClaim = "t" // time of the last claim, if it is known

	// These are present in a leaf, and in a root record that has or had leaves (record.Leaves).
	curLeaves    = "w" // version
	curLeafEnd   = "e"
	curLeafClaim = "m"

	// These are present only in layoutDistributed (record.Distribution).
	curDistributionState = "g"
	curDistributionAt    = "u"

	// A claim is a map. A claim with a single part covers [l, h) until x. One that was partly released or extended
	// lists its parts in p. The claim holds those of its messages that d and f do not mark as done, so an ack changes
	// only s.
	claimAttempt = "a"
	claimLo      = "l"
	claimHi      = "h"
	claimExpires = "x"
	claimParts   = "p"
	claimFirst   = "t" // time of the first delivery, if it is kept
	claimReason  = "y" // why the previous delivery failed, if that is known
	claimExcuses = "e" // the ranges that have a record.Excuse, if any do
	claimChanges = "s" // change counter, so that a claim never returns to an earlier state
)

// span is a half-open range of offsets.
type span = record.OffsetRange

func encodeCursor(raw attrs, c *record.Cursor) {
	encodeAdvisory(raw, c.Advisory)
	raw[attrLayout] = text(layoutCursor)
	if c.Leaf != "" || c.Leaves != (record.Leaves{}) {
		raw[attrLayout] = text(layoutLeaves)
		raw[curLeaves], raw[curLeafEnd], raw[curLeafClaim] = number(c.Leaves.Version), number(c.Leaves.End), number(c.LeafClaims)
	}
	if d := c.Leaves.Distribution; d != (record.Distribution{}) {
		raw[attrLayout] = text(layoutDistributed)
		raw[curDistributionState], raw[curDistributionAt] = number(uint64(d.State)), number(d.At)
	}
	raw[curNext] = number(c.Next)
	if c.LastClaim != 0 {
		raw[curLastClaim] = number(c.LastClaim)
	}
	claims := make(attrs, len(c.Claims))
	for id, cl := range c.Claims {
		claims[id.String()] = claimAttr(cl, 0)
	}
	raw[curClaims] = mapOf(claims)
	encodeRanges(raw, c)
}

// encodeRanges adds the done ranges and the retries.
func encodeRanges(raw attrs, c *record.Cursor) {
	done, retries, packs := attrs{}, attrs{}, isWorthPacking(c)
	if packs {
		raw[curPacked] = binaryOf(packRuns(c, skippedRuns(c.Retries)))
	} else {
		for _, r := range c.Done {
			done[offsetKey(r.Lo)] = number(r.Hi)
		}
	}
	for _, r := range c.Retries {
		if !packs || !isSkipped(r) {
			retries[offsetKey(r.Lo)] = retryAttr(r)
		}
	}
	raw[curCommitted], raw[curDone], raw[curRetries] = number(c.Committed), mapOf(done), mapOf(retries)
}

// cursorSize returns the size of a cursor's item without stale entries. It depends only on the record, so an op's
// result agrees with a later read.
func cursorSize(c *record.Cursor) int {
	raw := keyAttrs(c.Key())
	raw[attrVersion] = versionAttr(0)
	encodeCursor(raw, c)
	return sizeOf(raw)
}

func claimAttr(c record.Claim, changes uint64) types.AttributeValue {
	m := attrs{claimAttempt: number(c.Attempt), claimChanges: number(changes)}
	if c.FirstDelivered != 0 {
		m[claimFirst] = number(c.FirstDelivered)
	}
	if c.Reason != "" {
		m[claimReason] = binaryOf([]byte(c.Reason))
	}
	if c.HasExcuse() {
		m[claimExcuses] = excusesAttr(c)
	}
	if len(c.Parts) == 1 {
		p := c.Parts[0]
		m[claimLo], m[claimHi], m[claimExpires] = number(p.Lo), number(p.Hi), number(p.Expires)
		return mapOf(m)
	}
	var b []byte
	for _, p := range c.Parts {
		b = binary.AppendUvarint(b, uint64(p.Lo))
		b = binary.AppendUvarint(b, uint64(p.Hi-p.Lo))
		b = binary.AppendVarint(b, int64(p.Expires))
	}
	m[claimParts] = binaryOf(b)
	return mapOf(m)
}

// excusesAttr encodes a claim's excuses apart from its parts, so that an extension keeps them without a read, and a program that
// does not know them still reads the claim.
func excusesAttr(c record.Claim) types.AttributeValue {
	var b []byte
	for _, p := range c.Parts {
		if p.Excuse != 0 {
			b = binary.AppendUvarint(b, uint64(p.Lo))
			b = binary.AppendUvarint(b, uint64(p.Hi-p.Lo))
			b = binary.AppendUvarint(b, uint64(p.Excuse))
		}
	}
	return binaryOf(b)
}

// nextChange returns the change counter for a claim that replaces old, which is nil if there is no such claim.
func nextChange(old types.AttributeValue) uint64 {
	if old == nil {
		return 0
	}
	f := fields{m: mapFields(old)}
	return f.optUint(claimChanges) + 1
}

// retryStamped is a flag in a retry's attempts field. It means that the time of the first delivery precedes the reason.
const retryStamped = 1 << 33

func retryAttr(r record.Retry) types.AttributeValue {
	b := binary.AppendUvarint(nil, uint64(r.Hi-r.Lo))
	attempts := uint64(r.Attempts) << 1
	if r.Isolate {
		attempts |= 1
	}
	if r.FirstDelivered != 0 {
		attempts |= retryStamped
	}
	b = binary.AppendUvarint(b, attempts)
	b = binary.AppendVarint(b, int64(r.NotBefore))
	if r.FirstDelivered != 0 {
		b = binary.AppendVarint(b, int64(r.FirstDelivered))
	}
	return binaryOf(append(b, r.Reason...))
}

func decodeCursor(key meta.Key, layout string, f *fields) *record.Cursor {
	c, ok := record.CursorAt(key)
	if !ok {
		f.fail(attrPK)
		return c
	}
	c.Committed, c.Next = f.offset(curCommitted), f.offset(curNext)
	c.Leaves = record.Leaves{Version: f.optUint(curLeaves), End: queue.Offset(f.optUint(curLeafEnd))}
	if layout == layoutDistributed {
		c.Leaves.Distribution = f.distribution()
	}
	c.LeafClaims, c.LastClaim = f.optUint(curLeafClaim), queue.Millis(f.optUint(curLastClaim))
	done, skipped := f.packed()
	c.Committed, c.Done = joinDone(c.Committed, append(done, f.done()...))
	c.Claims = f.claims(c)
	c.Retries = f.retries(skipped)
	c.Advisory = f.advisory()
	return c
}

func (f *fields) distribution() record.Distribution {
	state := f.uint(curDistributionState)
	if state > math.MaxUint8 || !record.DistributionState(state).Storable() {
		f.fail(curDistributionState)
		return record.Distribution{}
	}
	return record.Distribution{State: record.DistributionState(state), At: f.millis(curDistributionAt)}
}

func (f *fields) done() []span {
	m := fields{m: f.object(curDone)}
	out := make([]span, 0, len(m.m))
	for lo := range m.m {
		out = append(out, span{Lo: f.offsetOf(lo), Hi: m.offset(lo)})
	}
	if m.err != nil {
		f.fail(curDone)
	}
	return out
}

func (f *fields) offsetOf(key string) queue.Offset {
	n, err := strconv.ParseUint(key, 10, 64)
	if err != nil {
		f.fail(key)
	}
	return queue.Offset(n)
}

// joinDone advances the committed offset over the contiguous prefix of done, and joins the remaining ranges.
func joinDone(committed queue.Offset, done []span) (queue.Offset, []span) {
	done = record.JoinRanges(done)
	for len(done) > 0 && done[0].Lo <= committed {
		committed = max(committed, done[0].Hi)
		done = done[1:]
	}
	return committed, done
}

// claims decodes the messages that each claim still holds, and omits claims that hold none.
func (f *fields) claims(c *record.Cursor) map[queue.ClaimID]record.Claim {
	stored := f.object(curClaims)
	if len(stored) == 0 {
		return nil
	}
	out := make(map[queue.ClaimID]record.Claim, len(stored))
	for name, v := range stored {
		id, err := hex.DecodeString(name)
		m, ok := v.(*types.AttributeValueMemberM)
		if err != nil || len(id) != len(queue.ClaimID{}) || !ok {
			f.fail(curClaims)
			continue
		}
		g := fields{m: m.Value}
		cl := record.Claim{ID: queue.ClaimID(id), Attempt: g.uint32(claimAttempt), FirstDelivered: queue.Millis(g.optUint(claimFirst))}
		if g.m[claimReason] != nil {
			cl.Reason = string(g.bytes(claimReason))
		}
		for _, run := range g.parts() {
			for _, r := range subtract(run.OffsetRange, c.Committed, c.Done) {
				cl.Parts = append(cl.Parts, record.Part{OffsetRange: r, Expires: run.Expires})
			}
		}
		if g.m[claimExcuses] != nil {
			cl = g.withExcuses(cl)
		}
		if g.err != nil && f.err == nil {
			f.err = g.err
		}
		if len(cl.Parts) > 0 {
			out[cl.ID] = cl
		}
	}
	return out
}

// subtract returns the parts of r that are neither below committed nor in done, which must be ascending and disjoint.
func subtract(r span, committed queue.Offset, done []span) []span {
	var out []span
	r.Lo = max(r.Lo, committed)
	for _, d := range done {
		if d.Hi <= r.Lo {
			continue
		}
		if d.Lo >= r.Hi {
			break
		}
		if r.Lo < d.Lo {
			out = append(out, span{Lo: r.Lo, Hi: d.Lo})
		}
		r.Lo = d.Hi
	}
	if r.Lo < r.Hi {
		out = append(out, r)
	}
	return out
}

var errShort = errors.New("a binary attribute has the wrong length")

// varints reads the varints in a binary attribute.
type varints struct {
	b   []byte
	bad bool
}

// readVarint reads one number with binary.Uvarint or binary.Varint. It returns 0 after an error.
func readVarint[T uint64 | int64](r *varints, read func([]byte) (T, int)) T {
	n, size := read(r.b)
	if size <= 0 {
		r.b, r.bad = nil, true
		return 0
	}
	r.b = r.b[size:]
	return n
}

// parts returns a claim's stored parts, from which acks have not been subtracted.
func (f *fields) parts() []record.Part {
	if f.m[claimParts] == nil {
		run := record.Part{Expires: f.millis(claimExpires)}
		run.Lo, run.Hi = f.offset(claimLo), f.offset(claimHi)
		return []record.Part{run}
	}
	r := varints{b: f.bytes(claimParts)}
	var out []record.Part
	for len(r.b) > 0 {
		lo := queue.Offset(readVarint(&r, binary.Uvarint))
		hi := lo + queue.Offset(readVarint(&r, binary.Uvarint))
		out = append(out, record.Part{OffsetRange: span{Lo: lo, Hi: hi}, Expires: queue.Millis(readVarint(&r, binary.Varint))})
	}
	if r.bad {
		f.fail(claimParts)
	}
	return out
}

// withExcuses applies a claim's stored excuses to the messages that it still holds.
func (f *fields) withExcuses(c record.Claim) record.Claim {
	r := varints{b: f.bytes(claimExcuses)}
	for len(r.b) > 0 {
		lo := queue.Offset(readVarint(&r, binary.Uvarint))
		hi := lo + queue.Offset(readVarint(&r, binary.Uvarint))
		excuse := readVarint(&r, binary.Uvarint)
		if r.bad || excuse > math.MaxUint8 {
			f.fail(claimExcuses)
			break
		}
		c = c.WithExcuse(span{Lo: lo, Hi: hi}, record.Excuse(excuse))
	}
	return c
}

// retries decodes the map of retries, and adds the packed ones.
func (f *fields) retries(skipped []span) []record.Retry {
	m := fields{m: f.object(curRetries)}
	if len(m.m)+len(skipped) == 0 {
		return nil
	}
	out := make([]record.Retry, 0, len(m.m)+len(skipped))
	for _, r := range skipped {
		out = append(out, record.Retry{OffsetRange: r})
	}
	for name := range m.m {
		r := varints{b: m.bytes(name)}
		lo := f.offsetOf(name)
		hi := lo + queue.Offset(readVarint(&r, binary.Uvarint))
		attempts := readVarint(&r, binary.Uvarint)
		rt := record.Retry{
			OffsetRange: span{Lo: lo, Hi: hi}, Attempts: uint32(attempts >> 1 & math.MaxUint32), Isolate: attempts&1 != 0,
			NotBefore: queue.Millis(readVarint(&r, binary.Varint)),
		}
		if attempts&retryStamped != 0 {
			attempts &^= retryStamped
			rt.FirstDelivered = queue.Millis(readVarint(&r, binary.Varint))
		}
		rt.Reason = string(r.b)
		if (r.bad || attempts>>1 > math.MaxUint32) && f.err == nil {
			f.err = errShort
		}
		out = append(out, rt)
	}
	if m.err != nil {
		f.fail(curRetries)
	}
	slices.SortFunc(out, func(a, b record.Retry) int { return cmp.Compare(a.Lo, b.Lo) })
	return out
}
