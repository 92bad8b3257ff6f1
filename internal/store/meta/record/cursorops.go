package record

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ClaimUpdate is the update of a claim call. It is computed from a cursor that the caller read, and conditional on just those
// parts of it that it replaces, so that two claimers conflict only over the same messages. It may claim new messages,
// expired claims and due retries, return what it does not deliver, and mark messages done (expired ones, or, in a
// transaction with the append to the dead-letter topic, those that were delivered too often).
//
// It is refused if the cursor is absent and Create is nil (absent), or exists and Create is set (exists); Next is not From
// (next); a claim of Drop is gone or changed (claim); a retry of DropRetries is gone or changed (retry); the leaves have
// changed since Split was made (leaves). The result's Item is the cursor after it, Before the one before.
type ClaimUpdate struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf names the record that it changes, as in a Cursor.
	Leaf string
	// Create is the initial cursor if there is none yet; nil if there is one.
	Create *Cursor
	// From and To move Next; if they are equal Next stays, and is no condition.
	From, To queue.Offset
	// Drop are the claims that it replaces, as they were read.
	Drop []Claim
	// DropRetries are the retries that it replaces, as they were read.
	DropRetries []Retry
	// Add are new claims, AddRetries what is returned, Done what is done now. Together they cover exactly what is
	// replaced and [StartOffset, To).
	Add        []Claim
	AddRetries []Retry
	Done       []OffsetRange
	// Split is the cursor's Leaves after it, of the next Version; the zero Leaves keeps them.
	Split Leaves
	// LeafClaims is added to the cursor's.
	LeafClaims uint64
}

// Target implements Op.
func (u ClaimUpdate) Target() meta.Key { return cursorKey(u.Subscription, u.Segment, u.Leaf) }

// Name implements Op.
func (u ClaimUpdate) Name() string { return "take" }

// Change implements Op.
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
	for _, d := range u.Drop {
		if have, ok := n.Claims[d.ID]; !ok || !have.Same(d) {
			return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonClaim)
		}
		delete(n.Claims, d.ID)
	}
	for _, d := range u.DropRetries {
		i := slices.Index(n.Retries, d)
		if i < 0 {
			return nil, meta.Result{}, meta.FailCondition(u, cur, meta.ReasonRetry)
		}
		n.Retries = slices.Delete(n.Retries, i, i+1)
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

// Validate refuses an update that would lose a message or deliver it twice: what it replaces and what it adds must be the
// same offsets.
func (u ClaimUpdate) Validate() error {
	if u.From > u.To || u.To > queue.MaxOffset {
		return queue.Invalid("claim", nil, "[%d,%d) is no range of offsets", u.From, u.To)
	}
	used := []OffsetRange{{u.From, u.To}}
	var made []OffsetRange
	for _, c := range u.Drop {
		used = appendParts(used, c)
	}
	for _, r := range u.DropRetries {
		used = append(used, r.OffsetRange)
	}
	for _, c := range u.Add {
		if len(c.Parts) == 0 || c.Attempt == 0 {
			return queue.Invalid("claim", nil, "adds a claim without messages or attempt")
		}
		made = appendParts(made, c)
	}
	for _, r := range u.AddRetries {
		made = append(made, r.OffsetRange)
	}
	made = append(made, u.Done...)
	used, ok1 := disjoint(used)
	made, ok2 := disjoint(made)
	if !ok1 || !ok2 || !slices.Equal(used, made) {
		return queue.Invalid("claim", nil, "does not account for each offset exactly once: replaces %v, adds %v", used, made)
	}
	return nil
}

func appendParts(ranges []OffsetRange, c Claim) []OffsetRange {
	for _, p := range c.Parts {
		ranges = append(ranges, p.OffsetRange)
	}
	return ranges
}

// disjoint joins ranges; not ok if two overlap or one is backwards.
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

// AckUpdate acks, releases, dead-letters or extends some messages of one claim. It is refused only if the cursor or the claim
// is absent (claim). Offsets that the claim no longer holds are ignored; Before (the cursor as the op found it) shows which
// those were. AckUpdates of different claims never conflict.
type AckUpdate struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Leaf names the record that it changes, as in a Cursor.
	Leaf  string
	Claim queue.ClaimID
	// Done are acked, or dead-lettered in the same transaction.
	Done []OffsetRange
	// Release are returned, each as the retry that it becomes; only what the claim still holds of its range.
	Release []Retry
	// Extend now expire at Until.
	Extend []OffsetRange
	Until  queue.Millis
	// All refuses the op (claim) unless the claim holds every offset that it names.
	All bool
}

// Target implements Op.
func (s AckUpdate) Target() meta.Key { return cursorKey(s.Subscription, s.Segment, s.Leaf) }

// Name implements Op.
func (s AckUpdate) Name() string { return "settle" }

// Change implements Op.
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
			parts = append(parts, Part{p.OffsetRange, s.Until})
		}
	}
	if parts = joinParts(parts); len(parts) == 0 {
		delete(n.Claims, s.Claim)
	} else {
		claim.Parts = parts
		n.Claims[s.Claim] = claim
	}
	next := &meta.Item{Record: n, Version: cur.Version}
	return next, meta.Result{Item: *next, Before: c}, nil
}

// named are all ranges that the update names.
func (s AckUpdate) named() []OffsetRange {
	all := slices.Concat(s.Done, s.Extend)
	for _, r := range s.Release {
		all = append(all, r.OffsetRange)
	}
	return all
}

// Validate refuses ranges that run backwards, and a reason that is too long to keep.
func (s AckUpdate) Validate() error {
	if slices.ContainsFunc(s.named(), func(r OffsetRange) bool { return r.Lo > r.Hi }) {
		return queue.Invalid("ack", nil, "has a range that runs backwards")
	}
	if slices.ContainsFunc(s.Release, func(r Retry) bool { return len(r.Reason) > MaxReasonBytes }) {
		return queue.Invalid("reason", MaxReasonBytes, "is longer than %d bytes", MaxReasonBytes)
	}
	return nil
}

func (s AckUpdate) holdsAll(claim Claim) bool {
	return !slices.ContainsFunc(s.named(), func(r OffsetRange) bool {
		_, cut := cutParts(claim.Parts, r)
		missing := r.Len()
		for _, p := range cut {
			missing -= p.Len()
		}
		return missing != 0
	})
}

// cutParts takes r out of parts: what remains, and the pieces that lay in r.
func cutParts(parts []Part, r OffsetRange) (rest, cut []Part) {
	for _, p := range parts {
		lo, hi := max(p.Lo, r.Lo), min(p.Hi, r.Hi)
		if lo >= hi {
			rest = append(rest, p)
			continue
		}
		cut = append(cut, Part{OffsetRange{lo, hi}, p.Expires})
		if p.Lo < lo {
			rest = append(rest, Part{OffsetRange{p.Lo, lo}, p.Expires})
		}
		if hi < p.Hi {
			rest = append(rest, Part{OffsetRange{hi, p.Hi}, p.Expires})
		}
	}
	return rest, cut
}

// joinParts sorts parts and joins neighbours of one expiry.
func joinParts(parts []Part) []Part {
	slices.SortFunc(parts, func(a, b Part) int { return byStart(a.OffsetRange, b.OffsetRange) })
	var out []Part
	for _, p := range parts {
		if n := len(out); n > 0 && out[n-1].Hi == p.Lo && out[n-1].Expires == p.Expires {
			out[n-1].Hi = p.Hi
			continue
		}
		out = append(out, p)
	}
	return out
}
