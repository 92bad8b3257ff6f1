package record

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Leaves says where a cursor keeps what is not in its first record.
type Leaves struct {
	// Version grows with each change, so that two of them never look alike.
	Version uint64
	// End of the first record is where it begins: what is not done below End is in a leaf, and 0 means that there are none. End
	// of a leaf that was split is where it ends, in place of Next.
	End queue.Offset
}

// Sort keys within a cursor's partition, after the first record's.
const (
	leafPrefix  = "leaf/"
	leafEnd     = "leaf0"
	duePrefix   = "due/"
	dueEnd      = "due0"
	chainPrefix = "chain/"
	lastInChain = "g" // above every offset in hexadecimal
)

// CursorPK is the partition of all records of a cursor.
func CursorPK(sub queue.SubscriptionID, segment queue.SegmentID) string {
	return CursorKey(sub, segment).PK
}

// Chain names the leaves of one key, of which the first one has its first messages. A subscription that does not keep the order
// of keys has its leaves in the empty chain, by offset alone.
type Chain string

// ChainOf is the chain of a key's hash.
func ChainOf(key uint64) Chain { return Chain(fmt.Sprintf("%016x/", key)) }

// leaf names the leaf of the messages from lo on.
func (c Chain) leaf(lo queue.Offset) string { return fmt.Sprintf("%s%016x", c, uint64(lo)) }

// Chain is that of a leaf.
func (c *Cursor) Chain() Chain { return Chain(c.Leaf[:strings.IndexByte(c.Leaf, '/')+1]) }

// LeafRange are the offsets that a leaf speaks for. Of a key's leaf they are done as far as they are of other keys.
func (c *Cursor) LeafRange() OffsetRange {
	lo, _ := strconv.ParseUint(c.Leaf[len(c.Chain()):], 16, 64) // Chain.leaf made it
	return OffsetRange{queue.Offset(lo), cmp.Or(c.Leaves.End, c.Next)}
}

// AllLeaves are the leaves of a cursor, by chain and offset.
func AllLeaves(sub queue.SubscriptionID, segment queue.SegmentID) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: leafPrefix, To: leafEnd}
}

// FirstLeaf finds the first leaf of a chain from an offset on.
func FirstLeaf(sub queue.SubscriptionID, segment queue.SegmentID, of Chain, from queue.Offset) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: leafPrefix + of.leaf(from), To: leafPrefix + string(of) + lastInChain, Limit: 1}
}

// LeafOf finds the one leaf of a chain that may hold an offset.
func LeafOf(sub queue.SubscriptionID, segment queue.SegmentID, of Chain, off queue.Offset) meta.Range {
	return meta.Range{
		PK: CursorPK(sub, segment), From: leafPrefix + string(of), To: meta.After(leafPrefix + of.leaf(off)),
		Limit: 1, Reverse: true,
	}
}

// ChainMark says that a key has leaves, so that its other messages have to wait for those. It is put anew with each new leaf.
type ChainMark struct {
	Subscription queue.SubscriptionID `json:"subscription"`
	Segment      queue.SegmentID      `json:"segment"`
	Chain        Chain                `json:"chain"`
}

// ChainMarkKey is the key of a chain's mark.
func ChainMarkKey(sub queue.SubscriptionID, segment queue.SegmentID, of Chain) meta.Key {
	return meta.Key{CursorPK(sub, segment), chainPrefix + string(of)}
}

// Key implements Record.
func (m *ChainMark) Key() meta.Key { return ChainMarkKey(m.Subscription, m.Segment, m.Chain) }

// Kind implements Record.
func (m *ChainMark) Kind() meta.Kind { return meta.KindChainMark }

// LeafDue says that something in a leaf, or in the first leaf of a key's chain, may be claimed from At on. Each leaf or chain
// that is not done has one at or before the time when that is so. One that comes too early, or whose leaf is gone, does no harm.
type LeafDue struct {
	Subscription queue.SubscriptionID `json:"subscription"`
	Segment      queue.SegmentID      `json:"segment"`
	At           queue.Millis         `json:"at"`
	// Leaf names the leaf or the chain.
	Leaf string `json:"leaf"`
}

// NewLeafDue is the LeafDue of a leaf or its chain.
func NewLeafDue(leaf *Cursor, at queue.Millis) *LeafDue {
	return &LeafDue{Subscription: leaf.Subscription, Segment: leaf.Segment, At: at, Leaf: cmp.Or(string(leaf.Chain()), leaf.Leaf)}
}

// Key implements Record.
func (d *LeafDue) Key() meta.Key {
	return meta.Key{CursorPK(d.Subscription, d.Segment), fmt.Sprintf("%s%015d/%s", duePrefix, d.At, d.Leaf)}
}

// Kind implements Record.
func (d *LeafDue) Kind() meta.Kind { return meta.KindLeafDue }

// First finds the leaf that d is about.
func (d *LeafDue) First() meta.Range {
	if chain, ok := strings.CutSuffix(d.Leaf, "/"); ok {
		return FirstLeaf(d.Subscription, d.Segment, Chain(chain+"/"), 0)
	}
	return meta.Range{PK: CursorPK(d.Subscription, d.Segment), From: leafPrefix + d.Leaf, To: meta.After(leafPrefix + d.Leaf), Limit: 1}
}

// LeavesDue are what a cursor's leaves have due, the earliest first.
func LeavesDue(sub queue.SubscriptionID, segment queue.SegmentID) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: duePrefix, To: dueEnd}
}

// CursorAt is an empty cursor's record with that key; false if the key is none of a cursor.
func CursorAt(key meta.Key) (*Cursor, bool) {
	c := &Cursor{}
	return c, c.setKey(key) && c.Key() == key
}

// Due is when something of the cursor may be claimed again; 0 if all that was claimed is done. Of a key's leaf in order that is its first
// message, once no other is in flight; a FIFO queue does not wait for later messages.
func (c *Cursor) Due(sub *Subscription) (at queue.Millis) {
	keyed, first, inFlight := c.Chain() != "" && sub.OrderedByKey(), queue.MaxOffset, queue.Millis(0)
	add := func(lo queue.Offset, t queue.Millis) {
		if t = max(t, 1); at == 0 || keyed && lo < first || !keyed && t < at {
			at, first = t, lo
		}
	}
	for i := range c.Retries {
		add(c.Retries[i].Lo, c.Retries[i].NotBefore)
	}
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			add(p.Lo, sub.RedeliverAt(cl.Attempt, p.Expires))
			inFlight = max(inFlight, p.Expires)
		}
	}
	if keyed && !sub.IsFIFOQueue() {
		at = max(at, inFlight)
	}
	return at
}

// place is where a range of offsets is in a cursor's record, with about the bytes that DynamoDB counts for it.
type place struct {
	OffsetRange
	bytes int
}

func (c *Cursor) places() (all []place) {
	const claim, part, retry, done = 56, 10, 22, 14
	stamp := func(first queue.Millis) int { return 8 * int(min(first, 1)) }
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			all = append(all, place{p.OffsetRange, (claim+stamp(cl.FirstDelivered))/len(cl.Parts) + part})
		}
	}
	for i := range c.Retries {
		all = append(all, place{c.Retries[i].OffsetRange, retry + len(c.Retries[i].Reason) + stamp(c.Retries[i].FirstDelivered)})
	}
	for _, d := range c.Done {
		all = append(all, place{d, done})
	}
	return all
}

// EstimatedSize is about the number of bytes that the cursor's state takes in DynamoDB, whatever the store.
func (c *Cursor) EstimatedSize() (bytes int) {
	for _, p := range c.places() {
		bytes += p.bytes
	}
	return bytes
}

// Split moves what is not done to new leaves of about so many bytes, at most limit: it gives the update that takes it out of the
// cursor, and the leaves, which belong in one transaction. Of a leaf the first part stays where it is. There are no leaves if
// there is nothing to move.
func (c *Cursor) Split(bytes, limit int) (ClaimUpdate, []*Cursor) {
	starts, end := c.cuts(bytes, limit)
	if len(starts) == 0 {
		return ClaimUpdate{}, nil
	}
	var windows []OffsetRange
	for i, lo := range starts {
		hi := end
		if i+1 < len(starts) {
			hi = starts[i+1]
		}
		windows = append(windows, OffsetRange{lo, hi})
	}
	if c.Leaf != "" {
		end = starts[0]
	}
	return c.moved([]OffsetRange{{starts[0], windows[len(windows)-1].Hi}}, end), c.leaves(c.Chain(), windows, nil)
}

// SplitKeys moves all messages of some keys to leaves of about so many bytes. It is for a first record whose subscription keeps
// the order of keys. For each chain it is given the messages of its key that are not done.
func (c *Cursor) SplitKeys(keys map[Chain][]OffsetRange, bytes int) (ClaimUpdate, []*Cursor) {
	var all []OffsetRange
	var leaves []*Cursor
	for _, chain := range slices.Sorted(maps.Keys(keys)) {
		of := keys[chain]
		all = append(all, of...)
		const perRange = 36 // a retry, and what is done before it
		const most = 50     // leaves of one chain; those of a long one are larger
		each := max(1, bytes/perRange, len(of)/most+1)
		// Messages that are in flight together stay together: the first leaf alone says whether the key is in flight.
		for n := max(each, c.claimed(of)); len(of) > 0; n = each {
			part := of[:min(n, len(of))]
			of = of[len(part):]
			leaves = append(leaves, c.leaves(chain, []OffsetRange{{part[0].Lo, part[len(part)-1].Hi}}, part)...)
		}
	}
	return c.moved(JoinRanges(all), c.Next), leaves
}

// claimed is how many of some ascending ranges there are up to the last one with a message in a claim.
func (c *Cursor) claimed(ranges []OffsetRange) (n int) {
	for _, cl := range c.Claims {
		for i := len(ranges) - 1; i >= n; i-- {
			if _, cut := cutParts(cl.Parts, ranges[i]); len(cut) > 0 {
				n = i + 1
			}
		}
	}
	return n
}

// cuts says where the new leaves of a Split begin, and where the last one ends.
func (c *Cursor) cuts(bytes, limit int) (starts []queue.Offset, end queue.Offset) {
	all := c.places()
	slices.SortFunc(all, func(a, b place) int { return cmp.Compare(a.Lo, b.Lo) })
	starts = []queue.Offset{c.Committed}
	sum := 0
	for _, p := range all {
		if sum += p.bytes; sum > bytes && sum > p.bytes {
			starts, sum = append(starts, p.Lo), p.bytes
		}
	}
	if c.Leaf != "" {
		return starts[max(1, len(starts)-limit):], c.LeafRange().Hi
	}
	// What would make a small leaf stays in the first record.
	if last := len(starts) - 1; last > 0 && (last >= limit || sum < bytes/2) {
		last = min(last, limit)
		return starts[:last], starts[last]
	}
	return starts, c.Next
}

// leaves makes a leaf for each window in which something is not done. only, if set, is what it may take of it.
func (c *Cursor) leaves(chain Chain, windows, only []OffsetRange) (out []*Cursor) {
	for _, w := range windows {
		leaf := &Cursor{
			Subscription: c.Subscription, Segment: c.Segment, Leaf: chain.leaf(w.Lo), Committed: w.Lo, Next: w.Hi, Claims: make(map[queue.ClaimID]Claim),
		}
		ranges := only
		if ranges == nil {
			ranges = []OffsetRange{w}
		}
		left := leaf.take(c, ranges)
		if len(left) == 0 {
			continue
		}
		leaf.finish(gaps(w, left))
		out = append(out, leaf)
	}
	return out
}

// take gives the leaf what c has in some ranges, and says which messages that are.
func (c *Cursor) take(from *Cursor, ranges []OffsetRange) (left []OffsetRange) {
	for id, cl := range from.Claims {
		_, cut := cutAll(cl.Parts, ranges)
		if len(cut) == 0 {
			continue
		}
		c.Claims[id] = Claim{cl.ID, cl.Attempt, cut, cl.FirstDelivered}
		left = appendParts(left, c.Claims[id])
	}
	for _, r := range from.Retries {
		for _, in := range ranges {
			part := r
			if part.Lo, part.Hi = max(r.Lo, in.Lo), min(r.Hi, in.Hi); part.Lo < part.Hi {
				c.Retries = append(c.Retries, part)
				left = append(left, part.OffsetRange)
			}
		}
	}
	return JoinRanges(left)
}

// gaps is what of w is not in ranges, which are ascending, disjoint and within it.
func gaps(w OffsetRange, ranges []OffsetRange) (out []OffsetRange) {
	for _, r := range ranges {
		out = append(out, OffsetRange{w.Lo, r.Lo})
		w.Lo = r.Hi
	}
	return append(out, w)
}

// cutAll takes several ranges out of parts.
func cutAll(parts []Part, ranges []OffsetRange) (rest, cut []Part) {
	rest = parts
	for _, r := range ranges {
		var out []Part
		rest, out = cutParts(rest, r)
		cut = append(cut, out...)
	}
	return rest, joinParts(cut)
}

// moved is the update that takes what the cursor has in some ranges out of it, as if it were done; end is its Leaves.End.
func (c *Cursor) moved(ranges []OffsetRange, end queue.Offset) ClaimUpdate {
	u := ClaimUpdate{
		Subscription: c.Subscription, Segment: c.Segment, Leaf: c.Leaf, From: c.Next, To: c.Next,
		Split: Leaves{Version: c.Leaves.Version + 1, End: end},
	}
	for _, cl := range sortedClaims(c.Claims) {
		rest, cut := cutAll(cl.Parts, ranges)
		if len(cut) == 0 {
			continue
		}
		u.Drop = append(u.Drop, cl)
		if len(rest) > 0 {
			u.Add = append(u.Add, Claim{cl.ID, cl.Attempt, rest, cl.FirstDelivered})
		}
		for _, p := range cut {
			u.Done = append(u.Done, p.OffsetRange)
			if c.Leaf == "" {
				u.LeafClaims += uint64(p.Len())
			}
		}
	}
	for _, r := range c.Retries {
		var cut []OffsetRange
		for _, in := range ranges {
			if in.Lo, in.Hi = max(r.Lo, in.Lo), min(r.Hi, in.Hi); in.Lo < in.Hi {
				cut = append(cut, in)
			}
		}
		if len(cut) == 0 {
			continue
		}
		u.DropRetries, u.Done = append(u.DropRetries, r), append(u.Done, cut...)
		for _, rest := range gaps(r.OffsetRange, cut) {
			if rest.Lo < rest.Hi {
				left := r
				left.OffsetRange = rest
				u.AddRetries = append(u.AddRetries, left)
			}
		}
	}
	return u
}
