package record

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ClaimUpdate is the op that claims messages. It is computed from a cursor that the caller has read, and is conditional
// only on the parts that it replaces, so two claimers conflict only over the same messages. It can claim new messages,
// expired claims and due retries, and put back what it does not deliver. It can also mark messages as done: expired
// ones or, in a transaction with the append to the dead-letter topic, those that were delivered too often.
//
// Its condition fails with:
//   - ReasonAbsent if the cursor does not exist and Create is nil
//   - ReasonExists if the cursor exists and Create is set
//   - ReasonNext if the cursor's Next is not From
//   - ReasonLeaves if the leaves have changed since Split was computed
//   - ReasonClaim if a claim in Drop is gone or has changed
//   - ReasonRetry if a retry in DropRetries is gone or has changed
//
// The result has the cursor before and after the update.
type ClaimUpdate struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf selects the record to change, as Cursor.Leaf does.
	Leaf string
	// Create is the initial cursor if none exists yet, and nil otherwise.
	Create *Cursor
	// From and To advance Next. If they are equal, Next is neither changed nor checked.
	From, To queue.Offset
	// Drop has the claims to replace, as they were read.
	Drop []Claim
	// DropRetries has the retries to replace, as they were read.
	DropRetries []Retry
	// Add has the new claims, AddRetries the messages that are put back, and Done the messages that are finished.
	// Together they must cover exactly Drop, DropRetries and [From, To).
	Add        []Claim
	AddRetries []Retry
	Done       []OffsetRange
	// Split is the cursor's new Leaves, with the next Version. The zero value leaves them unchanged.
	Split Leaves
	// LeafClaims is added to the cursor's LeafClaims.
	LeafClaims uint64
	// ClaimedAt, unless 0, becomes the cursor's LastClaim. It must be 0 in the update of a leaf.
	ClaimedAt queue.Millis
	Wake      WakeScope
}

// Target implements meta.Op.
func (u ClaimUpdate) Target() meta.Key { return cursorKey(u.Subscription, u.Segment, u.Leaf) }

// Name implements meta.Op.
func (u ClaimUpdate) Name() string { return "take" }

// Change implements meta.Op.
func (u ClaimUpdate) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	c, err := u.start(cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if u.From != u.To && c.Next != u.From {
		return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonNext)
	}
	n := c.clone()
	if u.Split != (Leaves{}) {
		if n.Leaves.Version+1 != u.Split.Version {
			return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonLeaves)
		}
		n.Leaves = u.Split
	}
	n.LeafClaims += u.LeafClaims
	n.LastClaim = cmp.Or(u.ClaimedAt, n.LastClaim)
	for _, d := range u.Drop {
		if have, ok := n.Claims[d.ID]; !ok || !have.Same(d) {
			return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonClaim)
		}
		delete(n.Claims, d.ID)
	}
	if dropped := n.dropRetries(u.DropRetries); !dropped {
		return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonRetry)
	}
	if u.From != u.To {
		n.Next = u.To
	}
	for _, a := range u.Add {
		n.Claims[a.ID] = a
	}
	n.addRetries(u.AddRetries)
	n.finish(u.Done)
	next := &meta.Item{Record: n, Version: versionOf(cur)}
	return next, meta.Result{Item: *next, Before: c}, nil
}

// SettlesSeveralClaims reports whether u replaces several claims without claiming anything, as the acks of one request do.
func (u ClaimUpdate) SettlesSeveralClaims() bool {
	isNew := func(added Claim) bool {
		return !slices.ContainsFunc(u.Drop, func(dropped Claim) bool { return dropped.ID == added.ID })
	}
	return len(u.Drop) > 1 && u.From == u.To && !slices.ContainsFunc(u.Add, isNew)
}

// Append adds the changes of messages in next, which was planned from the result of u. Entries that u adds and next drops cancel
// out, and never reach the store.
func (u *ClaimUpdate) Append(next *ClaimUpdate) {
	u.To = next.To
	for _, dropped := range next.Drop {
		if i := slices.IndexFunc(u.Add, func(c Claim) bool { return c.ID == dropped.ID }); i >= 0 {
			u.Add = slices.Delete(u.Add, i, i+1)
		} else {
			u.Drop = append(u.Drop, dropped)
		}
	}
	for _, dropped := range next.DropRetries {
		if i := slices.Index(u.AddRetries, dropped); i >= 0 {
			u.AddRetries = slices.Delete(u.AddRetries, i, i+1)
		} else {
			u.DropRetries = append(u.DropRetries, dropped)
		}
	}
	u.Add = append(u.Add, next.Add...)
	u.AddRetries = append(u.AddRetries, next.AddRetries...)
	u.Done = append(u.Done, next.Done...)
}

// Validate rejects an update that would lose a message or deliver it twice: it must add exactly the offsets that it
// replaces.
func (u ClaimUpdate) Validate() error {
	if u.From > u.To || u.To > queue.MaxOffset {
		return queue.Invalid("claim", nil, "[%d,%d) is not a valid range of offsets", u.From, u.To)
	}
	if d := u.Split.Distribution; d != (Distribution{}) && !d.State.Storable() {
		return queue.Invalid("claim", nil, "has a distribution with the unknown state %d", d.State)
	}
	replaced := []OffsetRange{{u.From, u.To}}
	var added []OffsetRange
	for _, c := range u.Drop {
		replaced = appendParts(replaced, c)
	}
	for _, r := range u.DropRetries {
		replaced = append(replaced, r.OffsetRange)
	}
	for _, c := range u.Add {
		if len(c.Parts) == 0 || c.Attempt == 0 {
			return queue.Invalid("claim", nil, "adds a claim without messages or with attempt 0")
		}
		added = appendParts(added, c)
	}
	for _, r := range u.AddRetries {
		added = append(added, r.OffsetRange)
	}
	added = append(added, u.Done...)
	replaced, ok1 := disjoint(replaced)
	added, ok2 := disjoint(added)
	if !ok1 || !ok2 || !slices.Equal(replaced, added) {
		return queue.Invalid("claim", nil, "does not account for each offset exactly once: replaces %v, adds %v", replaced, added)
	}
	return nil
}

func appendParts(ranges []OffsetRange, c Claim) []OffsetRange {
	for _, p := range c.Parts {
		ranges = append(ranges, p.OffsetRange)
	}
	return ranges
}

// disjoint joins ranges. It reports false if two of them overlap or one is reversed.
func disjoint(ranges []OffsetRange) (joined []OffsetRange, ok bool) {
	var end queue.Offset
	for _, r := range slices.SortedFunc(slices.Values(ranges), byStart) {
		if r.Lo > r.Hi || r.Lo < r.Hi && r.Lo < end {
			return nil, false
		}
		end = max(end, r.Hi)
	}
	return JoinRanges(ranges), true
}

func versionOf(cur *meta.Item) meta.Version {
	if cur == nil {
		return 0
	}
	return cur.Version
}

func (u ClaimUpdate) start(cur *meta.Item) (*Cursor, error) {
	if u.Create == nil {
		return cursorOf(u, cur)
	}
	if cur != nil {
		return nil, meta.FailCondition(u, cur, meta.ReasonExists)
	}
	return u.Create, nil
}

// AckUpdate is the op that acks, releases, dead-letters or extends messages of one claim. Its condition fails only if
// the cursor (ReasonAbsent) or the claim (ReasonClaim) does not exist. It ignores offsets that the claim no longer
// holds; the result's Before shows which those were. Updates of different claims never conflict.
type AckUpdate struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf selects the record to change, as Cursor.Leaf does.
	Leaf  string
	Claim queue.ClaimID
	// Done has the messages that are acked, or dead-lettered in the same transaction.
	Done []OffsetRange
	// Release has the messages to put back, as the retries that they become. Each is cut to what the claim still holds.
	Release []Retry
	// Extend has the messages whose expiry becomes Until.
	Extend []OffsetRange
	Until  queue.Millis
	// ExtendedAt, unless 0, becomes the claim's FirstDelivered if it has none. It is ignored without Extend.
	ExtendedAt queue.Millis
	// SetExcuse gives the messages in Extend the Excuse. Otherwise they keep theirs.
	SetExcuse bool
	Excuse    Excuse
	// All makes the condition fail with ReasonClaim unless the claim holds every offset in the update.
	All  bool
	Wake WakeScope
}

// Target implements meta.Op.
func (s AckUpdate) Target() meta.Key { return cursorKey(s.Subscription, s.Segment, s.Leaf) }

// Name implements meta.Op.
func (s AckUpdate) Name() string { return "settle" }

// Change implements meta.Op.
func (s AckUpdate) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	c, err := cursorOf(s, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	claim, ok := c.Claims[s.Claim]
	if !ok || s.All && !s.holdsAll(claim) {
		return nil, meta.Result{}, meta.FailCondition(s, cur, meta.ReasonClaim)
	}
	n := c.clone()
	parts := claim.Parts
	cut := func(r OffsetRange) (taken []Part) {
		parts, taken = cutParts(parts, r)
		return taken
	}
	var done []OffsetRange
	for _, r := range s.Done {
		for _, p := range cut(r) {
			done = append(done, p.OffsetRange)
		}
	}
	n.finish(done)
	var retries []Retry
	for _, r := range s.Release {
		for _, p := range cut(r.OffsetRange) {
			r.OffsetRange = p.OffsetRange
			retries = append(retries, r)
		}
	}
	n.addRetries(retries)
	for _, r := range s.Extend {
		for _, p := range cut(r) {
			p.Expires = s.Until
			if s.SetExcuse {
				p.Excuse = s.Excuse
			}
			parts = append(parts, p)
		}
	}
	if len(s.Extend) > 0 {
		claim.FirstDelivered = cmp.Or(claim.FirstDelivered, s.ExtendedAt)
	}
	parts = joinParts(parts)
	if len(parts) == 0 {
		delete(n.Claims, s.Claim)
	} else {
		claim.Parts = parts
		n.Claims[s.Claim] = claim
	}
	next := &meta.Item{Record: n, Version: cur.Version}
	return next, meta.Result{Item: *next, Before: c}, nil
}

// ranges returns all ranges in the update.
func (s AckUpdate) ranges() []OffsetRange {
	all := slices.Concat(s.Done, s.Extend)
	for _, r := range s.Release {
		all = append(all, r.OffsetRange)
	}
	return all
}

// Validate rejects reversed ranges and reasons that are too long.
func (s AckUpdate) Validate() error {
	if slices.ContainsFunc(s.ranges(), func(r OffsetRange) bool { return r.Lo > r.Hi }) {
		return queue.Invalid("ack", nil, "has a reversed range")
	}
	if slices.ContainsFunc(s.Release, func(r Retry) bool { return len(r.Reason) > MaxReasonBytes }) {
		return queue.Invalid("reason", MaxReasonBytes, "is longer than %d bytes", MaxReasonBytes)
	}
	return nil
}

func (s AckUpdate) holdsAll(claim Claim) bool {
	return !slices.ContainsFunc(s.ranges(), func(r OffsetRange) bool {
		_, cut := cutParts(claim.Parts, r)
		missing := r.Len()
		for _, p := range cut {
			missing -= p.Len()
		}
		return missing != 0
	})
}

// cutParts removes r from parts. It returns the remaining parts and the pieces that were inside r.
func cutParts(parts []Part, r OffsetRange) (rest, cut []Part) {
	for _, p := range parts {
		lo, hi := max(p.Lo, r.Lo), min(p.Hi, r.Hi)
		if lo >= hi {
			rest = append(rest, p)
			continue
		}
		cut = append(cut, p.WithRange(OffsetRange{lo, hi}))
		if p.Lo < lo {
			rest = append(rest, p.WithRange(OffsetRange{p.Lo, lo}))
		}
		if hi < p.Hi {
			rest = append(rest, p.WithRange(OffsetRange{hi, p.Hi}))
		}
	}
	return rest, cut
}

// joinParts sorts parts and joins adjacent ones with the same expiry and excuse.
func joinParts(parts []Part) []Part {
	slices.SortFunc(parts, func(a, b Part) int { return byStart(a.OffsetRange, b.OffsetRange) })
	var out []Part
	for _, p := range parts {
		if n := len(out); n > 0 && out[n-1].Hi == p.Lo && out[n-1].ExpiresLike(p) {
			out[n-1].Hi = p.Hi
			continue
		}
		out = append(out, p)
	}
	return out
}
