package record

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// binaryRecord is a record with a binary body instead of JSON, because it is large or written often. The body omits the
// fields that the key contains.
type binaryRecord interface {
	meta.Record
	// setKey sets the fields that the key contains. It reports false if the key is not one of this kind.
	setKey(key meta.Key) bool
	code(c *coder)
}

var (
	errWrongKey          = errors.New("the key is invalid for this kind of record")
	errKeyHashes         = errors.New("the key hashes do not match the count of the ref")
	errDistributionState = errors.New("the state of the distribution is unknown")
)

// These flags say which fields of a ref are present. Their values are stored.
const (
	refInline = 1 << iota
	refPos
	refFirst
	refPrefix
	refCRC
	refHasCRC
	refVisible
	refTTL
	refMinExpires
	refMaxExpires
	refSlot
	refKey
	refHeaders
	refTotal
	refReference
	refSingle // one message with a known key; the count is omitted, so that a message without a key takes no extra byte
	refKeyHashes
	refKnownFlags = 1<<iota - 1
)

func refFlags(r *Ref) (flags uint64) {
	single := r.HasKeyHashes() && r.Count == 1
	for i, present := range [...]bool{
		r.Inline, r.Pos != 0, r.First != 0, r.Prefix != 0, r.CRC != 0, r.HasCRC, r.Visible != 0, r.DefaultTTL != 0, r.MinExpires != 0,
		r.MaxExpires != 0, r.Slot != 0, r.Key != nil, r.Headers != nil, r.Total != 0, r.Reference != RefID{},
		single, r.HasKeyHashes() && (!single || r.KeyHashes[0] != NoKey),
	} {
		if present {
			flags |= 1 << i
		}
	}
	return flags
}

// minRefBytes is the minimum size of an encoded ref: kind, flags, ID and five numbers.
const minRefBytes = 1 + 1 + len(RefID{}) + 5

// AppendRef appends the encoding of a ref. The encoding does not depend on other refs, and equal refs produce equal
// bytes, so a store can search for a ref by its bytes.
func AppendRef(dst []byte, r *Ref) []byte {
	c := coder{b: dst}
	c.ref(r)
	return c.b
}

// DecodeRef decodes data, which must be exactly one result of AppendRef. Every error is KindCorrupt.
func DecodeRef(data []byte) (ref Ref, err error) {
	c := coder{b: data, reading: true}
	c.ref(&ref)
	if err := c.end(); err != nil {
		return Ref{}, &queue.Error{Op: "decode ref", Kind: queue.KindCorrupt, Err: err}
	}
	return ref, nil
}

func (c *coder) ref(r *Ref) {
	flags := refFlags(r)
	number(c, &r.Kind)
	c.flags(&flags, refKnownFlags)
	if c.reading {
		r.Inline, r.HasCRC = flags&refInline != 0, flags&refHasCRC != 0
	}
	c.raw(r.ID[:])
	text(c, &r.Object)
	number(c, &r.Len)
	c.countAndKeyHashes(r, flags)
	distance(c, &r.Created, 0)
	number(c, &r.Bytes)
	if flags&refPos != 0 {
		number(c, &r.Pos)
	}
	if flags&refFirst != 0 {
		number(c, &r.First)
	}
	if flags&refPrefix != 0 {
		number(c, &r.Prefix)
	}
	if flags&refCRC != 0 {
		var sum [4]byte
		binary.BigEndian.PutUint32(sum[:], r.CRC)
		c.raw(sum[:])
		if c.reading {
			r.CRC = binary.BigEndian.Uint32(sum[:])
		}
	}
	if flags&refVisible != 0 {
		distance(c, &r.Visible, r.Created)
	}
	if flags&refTTL != 0 {
		distance(c, &r.DefaultTTL, 0)
	}
	if flags&refMinExpires != 0 {
		distance(c, &r.MinExpires, r.Created)
	}
	if flags&refMaxExpires != 0 {
		distance(c, &r.MaxExpires, r.Created)
	}
	if flags&refSlot != 0 {
		number(c, &r.Slot)
	}
	if flags&refKey != 0 {
		c.data(&r.Key)
	}
	if flags&refHeaders != 0 {
		c.data(&r.Headers)
	}
	if flags&refTotal != 0 {
		number(c, &r.Total)
	}
	if flags&refReference != 0 {
		c.raw(r.Reference[:])
	}
}

// countAndKeyHashes codes the number of a ref's messages, and the hashes of their keys.
func (c *coder) countAndKeyHashes(r *Ref, flags uint64) {
	const hashBytes = 8
	if flags&refSingle == 0 {
		number(c, &r.Count)
	} else if c.reading {
		r.Count = 1
	}
	if c.reading && flags&(refSingle|refKeyHashes) != 0 {
		if flags&refKeyHashes != 0 && (r.Count == 0 || uint64(r.Count) > uint64(len(c.b)/hashBytes)) {
			c.fail(errKeyHashes)
			return
		}
		r.KeyHashes = make([]KeyHash, r.Count)
	}
	if flags&refKeyHashes == 0 {
		return
	}
	for i := range r.KeyHashes {
		var hash [hashBytes]byte
		binary.BigEndian.PutUint64(hash[:], uint64(r.KeyHashes[i]))
		c.raw(hash[:])
		if c.reading {
			r.KeyHashes[i] = KeyHash(binary.BigEndian.Uint64(hash[:]))
		}
	}
}

// The flags of a head's body. Their values are stored.
const (
	headSealed = 1 << iota
	headTotals // only read: an old form of the load, with totals that duplicate Next and Bytes
	headLoad
	headProducersEvicted // ProducersEvicted; an older program rejects the head instead of accepting a sequence twice
	headDropped
	headFenceEpoch
	headAwake
	headPrimaries
	headKnownFlags = 1<<iota - 1
)

func (h *Head) setKey(key meta.Key) (ok bool) {
	segment, ok := strings.CutPrefix(key.PK, HeadPK(""))
	h.Segment = queue.SegmentID(segment)
	return ok
}

func (h *Head) code(c *coder) {
	var flags uint64
	if h.Sealed {
		flags |= headSealed
	}
	if h.Load != (Load{}) {
		flags |= headLoad
	}
	if h.ProducersEvicted {
		flags |= headProducersEvicted
	}
	if h.Dropped != 0 {
		flags |= headDropped
	}
	if h.FenceEpoch != 0 {
		flags |= headFenceEpoch
	}
	if len(h.AwakeUntil) > 0 {
		flags |= headAwake
	}
	if len(h.Primaries) > 0 {
		flags |= headPrimaries
	}
	c.flags(&flags, headKnownFlags)
	if c.reading {
		h.Sealed, h.ProducersEvicted = flags&headSealed != 0, flags&headProducersEvicted != 0
	}
	number(c, &h.Epoch)
	number(c, &h.Range.Lo)
	number(c, &h.Range.Hi)
	number(c, &h.Start)
	number(c, &h.Next)
	number(c, &h.Bytes)
	number(c, &h.TailFirst)
	distance(c, &h.LastAppend, 0)
	buckets := func() {
		for i := range h.Load.Buckets {
			number(c, &h.Load.Buckets[i])
		}
	}
	if flags&headTotals != 0 {
		var messages, bytes uint64
		number(c, &messages)
		number(c, &bytes)
		buckets()
	}
	if flags&headLoad != 0 {
		number(c, &h.Load.Commits)
		buckets()
	}
	if flags&headDropped != 0 {
		number(c, &h.Dropped)
	}
	if flags&headFenceEpoch != 0 {
		number(c, &h.FenceEpoch)
	}
	if flags&headAwake != 0 {
		h.codeAwake(c)
	}
	if flags&headPrimaries != 0 {
		c.primaries(&h.Primaries)
	}
	list(c, &h.Producers, 5, func(p *Producer) {
		text(c, &p.ID)
		number(c, &p.Sequence)
		number(c, &p.First)
		number(c, &p.Count)
		distance(c, &p.At, h.LastAppend)
	})
	for i := 1; c.reading && i < len(h.Producers); i++ {
		if h.Producers[i-1].ID >= h.Producers[i].ID {
			c.fail(errors.New("the producers are out of order"))
		}
	}
	c.tail(&h.Tail)
}

func (h *Head) codeAwake(c *coder) {
	if c.reading {
		h.AwakeUntil = make(map[string]queue.Millis)
	}
	triggers := slices.Sorted(maps.Keys(h.AwakeUntil))
	list(c, &triggers, 2, func(id *string) {
		until := h.AwakeUntil[*id]
		text(c, id)
		distance(c, &until, h.LastAppend)
		if c.reading {
			h.AwakeUntil[*id] = until
		}
	})
	if len(triggers) == 0 {
		c.fail(errors.New("the awake marks are missing"))
	}
}

func (p *RefPage) setKey(key meta.Key) bool {
	segment, ok := strings.CutPrefix(key.PK, HeadPK(""))
	digits, isPage := strings.CutPrefix(key.SK, pagePrefix)
	first, err := strconv.ParseUint(digits, 16, 64)
	p.Segment, p.First = queue.SegmentID(segment), queue.Offset(first)
	return ok && isPage && err == nil
}

func (p *RefPage) code(c *coder) {
	distance(c, &p.Rolled, 0)
	list(c, &p.Refs, minRefBytes, c.ref)
}

func (p *Payload) setKey(key meta.Key) bool {
	p.ID = key.SK
	return true // decodeFrame compares the keys
}

func (p *Payload) code(c *coder) {
	if c.reading {
		p.Data = make([]byte, len(c.b))
	}
	c.raw(p.Data)
}

func (c *Cursor) setKey(key meta.Key) bool {
	ids, ok := strings.CutPrefix(key.PK, "c/")
	slash := strings.LastIndexByte(ids, '/')
	if !ok || slash < 0 {
		return false
	}
	c.Leaf, _ = strings.CutPrefix(key.SK, leafPrefix)
	if c.Leaf == key.SK {
		c.Leaf = ""
	}
	c.Subscription, c.Segment = queue.SubscriptionID(ids[:slash]), queue.SegmentID(strings.TrimSuffix(ids[slash+1:], string(c.Shard())))
	return true // decodeFrame compares the keys
}

// offsets codes a range as two numbers: its start relative to from, and its length.
func (c *coder) offsets(r *OffsetRange, from queue.Offset) {
	lo, n := r.Lo-from, r.Hi-r.Lo
	number(c, &lo)
	number(c, &n)
	if c.reading {
		r.Lo, r.Hi = from+lo, from+lo+n
	}
}

// code stores offsets relative to the committed offset, and each time relative to the previous one, because claims that
// were created together expire together.
func (c *Cursor) code(w *coder) {
	if !w.reading && strings.Contains(string(c.Segment), "/") {
		w.fail(queue.Invalid("segment", nil, "contains a slash")) // the key would be ambiguous
		return
	}
	number(w, &c.Committed)
	number(w, &c.Next)
	var last queue.Millis
	claims := c.withReasonEntries(sortedClaims(c.Claims))
	list(w, &claims, len(queue.ClaimID{})+2, func(cl *Claim) {
		w.raw(cl.ID[:])
		number(w, &cl.Attempt)
		list(w, &cl.Parts, 3, func(p *Part) {
			w.offsets(&p.OffsetRange, c.Committed)
			distance(w, &p.Expires, last)
			last = p.Expires
		})
	})
	from := c.Committed
	list(w, &c.Done, 2, func(d *OffsetRange) {
		w.offsets(d, from)
		from = d.Hi
	})
	list(w, &c.Retries, 5, func(r *Retry) {
		w.offsets(&r.OffsetRange, c.Committed)
		attempts := uint64(r.Attempts) << 1
		if r.Isolate {
			attempts |= 1
		}
		number(w, &attempts)
		if attempts>>33 != 0 {
			w.fail(errOverflow)
		}
		if w.reading {
			r.Attempts, r.Isolate = uint32(attempts>>1), attempts&1 != 0
		}
		distance(w, &r.NotBefore, last)
		last = r.NotBefore
		text(w, &r.Reason)
	})
	c.codeOptional(w, claims)
	if w.reading && len(claims) > 0 {
		c.Claims = make(map[queue.ClaimID]Claim, len(claims))
		for _, cl := range claims {
			if entry, ok := c.Claims[cl.ID]; ok {
				cl.Reason = c.reasonIn(entry)
			}
			c.Claims[cl.ID] = cl
		}
	}
}

// codeOptional codes the trailing fields, which are omitted when they are unused.
func (c *Cursor) codeOptional(w *coder, claims []Claim) {
	stamped := slices.ContainsFunc(claims, func(cl Claim) bool { return cl.FirstDelivered != 0 }) ||
		slices.ContainsFunc(c.Retries, func(r Retry) bool { return r.FirstDelivered != 0 })
	excused := slices.ContainsFunc(claims, Claim.HasExcuse)
	// An older program rejects a cursor with leaves. Otherwise it would treat the messages in the leaves as done.
	if w.reading && len(w.b) > 0 || c.Leaves != (Leaves{}) || stamped || excused {
		number(w, &c.Leaves.Version)
		number(w, &c.Leaves.End)
		number(w, &c.LeafClaims)
	}
	distributed := c.Leaves.Distribution != (Distribution{})
	if w.reading && len(w.b) > 0 || stamped || distributed || excused {
		for i := range claims {
			number(w, &claims[i].FirstDelivered)
		}
		for i := range c.Retries {
			number(w, &c.Retries[i].FirstDelivered)
		}
	}
	// An older program rejects these trailing bytes. Otherwise it could deliver the messages of a key out of order.
	if w.reading && len(w.b) > 0 || distributed || excused {
		d := &c.Leaves.Distribution
		number(w, &d.State)
		number(w, &d.At)
		excusesFollow := len(w.b) > 0 && *d == Distribution{}
		if w.reading && !d.State.Storable() && !excusesFollow {
			w.fail(errDistributionState)
		}
	}
	if w.reading && len(w.b) > 0 || excused {
		for i := range claims {
			for j := range claims[i].Parts {
				number(w, &claims[i].Parts[j].Excuse)
			}
		}
		if w.reading && !slices.ContainsFunc(claims, Claim.HasExcuse) {
			w.fail(errors.New("the cursor lists excuses, but has none"))
		}
	}
}

// Storable reports whether a stored distribution may have this state.
func (s DistributionState) Storable() bool {
	return s >= DistributionBegun && s <= DistributionSorting
}

func sortedClaims(claims map[queue.ClaimID]Claim) []Claim {
	out := make([]Claim, 0, len(claims))
	for id, cl := range claims {
		cl.ID = id
		out = append(out, cl)
	}
	slices.SortFunc(out, func(a, b Claim) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	return out
}

func (d *Delayed) setKey(key meta.Key) bool {
	ids, ok := strings.CutPrefix(key.PK, "d/")
	slash := strings.LastIndexByte(ids, '/')
	at, id, cut := strings.Cut(key.SK, "/")
	if !ok || slash < 0 || !cut {
		return false
	}
	shard, err1 := strconv.Atoi(ids[slash+1:])
	visible, err2 := strconv.ParseInt(at, 10, 64)
	d.Topic, d.Shard, d.Visible, d.ID = queue.TopicID(ids[:slash]), shard, queue.Millis(visible), queue.EntryID(id)
	return err1 == nil && err2 == nil
}

func (d *Delayed) code(c *coder) {
	c.ref(&d.Ref)
	var slot queue.Slot
	list(c, &d.Slots, 1, func(s *queue.Slot) {
		distance(c, s, slot)
		slot = *s
	})
	list(c, &d.Sizes, 1, func(n *uint32) { number(c, n) })
	var gone uint32
	list(c, &d.Removed, 1, func(g *uint32) {
		distance(c, g, gone)
		gone = *g
	})
	const moved, purges = 1, 2
	var flags uint64
	if d.Home != nil {
		flags |= moved
	}
	if d.Purges != 0 {
		flags |= purges
	}
	c.flags(&flags, moved|purges)
	if flags&purges != 0 {
		number(c, &d.Purges)
	}
	if flags&moved == 0 {
		return
	}
	if c.reading {
		d.Home = new(queue.DelayedID)
	}
	distance(c, &d.Home.Visible, d.Visible)
	text(c, &d.Home.Entry)
	number(c, &d.Home.Index)
}
