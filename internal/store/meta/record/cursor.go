package record

import (
	"cmp"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Cursor is a subscription's state in one segment. Every offset is in exactly one state: done (below Committed or in
// Done), in flight (in a part of a claim), waiting to be claimed again (in a retry), or never claimed (at or above
// Next).
//
// A cursor with many claims and retries is split into several records, so that each stays small. The root record moves
// unfinished messages to further records, its leaves, and then counts them as done itself (see package cursors).
type Cursor struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf is the name of a leaf, or empty in the root record. A leaf does not cover offsets at or above its Next.
	Leaf      string
	Committed queue.Offset
	Next      queue.Offset
	Claims    map[queue.ClaimID]Claim
	// Done has the finished ranges above Committed. They are ascending, disjoint and never adjacent.
	Done []OffsetRange
	// Retries are ascending and disjoint.
	Retries []Retry
	// Leaves locates the leaves. LeafClaims is the total number of messages that were moved to leaves while in flight,
	// or claimed from leaves. Both apply to the root record.
	Leaves     Leaves
	LeafClaims uint64
	// LastClaim is when a claim last took or skipped messages of the root record or its leaves; 0 if that is unknown. It
	// is set in the root record only, and only diagnosis reads it.
	LastClaim queue.Millis

	Advisory Advisory
}

// OffsetRange is the half-open range [Lo, Hi) of offsets.
type OffsetRange struct {
	Lo, Hi queue.Offset
}

// Len returns the number of offsets in r.
func (r OffsetRange) Len() int { return int(r.Hi - r.Lo) }

// Overlaps reports whether r and other have an offset in common.
func (r OffsetRange) Overlaps(other OffsetRange) bool {
	return max(r.Lo, other.Lo) < min(r.Hi, other.Hi)
}

// Claim is a set of messages in flight to one consumer, all with the same delivery count.
type Claim struct {
	ID queue.ClaimID
	// Attempt is the delivery count of the messages, starting at 1.
	Attempt uint32
	// Parts has the messages that are not yet acked or released. They are ascending, disjoint and never empty.
	Parts []Part
	// FirstDelivered is when the messages were first claimed, with SubscriptionConfig.KeepFirstDelivery. Without it, the
	// field is usually 0; see Cursor.InFlightFor.
	FirstDelivered queue.Millis
	// Reason is why the previous delivery failed. Only diagnosis reads it, and it may be dropped at any time.
	Reason string
}

// Part is a range of a claim's messages with the same expiry.
type Part struct {
	OffsetRange
	Expires queue.Millis
	Excuse  Excuse
}

// Excuse says why the expiry of a Part will not count as a delivery. With the zero value it counts. The values are stored.
type Excuse uint8

// ExcuseStopped means that the consumer has announced its stop while it was working on the messages.
const ExcuseStopped Excuse = 1

// These excuses mean that the job of an asynchronous trigger has not started (see starts.go in package trigger).
const (
	ExcuseUnstarted Excuse = 2
	// ExcuseUnstartedWatched also asks the job's start to tell the trigger.
	ExcuseUnstartedWatched Excuse = 3
	// ExcuseUnstartedWithRoom does too, for a job that was refused before, and for which the target is known to have room now.
	ExcuseUnstartedWithRoom Excuse = 4
)

// IsUnstarted reports whether e is the excuse of a job that has not started.
func (e Excuse) IsUnstarted() bool { return e >= ExcuseUnstarted && e <= ExcuseUnstartedWithRoom }

// WithRange returns a copy of the part for other offsets.
func (p Part) WithRange(r OffsetRange) Part {
	p.OffsetRange = r
	return p
}

// ExpiresLike reports whether two parts differ only in their offsets.
func (p Part) ExpiresLike(other Part) bool { return p.WithRange(other.OffsetRange) == other }

// Retry is a range of messages that wait to be claimed again. Either they were delivered and not acked, or they were
// skipped because other messages with the same keys were in flight; in that case Attempts is 0.
type Retry struct {
	OffsetRange
	// Attempts is the number of deliveries so far. A release can exclude its delivery from the count.
	Attempts uint32
	// NotBefore is when the messages may be claimed again.
	NotBefore queue.Millis
	// Isolate means that the messages come from an expired claim, so it is unknown which of them failed. They are
	// claimed separately from other messages, in ever smaller ranges.
	Isolate bool
	// Reason is the text that the consumer sent with its release, at most MaxReasonBytes long.
	Reason string
	// FirstDelivered is copied from the claim, or is the result of Subscription.FirstDeliveredOfRelease.
	FirstDelivered queue.Millis
}

// MaxReasonBytes is the maximum length of Retry.Reason.
const MaxReasonBytes = 256

// CursorKey returns the key of a cursor's root record.
func CursorKey(sub queue.SubscriptionID, segment queue.SegmentID) meta.Key {
	return cursorKey(sub, segment, "")
}

func cursorKey(sub queue.SubscriptionID, segment queue.SegmentID, leaf string) meta.Key {
	sk := "cursor"
	if leaf != "" {
		sk = leafPrefix + leaf
	}
	_, shard := cutShard(leaf)
	return meta.Key{PK: "c/" + string(sub) + "/" + string(segment) + string(shard), SK: sk}
}

// Key implements meta.Record.
func (c *Cursor) Key() meta.Key { return cursorKey(c.Subscription, c.Segment, c.Leaf) }

// Kind implements meta.Record.
func (c *Cursor) Kind() meta.Kind { return meta.KindCursor }

// InFlight returns the number of messages in claims, including expired claims.
func (c *Cursor) InFlight() int {
	n := 0
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			n += p.Len()
		}
	}
	return n
}

// Entries returns the number of claim parts, retries and done ranges, which determines the record's size.
func (c *Cursor) Entries() int {
	n := len(c.Done) + len(c.Retries)
	for _, cl := range c.Claims {
		n += len(cl.Parts)
	}
	return n
}

// IsDone reports whether the message at off has left the subscription.
func (c *Cursor) IsDone(off queue.Offset) bool {
	if off < c.Committed {
		return true
	}
	i, found := slices.BinarySearchFunc(c.Done, off, func(r OffsetRange, o queue.Offset) int {
		switch {
		case r.Hi <= o:
			return -1
		case r.Lo > o:
			return 1
		}
		return 0
	})
	return found && i < len(c.Done)
}

// Holds reports whether the claim still holds the message at off.
func (c Claim) Holds(off queue.Offset) bool {
	return slices.ContainsFunc(c.Parts, func(p Part) bool { return off >= p.Lo && off < p.Hi })
}

// With returns a copy of the claim that also holds p.
func (c Claim) With(p Part) Claim {
	c.Parts = joinParts(append(slices.Clone(c.Parts), p))
	return c
}

// Without returns a copy of the claim without r, and reports whether the claim held all of r.
func (c Claim) Without(r OffsetRange) (rest Claim, held bool) {
	missing := r.Len()
	var cut []Part
	c.Parts, cut = cutParts(c.Parts, r)
	for _, p := range cut {
		missing -= p.Len()
	}
	return c, missing == 0
}

// WithExcuse returns a copy of the claim in which the messages of r have the given excuse.
func (c Claim) WithExcuse(r OffsetRange, excuse Excuse) Claim {
	parts, cut := cutParts(c.Parts, r)
	for _, p := range cut {
		p.Excuse = excuse
		parts = append(parts, p)
	}
	return c.WithParts(joinParts(parts))
}

// HasExcuse reports whether one of the claim's parts has an excuse.
func (c Claim) HasExcuse() bool {
	return slices.ContainsFunc(c.Parts, func(p Part) bool { return p.Excuse != 0 })
}

// WithParts returns a copy of the claim that holds only the given parts.
func (c Claim) WithParts(parts []Part) Claim {
	c.Parts = parts
	return c
}

// Same reports whether two states of a claim are equal.
func (c Claim) Same(o Claim) bool {
	return c.ID == o.ID && c.Attempt == o.Attempt && slices.Equal(c.Parts, o.Parts)
}

func (c *Cursor) clone() *Cursor {
	n := *c
	n.Claims = maps.Clone(c.Claims)
	if n.Claims == nil {
		n.Claims = make(map[queue.ClaimID]Claim)
	}
	n.Done = slices.Clone(c.Done)
	n.Retries = slices.Clone(c.Retries)
	return &n
}

func byStart(a, b OffsetRange) int { return cmp.Compare(a.Lo, b.Lo) }

// JoinRanges sorts ranges, joins those that touch or overlap, and omits empty ones.
func JoinRanges(ranges []OffsetRange) (joined []OffsetRange) {
	for _, r := range slices.SortedFunc(slices.Values(ranges), byStart) {
		switch n := len(joined); {
		case r.Lo >= r.Hi:
		case n > 0 && r.Lo <= joined[n-1].Hi:
			joined[n-1].Hi = max(joined[n-1].Hi, r.Hi)
		default:
			joined = append(joined, r)
		}
	}
	return joined
}

// finish marks ranges as done, and advances the committed offset over the contiguous prefix.
func (c *Cursor) finish(ranges []OffsetRange) {
	c.Done = JoinRanges(append(c.Done, ranges...))
	for len(c.Done) > 0 && c.Done[0].Lo <= c.Committed {
		c.Committed = max(c.Committed, c.Done[0].Hi)
		c.Done = c.Done[1:]
	}
}

func (c *Cursor) addRetries(retries []Retry) {
	for _, r := range retries {
		if r.Lo < r.Hi {
			c.Retries = append(c.Retries, r)
		}
	}
	slices.SortFunc(c.Retries, func(a, b Retry) int { return cmp.Compare(a.Lo, b.Lo) })
}

// dropRetries removes retries, and reports whether the record had each of them.
func (c *Cursor) dropRetries(retries []Retry) bool {
	if len(retries) == 0 {
		return true
	}
	dropped := make(map[queue.Offset]*Retry, len(retries))
	for i := range retries {
		dropped[retries[i].Lo] = &retries[i]
	}
	left := len(c.Retries) - len(retries)
	c.Retries = slices.DeleteFunc(c.Retries, func(r Retry) bool { return dropped[r.Lo] != nil && *dropped[r.Lo] == r })
	return len(c.Retries) == left
}

func cursorOf(op meta.Op, cur *meta.Item) (*Cursor, error) {
	if cur == nil {
		return nil, meta.FailCondition(op, nil, meta.ReasonAbsent)
	}
	c, ok := cur.Record.(*Cursor)
	if !ok {
		return nil, wrongKindError(op)
	}
	return c, nil
}

// Check returns a KindCorrupt error for the first invariant that the cursor violates. Every offset below Next must be
// in exactly one of the committed prefix, Done, the claims and the retries, and each of these must be sorted.
func (c *Cursor) Check() error {
	bad := func(format string, args ...any) error { return invariantError(c, format, args...) }
	if c.Committed > c.Next || c.Next > queue.MaxOffset {
		return bad("committed %d and next %d are out of order", c.Committed, c.Next)
	}
	var all []OffsetRange
	last := c.Committed
	for _, d := range c.Done {
		if d.Lo >= d.Hi || d.Lo <= last {
			return bad("done range [%d,%d) is empty, or touches the done range before it", d.Lo, d.Hi)
		}
		last = d.Hi
		all = append(all, d)
	}
	for id, cl := range c.Claims {
		if cl.ID != id || cl.Attempt == 0 || len(cl.Parts) == 0 {
			return bad("claim %s is malformed", id)
		}
		if !slices.IsSortedFunc(cl.Parts, func(a, b Part) int { return cmp.Compare(a.Lo, b.Lo) }) {
			return bad("the parts of claim %s are out of order", id)
		}
		all = appendParts(all, cl)
	}
	if !slices.IsSortedFunc(c.Retries, func(a, b Retry) int { return cmp.Compare(a.Lo, b.Lo) }) {
		return bad("the retries are out of order")
	}
	for _, r := range c.Retries {
		all = append(all, r.OffsetRange)
	}
	for _, r := range all {
		if r.Lo >= r.Hi {
			return bad("range [%d,%d) is empty", r.Lo, r.Hi)
		}
	}
	joined, ok := disjoint(all)
	switch {
	case !ok:
		return bad("an offset is in two places")
	case c.Committed == c.Next && len(joined) == 0:
		return nil
	case len(joined) != 1 || joined[0] != OffsetRange{c.Committed, c.Next}:
		return bad("the offsets [%d,%d) are not covered exactly: %v", c.Committed, c.Next, joined)
	}
	return nil
}
