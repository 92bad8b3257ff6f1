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

// Leaves locates the state that a cursor has moved out of a record.
type Leaves struct {
	// Version increases with each change, so that no two states compare equal.
	Version uint64
	// End is a boundary whose meaning depends on the record. In the root record, all unfinished messages below End are
	// in leaves, and 0 means that there are no leaves. In a leaf that was split, End is where the leaf ends, instead of
	// Next.
	End queue.Offset
	// Distribution is the latest one in the root record. In a leaf, it is the one that created the leaf, if any did.
	Distribution Distribution
}

// Sort keys of the other records in a cursor's partition.
const (
	leafPrefix  = "leaf/"
	leafEnd     = "leaf0"
	duePrefix   = "due/"
	dueEnd      = "due0"
	chainPrefix = "chain/"
	lastInChain = "g" // above every offset in hexadecimal
)

// CursorPK returns the partition of all records of a cursor, apart from the leaves in its shards.
func CursorPK(sub queue.SubscriptionID, segment queue.SegmentID) string {
	return CursorKey(sub, segment).PK
}

// Chain identifies the sequence of leaves that hold one key's messages, oldest first. A subscription that does not
// track keys has all its leaves in the empty chain, ordered by offset.
type Chain string

// ChainOf returns the chain for a key's hash.
func ChainOf(key uint64) Chain { return Chain(fmt.Sprintf("%016x/", key)) }

// Number returns the argument of ChainOf, or 0 for the empty chain.
func (c Chain) Number() uint64 {
	n, _ := strconv.ParseUint(strings.TrimSuffix(string(c), "/"), 16, 64)
	return n
}

// leaf returns the name of the chain's leaf that starts at lo.
func (c Chain) leaf(lo queue.Offset) string { return fmt.Sprintf("%s%016x", c, uint64(lo)) }

// Chain returns the chain that a leaf belongs to.
func (c *Cursor) Chain() Chain { return Chain(c.Leaf[:strings.IndexByte(c.Leaf, '/')+1]) }

// LeafRange returns the offsets that a leaf covers. In a key's leaf, the offsets of other keys count as done.
func (c *Cursor) LeafRange() OffsetRange {
	name, _ := cutShard(c.Leaf)
	lo, _ := strconv.ParseUint(name[len(c.Chain()):], 16, 64) // the name comes from Chain.leaf
	return OffsetRange{queue.Offset(lo), cmp.Or(c.Leaves.End, c.Next)}
}

// AllLeaves returns the range of a cursor's leaves, ordered by chain and offset. Query it in the store that Leaves.In returns.
func AllLeaves(sub queue.SubscriptionID, segment queue.SegmentID) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: leafPrefix, To: leafEnd}
}

// FirstLeaf returns the query for the first leaf of a chain that starts at or after an offset.
func FirstLeaf(sub queue.SubscriptionID, segment queue.SegmentID, chain Chain, from queue.Offset) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: leafPrefix + chain.leaf(from), To: leafPrefix + string(chain) + lastInChain, Limit: 1}
}

// LeafOf returns the query for the only leaf of a chain that can hold an offset.
func LeafOf(sub queue.SubscriptionID, segment queue.SegmentID, chain Chain, off queue.Offset) meta.Range {
	return meta.Range{
		PK: CursorPK(sub, segment), From: leafPrefix + string(chain), To: leafPrefix + chain.leaf(off) + afterShards,
		Limit: 1, Reverse: true,
	}
}

// ChainMark records that a key has leaves, so the key's later messages must wait for those. It gets a new version with
// each new leaf.
type ChainMark struct {
	Subscription queue.SubscriptionID `json:"subscription"`
	Segment      queue.SegmentID      `json:"segment"`
	Chain        Chain                `json:"chain"`
}

// ChainMarkKey returns the key of a chain's mark.
func ChainMarkKey(sub queue.SubscriptionID, segment queue.SegmentID, chain Chain) meta.Key {
	return meta.Key{PK: CursorPK(sub, segment), SK: chainPrefix + string(chain)}
}

// Key implements meta.Record.
func (m *ChainMark) Key() meta.Key { return ChainMarkKey(m.Subscription, m.Segment, m.Chain) }

// Kind implements meta.Record.
func (m *ChainMark) Kind() meta.Kind { return meta.KindChainMark }

// LeafDue is an index entry: a message in a leaf, or in the first leaf of a key's chain, may be claimable from At on.
// Every unfinished leaf or chain has an entry at or before the time when it becomes claimable. An entry that is too
// early, or whose leaf is gone, is harmless.
type LeafDue struct {
	Subscription queue.SubscriptionID `json:"subscription"`
	Segment      queue.SegmentID      `json:"segment"`
	At           queue.Millis         `json:"at"`
	// Leaf is the name of the leaf or the chain.
	Leaf string `json:"leaf"`
}

// NewLeafDue returns the index entry for a leaf, or for its chain if it has one.
func NewLeafDue(leaf *Cursor, at queue.Millis) *LeafDue {
	return &LeafDue{Subscription: leaf.Subscription, Segment: leaf.Segment, At: at, Leaf: cmp.Or(string(leaf.Chain()), leaf.Leaf)}
}

// Key implements meta.Record.
func (d *LeafDue) Key() meta.Key {
	return meta.Key{PK: CursorPK(d.Subscription, d.Segment), SK: fmt.Sprintf("%s%015d/%s", duePrefix, d.At, d.Leaf)}
}

// Kind implements meta.Record.
func (d *LeafDue) Kind() meta.Kind { return meta.KindLeafDue }

// First returns the query for the leaf that d refers to.
func (d *LeafDue) First() meta.Range {
	if chain, ok := strings.CutSuffix(d.Leaf, "/"); ok {
		return FirstLeaf(d.Subscription, d.Segment, Chain(chain+"/"), 0)
	}
	key := cursorKey(d.Subscription, d.Segment, d.Leaf)
	return meta.Range{PK: key.PK, From: key.SK, To: meta.After(key.SK), Limit: 1}
}

// LeavesDue returns the range of a cursor's LeafDue entries, earliest first.
func LeavesDue(sub queue.SubscriptionID, segment queue.SegmentID) meta.Range {
	return meta.Range{PK: CursorPK(sub, segment), From: duePrefix, To: dueEnd}
}

// CursorIndexAt returns the LeafDue or ChainMark with the given key, which holds all of its fields. It returns nil for
// any other key.
func CursorIndexAt(key meta.Key) meta.Record {
	sub, segment, _ := strings.Cut(strings.TrimPrefix(key.PK, "c/"), "/")
	var r meta.Record = &ChainMark{queue.SubscriptionID(sub), queue.SegmentID(segment), Chain(strings.TrimPrefix(key.SK, chainPrefix))}
	if at, leaf, ok := SplitTimedSK(strings.TrimPrefix(key.SK, duePrefix)); ok && strings.HasPrefix(key.SK, duePrefix) {
		r = &LeafDue{queue.SubscriptionID(sub), queue.SegmentID(segment), at, leaf}
	}
	if r.Key() != key {
		return nil
	}
	return r
}

// CursorAt returns an empty cursor record with the given key. It reports false if the key is not a cursor's.
func CursorAt(key meta.Key) (*Cursor, bool) {
	c := &Cursor{}
	return c, c.setKey(key) && c.Key() == key
}

// Due returns when the next message of the record can be claimed again, or 0 if all claimed messages are done. In a
// key's leaf of an ordered subscription, that is when the first message is due and no other is in flight. A FIFO queue
// does not wait for the later messages.
func (c *Cursor) Due(sub *Subscription) (at queue.Millis) {
	keyed, first, inFlight := c.Chain() != "" && sub.OrderedByKey(), queue.MaxOffset, queue.Millis(0)
	add := func(lo queue.Offset, t queue.Millis) {
		t = max(t, 1)
		if at == 0 || keyed && lo < first || !keyed && t < at {
			at, first = t, lo
		}
	}
	for i := range c.Retries {
		add(c.Retries[i].Lo, c.Retries[i].NotBefore)
	}
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			add(p.Lo, sub.RedeliverAt(cl.Attempt, p))
			inFlight = max(inFlight, p.Expires)
		}
	}
	if keyed && !sub.IsFIFOQueue() {
		at = max(at, inFlight)
	}
	return at
}

// entry is a claim part, retry or done range of a cursor, with its approximate size in DynamoDB.
type entry struct {
	OffsetRange
	bytes int
}

func (c *Cursor) entries() (all []entry) {
	const claim, part, retry, done = 56, 10, 22, 14
	stamp := func(first queue.Millis) int { return 8 * int(min(first, 1)) }
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			all = append(all, entry{p.OffsetRange, (claim+len(cl.Reason)+stamp(cl.FirstDelivered))/len(cl.Parts) + part})
		}
	}
	for i := range c.Retries {
		all = append(all, entry{c.Retries[i].OffsetRange, retry + len(c.Retries[i].Reason) + stamp(c.Retries[i].FirstDelivered)})
	}
	for _, d := range c.Done {
		all = append(all, entry{d, done})
	}
	return all
}

// EstimatedSize returns the approximate size of the cursor's state in DynamoDB. It is the same for every driver.
func (c *Cursor) EstimatedSize() (bytes int) {
	for _, p := range c.entries() {
		bytes += p.bytes
	}
	return bytes
}

// Split moves unfinished messages to at most limit new leaves of about the given size. It returns the update that
// removes them from the record, and the leaves; both must be written in one transaction. When a leaf is split, its
// first part stays in place. There are no leaves if there is nothing to move.
func (c *Cursor) Split(bytes, limit int) (ClaimUpdate, []*Cursor) {
	return c.splitFrom(c.splitPoints(bytes, limit))
}

// splitFrom is Split for leaves that begin at starts. The last one ends at end.
func (c *Cursor) splitFrom(starts []queue.Offset, end queue.Offset) (ClaimUpdate, []*Cursor) {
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
	} else {
		end = max(end, c.Leaves.End) // a process with outdated settings may not know of chains beyond end
	}
	return c.removalUpdate([]OffsetRange{{starts[0], windows[len(windows)-1].Hi}}, end), c.leaves(c.Chain(), windows, nil)
}

// MaxNewLeavesPerChain limits the leaves that one split adds to a chain. A longer chain gets larger leaves.
const MaxNewLeavesPerChain = 50

// SplitKeysWith is SplitKeys for keys whose messages are in the root record, in some leaves, or in both. It returns the update of the root
// record, followed by those of the leaves.
func (c *Cursor) SplitKeysWith(sources []*Cursor, keys map[Chain][]OffsetRange, bytes int) (updates []ClaimUpdate, leaves []*Cursor) {
	all, moved := c.clone(), JoinRanges(slices.Concat(slices.Collect(maps.Values(keys))...))
	updates = append(updates, c.removalUpdate(moved, c.Next))
	for _, leaf := range sources {
		updates = append(updates, leaf.removalUpdate(moved, leaf.Next))
		all.addRetries(leaf.Retries)
		for id, claim := range leaf.Claims {
			all.Claims[id] = claim.WithParts(joinParts(slices.Concat(claim.Parts, all.Claims[id].Parts)))
		}
	}
	_, leaves = all.SplitKeys(keys, bytes)
	return updates, leaves
}

// SplitKeys is like Split, but moves all messages of some keys. It applies to the root record of a subscription that
// tracks keys. keys has the unfinished messages of each chain.
func (c *Cursor) SplitKeys(keys map[Chain][]OffsetRange, bytes int) (ClaimUpdate, []*Cursor) {
	var all []OffsetRange
	var leaves []*Cursor
	for _, chain := range slices.Sorted(maps.Keys(keys)) {
		ranges := keys[chain]
		all = append(all, ranges...)
		const perRange = 36 // bytes for a retry and the done range before it
		each := max(1, bytes/perRange, len(ranges)/MaxNewLeavesPerChain+1)
		// All messages in flight go into the first leaf, because that leaf alone decides whether the key is in flight.
		for n := max(each, c.claimedPrefixLen(ranges)); len(ranges) > 0; n = each {
			part := ranges[:min(n, len(ranges))]
			ranges = ranges[len(part):]
			leaves = append(leaves, c.leaves(chain, []OffsetRange{{part[0].Lo, part[len(part)-1].Hi}}, part)...)
		}
	}
	return c.removalUpdate(JoinRanges(all), c.Next), leaves
}

// claimedPrefixLen returns the length of the shortest prefix of the ascending ranges that contains all their claimed
// messages.
func (c *Cursor) claimedPrefixLen(ranges []OffsetRange) (n int) {
	for _, cl := range c.Claims {
		for i := len(ranges) - 1; i >= n; i-- {
			if _, cut := cutParts(cl.Parts, ranges[i]); len(cut) > 0 {
				n = i + 1
			}
		}
	}
	return n
}

// splitPoints returns where each new leaf of a Split begins, and where the last one ends.
func (c *Cursor) splitPoints(bytes, limit int) (starts []queue.Offset, end queue.Offset) {
	all := c.entries()
	slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(a.Lo, b.Lo) })
	starts = []queue.Offset{c.Committed}
	sum := 0
	for _, p := range all {
		sum += p.bytes
		if sum > bytes && sum > p.bytes {
			starts, sum = append(starts, p.Lo), p.bytes
		}
	}
	if c.Leaf != "" {
		return starts[max(1, len(starts)-limit):], c.LeafRange().Hi
	}
	// A remainder that would make a small leaf stays in the root record.
	if last := len(starts) - 1; last > 0 && (last >= limit || sum < bytes/2) {
		last = min(last, limit)
		return starts[:last], starts[last]
	}
	return starts, c.Next
}

// leaves creates a leaf for each window that has unfinished messages. If only is set, a leaf gets just those ranges.
func (c *Cursor) leaves(chain Chain, windows, only []OffsetRange) (out []*Cursor) {
	for _, w := range windows {
		leaf := &Cursor{
			Subscription: c.Subscription, Segment: c.Segment, Leaf: chain.leaf(w.Lo), Committed: w.Lo, Next: w.Hi,
			Claims: make(map[queue.ClaimID]Claim),
		}
		if chain == "" {
			leaf.Leaf += string(c.Shard())
		}
		ranges := only
		if ranges == nil {
			ranges = []OffsetRange{w}
		}
		left := leaf.copyFrom(c, ranges)
		if len(left) == 0 {
			continue
		}
		leaf.finish(gaps(w, left))
		out = append(out, leaf)
	}
	return out
}

// copyFrom copies the claims and retries that another record has in the given ranges, and returns their offsets.
func (c *Cursor) copyFrom(from *Cursor, ranges []OffsetRange) (left []OffsetRange) {
	for id, cl := range from.Claims {
		_, cut := cutAll(cl.Parts, ranges)
		if len(cut) == 0 {
			continue
		}
		c.Claims[id] = cl.WithParts(cut)
		left = appendParts(left, c.Claims[id])
	}
	for _, r := range from.Retries {
		for _, in := range ranges {
			part := r
			part.Lo, part.Hi = max(r.Lo, in.Lo), min(r.Hi, in.Hi)
			if part.Lo < part.Hi {
				c.Retries = append(c.Retries, part)
				left = append(left, part.OffsetRange)
			}
		}
	}
	return JoinRanges(left)
}

// gaps returns the parts of w outside ranges, which must be ascending, disjoint and inside w.
func gaps(w OffsetRange, ranges []OffsetRange) (out []OffsetRange) {
	for _, r := range ranges {
		out = append(out, OffsetRange{w.Lo, r.Lo})
		w.Lo = r.Hi
	}
	return append(out, w)
}

// cutAll is cutParts for several ranges.
func cutAll(parts []Part, ranges []OffsetRange) (rest, cut []Part) {
	rest = parts
	for _, r := range ranges {
		var out []Part
		rest, out = cutParts(rest, r)
		cut = append(cut, out...)
	}
	return rest, joinParts(cut)
}

// removalUpdate returns the update that removes the claims and retries in the given ranges from the record, by marking
// them as done. end becomes the record's Leaves.End.
func (c *Cursor) removalUpdate(ranges []OffsetRange, end queue.Offset) ClaimUpdate {
	u := ClaimUpdate{
		Subscription: c.Subscription, Segment: c.Segment, Leaf: c.Leaf, From: c.Next, To: c.Next,
		Split: Leaves{Version: c.Leaves.Version + 1, End: end, Distribution: c.Leaves.Distribution},
	}
	for _, cl := range sortedClaims(c.Claims) {
		rest, cut := cutAll(cl.Parts, ranges)
		if len(cut) == 0 {
			continue
		}
		u.Drop = append(u.Drop, cl)
		if len(rest) > 0 {
			u.Add = append(u.Add, cl.WithParts(rest))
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
			in.Lo, in.Hi = max(r.Lo, in.Lo), min(r.Hi, in.Hi)
			if in.Lo < in.Hi {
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
