package record

import (
	"cmp"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Cursor is a subscription's state in one segment. Every offset is in exactly one place: below Committed or in Done (done),
// in a part of a claim (in flight), in a retry (to be claimed again), or at or above Next (never claimed).
//
// A cursor with many claims and retries is kept in several records, so that each stays small. The first one moves what is not
// done to records of their own, its leaves, and has it as done itself (docs/internals/decisions/0017).
type Cursor struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf names a leaf; empty for the first record. A leaf says nothing of offsets from its Next on.
	Leaf      string
	Committed queue.Offset
	Next      queue.Offset
	Claims    map[queue.ClaimID]Claim
	// Done holds what is done above Committed, ascending, disjoint, never adjacent.
	Done []OffsetRange
	// Retries are ascending and disjoint.
	Retries []Retry
	// Leaves says where the leaves are, and LeafClaims how many messages were moved to them in flight or claimed from them, ever.
	// Both are for the first record.
	Leaves     Leaves
	LeafClaims uint64
}

// OffsetRange is the half-open range [Lo, Hi) of offsets.
type OffsetRange struct {
	Lo, Hi queue.Offset
}

// Len is the number of offsets in r.
func (r OffsetRange) Len() int { return int(r.Hi - r.Lo) }

// Claim is messages in flight to one consumer, all with the same delivery count.
type Claim struct {
	ID queue.ClaimID
	// Attempt is the delivery count of its messages, from 1.
	Attempt uint32
	// Parts are its messages that are not yet acked or released: ascending, disjoint, never empty.
	Parts []Part
	// FirstDelivered is when its messages were first claimed; 0 unless the subscription keeps that.
	FirstDelivered queue.Millis
}

// Part is a range of a claim's messages with the same expiry.
type Part struct {
	OffsetRange
	Expires queue.Millis
}

// Retry is a range of messages that were delivered and are not done, or that were skipped because others with their keys
// were in flight: these have no Attempts.
type Retry struct {
	OffsetRange
	// Attempts is how often they were delivered so far; a release may say that its delivery does not count.
	Attempts uint32
	// NotBefore is when they may be claimed again.
	NotBefore queue.Millis
	// Isolate says that they are from an expired claim, so it is unknown which message failed: they are claimed apart from
	// others, in ever smaller ranges.
	Isolate bool
	// Reason is what the consumer gave at its release; at most MaxReasonBytes.
	Reason string
	// FirstDelivered is as in a Claim.
	FirstDelivered queue.Millis
}

// MaxReasonBytes bounds a retry's reason.
const MaxReasonBytes = 256

// CursorKey is the key of a cursor's first record.
func CursorKey(sub queue.SubscriptionID, segment queue.SegmentID) meta.Key {
	return cursorKey(sub, segment, "")
}

func cursorKey(sub queue.SubscriptionID, segment queue.SegmentID, leaf string) meta.Key {
	sk := "cursor"
	if leaf != "" {
		sk = leafPrefix + leaf
	}
	return meta.Key{"c/" + string(sub) + "/" + string(segment), sk}
}

// Key implements Record.
func (c *Cursor) Key() meta.Key { return cursorKey(c.Subscription, c.Segment, c.Leaf) }

// Kind implements Record.
func (c *Cursor) Kind() meta.Kind { return meta.KindCursor }

// InFlight is the number of messages in claims, expired or not.
func (c *Cursor) InFlight() int {
	n := 0
	for _, cl := range c.Claims {
		for _, p := range cl.Parts {
			n += p.Len()
		}
	}
	return n
}

// Entries is the number of claim parts, retries and done ranges, which the record's size depends on.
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

// With is the claim with a part more.
func (c Claim) With(p Part) Claim {
	c.Parts = joinParts(append(slices.Clone(c.Parts), p))
	return c
}

// Without is the claim without r; held says that it had all of r.
func (c Claim) Without(r OffsetRange) (rest Claim, held bool) {
	missing := r.Len()
	var cut []Part
	c.Parts, cut = cutParts(c.Parts, r)
	for _, p := range cut {
		missing -= p.Len()
	}
	return c, missing == 0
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

// JoinRanges sorts ranges and joins those that touch or overlap; empty ones are left out.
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

// finish adds ranges to what is done and moves the committed offset over the contiguous prefix.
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

func cursorOf(op meta.Op, cur *meta.Item) (*Cursor, error) {
	if cur == nil {
		return nil, meta.FailCondition(op, nil, meta.ReasonAbsent)
	}
	c, ok := cur.Record.(*Cursor)
	if !ok {
		return nil, corruptKind(op)
	}
	return c, nil
}
