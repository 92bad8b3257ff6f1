package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A FIFO claim (ClaimRequest.FIFO) selects messages as a receive from an SQS FIFO queue does
// (docs/internals/decisions/0055). In this file a group is an SQS message group: the messages of one key. A message
// without a key is a group of its own. The code here only restricts what a scan may select. The scan itself still
// enforces the order within each group.

const (
	// groupLookahead limits the messages of other groups that a claim skips to find more messages of its own groups,
	// and groupLookaheadRefs the batch indexes that it reads for that. The first stays below maxWaiting, which would
	// split the cursor.
	groupLookahead     = maxWaiting * 9 / 10
	groupLookaheadRefs = 128
	// sparseDistance is the mean distance between a group's messages above which the group is sparse. Every message
	// that is taken out of log order adds two ranges to the cursor, and a large cursor moves groups to leaves, at
	// several writes each. That is too expensive for groups with few messages, so sparse groups are gathered only while
	// the cursor is small.
	sparseDistance = 150
	// failingAttempts is the number of deliveries after which a group no longer always comes first for being the
	// oldest.
	failingAttempts = 3
)

// groupID identifies a group within a segment; see chainNumber.
type groupID = uint64

// groupQuota restricts a scan to some groups. The caller has made sure that no message in a leaf blocks them.
type groupQuota struct {
	// left is how many more messages of each group may be selected.
	left map[groupID]int
	// last is the group that ends the scan when its quota is used up.
	last groupID
	// maxSkips and maxRefs replace the scan's usual limits.
	maxSkips, maxRefs int
}

// allows reports whether another message of a group may be selected. A nil quota allows all.
func (q *groupQuota) allows(id groupID) bool { return q == nil || q.left[id] > 0 }

// use counts a selected message, and reports whether the scan is complete.
func (q *groupQuota) use(id groupID) (complete bool) {
	q.left[id]--
	return q.left[q.last] == 0
}

// planFIFO completes the plan of a FIFO claim.
func (p *plan) planFIFO(ctx context.Context, cand *candidate, due []dueEntry, hasNew bool) (err error) {
	var sc *scanner
	switch cont := cand.continuation; {
	case p.messagesLeft <= 0, cont != nil && cont.leaves != p.cur.Leaves:
		return nil
	case cont != nil:
		id := groupID(cont.key)
		quota := &groupQuota{
			left: map[groupID]int{id: p.messagesLeft}, last: id, maxSkips: maxWaiting + groupLookahead, maxRefs: groupLookaheadRefs,
		}
		sc, err = p.scan(ctx, due, hasNew, scanOptions{quota: quota})
	default:
		if err = p.deferFloods(ctx, cand, hasNew); err == nil {
			sc, err = p.scanByGroup(ctx, due, hasNew)
		}
	}
	if err == nil {
		p.adopt(sc)
		p.mergeFirstDeliveries()
	}
	return err
}

// scanByGroup selects as many messages as it can of the group with the oldest message, then of the next group, and so
// on.
func (p *plan) scanByGroup(ctx context.Context, due []dueEntry, hasNew bool) (*scanner, error) {
	var o scanOptions
	inLogOrder, err := p.scan(ctx, due, hasNew, o)
	if err != nil || !inLogOrder.filled || p.cur.Leaf != "" {
		return inLogOrder, err // all available messages fit, or all have the same key
	}
	// A group that keeps failing stays the oldest. It yields every other time on average, or it could starve all other
	// groups.
	failing := func(sel *selection) bool {
		return sel.count > 0 && sel.due != nil && sel.due.attempts >= failingAttempts
	}
	if slices.ContainsFunc(inLogOrder.selections, failing) && p.pass.s.random(2) == 0 {
		others, err := p.scan(ctx, due, hasNew, scanOptions{skipFailing: true})
		if err != nil || others.messagesLeft < p.messagesLeft && !others.filled {
			return others, err
		}
		if others.filled {
			inLogOrder, o.skipFailing = others, true
		}
	}
	o.quota, err = p.chooseGroups(ctx, due, hasNew, o, inLogOrder)
	if err != nil || o.quota == nil {
		return inLogOrder, err
	}
	return p.scan(ctx, due, hasNew, o)
}

// chooseGroups looks ahead for more messages of the groups in a full selection, and gives the oldest groups as much of
// the response as they can use. It returns nil if that would not change the selection.
func (p *plan) chooseGroups(ctx context.Context, due []dueEntry, hasNew bool, o scanOptions, inLogOrder *scanner) (*groupQuota, error) {
	groups, size := inLogOrder.selectedGroups()
	if len(groups) < 2 {
		return nil, nil
	}
	maxSkips := max(groupLookahead, maxScanSkips-inLogOrder.skipsLeft+groupLookahead/2)
	o.quota = &groupQuota{left: make(map[groupID]int), last: groups[0].id, maxSkips: maxSkips, maxRefs: groupLookaheadRefs}
	for _, g := range groups {
		o.quota.left[g.id] = size
	}
	wide := *p
	wide.messagesLeft, wide.limitsBytes = size*len(groups), false
	ahead, err := wide.scan(ctx, due, hasNew, o)
	if isUnreadable(err) {
		return nil, nil // the claim that reaches the damaged page handles it
	} else if err != nil {
		return nil, err
	}
	groups, found := ahead.selectedGroups()
	if found <= size {
		return nil, nil
	}
	distance := (maxSkips - ahead.skipsLeft) * len(groups) / (found - size)
	if distance > sparseDistance && (p.cur.EstimatedSize() > p.pass.s.MaxCursorBytes || p.cur.Leaves.End != 0) {
		return nil, nil
	}
	chosen := &groupQuota{left: make(map[groupID]int), maxSkips: maxSkips + found, maxRefs: maxScanRefs}
	var end queue.Offset
	for _, g := range groups {
		n := min(len(g.offsets), size)
		if n == 0 {
			break
		}
		chosen.left[g.id], size = n, size-n
		if g.offsets[n-1] >= end {
			end, chosen.last = g.offsets[n-1], g.id
		}
	}
	return chosen, nil
}

// selectedGroup is the offsets that a scan has selected of one group, in ascending order.
type selectedGroup struct {
	id      groupID
	offsets []queue.Offset
}

// selectedGroups lists what the scan has selected by group, starting with the group that has the oldest message. total
// is the number of messages.
func (sc *scanner) selectedGroups() (groups []selectedGroup, total int) {
	index := make(map[groupID]int)
	for _, sel := range sc.selections {
		for _, r := range sel.runs {
			for i, key := range r.keys {
				off := r.Lo + queue.Offset(i)
				id := chainNumber(key, off)
				if _, known := index[id]; !known {
					index[id], groups = len(groups), append(groups, selectedGroup{id: id})
				}
				groups[index[id]].offsets = append(groups[index[id]].offsets, off)
				total++
			}
		}
	}
	for _, g := range groups {
		slices.Sort(g.offsets)
	}
	slices.SortFunc(groups, func(a, b selectedGroup) int { return cmp.Compare(a.offsets[0], b.offsets[0]) })
	return groups, total
}

// mergeFirstDeliveries puts all messages that the plan delivers for the first time into one claim. Each message of an
// interleaved group comes from a separate retry, and separate claims would each take an update to acknowledge.
func (p *plan) mergeFirstDeliveries() {
	isFirst := func(pc plannedClaim) bool {
		return pc.claim.Attempt == 1 && pc.revertTo == record.Retry{OffsetRange: pc.revertTo.OffsetRange}
	}
	i := slices.IndexFunc(p.claims, isFirst)
	if i < 0 {
		return
	}
	merged := p.claims[i]
	for _, pc := range p.claims[i:] {
		if !isFirst(pc) {
			continue
		}
		p.update.Add = slices.DeleteFunc(p.update.Add, func(c record.Claim) bool { return c.ID == pc.claim.ID })
		if pc.claim.ID != merged.claim.ID {
			merged.runs = append(merged.runs, pc.runs...)
			for _, part := range pc.claim.Parts {
				merged.claim = merged.claim.With(part)
			}
		}
	}
	p.update.Add = append(p.update.Add, merged.claim)
	p.claims = append(slices.DeleteFunc(p.claims, isFirst), merged)
}

// continueGroup claims from the following leaves of a key's chain, and then from the first record, as long as one
// response holds everything that is unfinished before them. Without it a FIFO claim would switch groups at the end of
// each leaf.
func (g *claimGroup) continueGroup(ctx context.Context, cand *candidate, leaf *record.Cursor) (err error) {
	holder := g.single
	if holder == nil {
		members := g.members
		i := slices.IndexFunc(members, func(member *claimPass) bool { return member.holdsAll(leaf) })
		if i < 0 {
			return nil
		}
		// The other coalesced requests must not get later messages of the key.
		holder, g.members = members[i], members[i:i+1]
		defer func() { g.members = members }()
	}
	for holder.req.isFIFO(holder.sub) && !holder.satisfied() && leaf != nil && holder.holdsAll(leaf) {
		chain := leaf.Chain()
		if leaf, err = g.s.queryLeaf(ctx, record.FirstLeaf(g.sub.ID, cand.seg.ID, chain, leaf.LeafRange().Hi)); err != nil {
			return err
		}
		if leaf == nil {
			return g.continueInFirstRecord(ctx, cand, holder.keyOfChain(chain))
		}
		if leaf, err = g.claimFromLeaf(ctx, cand, leaf, 0); err != nil {
			return err
		}
	}
	return nil
}

// continuation restricts the plan of a first record to one key, whose leaves the response holds completely.
type continuation struct {
	key keyHash
	// leaves is the record's value from before those leaves were read. If it has changed, the key may have further
	// leaves.
	leaves record.Leaves
}

// continueInFirstRecord claims the messages of a key that follow its last leaf.
func (g *claimGroup) continueInFirstRecord(ctx context.Context, cand *candidate, key keyHash) (err error) {
	if key == noKey {
		return nil
	}
	cand.continuation = &continuation{key, cand.cur.Leaves}
	cand.cur, err = g.claimRecord(ctx, cand)
	cand.continuation = nil
	return err
}

// keyOfChain returns a chain's key if the pass has claimed a message with that key, and otherwise noKey.
func (c *claimPass) keyOfChain(chain record.Chain) keyHash {
	for i := range c.claims {
		for _, r := range c.claims[i].runs {
			if j := slices.IndexFunc(r.keys, func(key keyHash) bool { return chainOf(key, 0) == chain }); j >= 0 {
				return r.keys[j]
			}
		}
	}
	return noKey
}

// holdsAll reports whether the pass has claimed all unfinished messages of a leaf.
func (c *claimPass) holdsAll(leaf *record.Cursor) bool {
	var held []record.OffsetRange
	for i := range c.claims {
		if pc := &c.claims[i]; pc.seg.ID == leaf.Segment {
			for j := range pc.runs {
				held = append(held, pc.runs[j].OffsetRange)
			}
		}
	}
	return len(subtract(unfinishedIn(leaf), union(held))) == 0
}

// firstTurn returns the time for the LeafDue of a new leaf. The chains that one split of a FIFO queue's cursor creates
// are due a millisecond apart, so that they take their first turns by age and not by the hash of their keys.
func (s *Service) firstTurn(sub *record.Subscription, leaf *record.Cursor, newLeaves []*record.Cursor) queue.Millis {
	at := s.nextTurn(sub, leaf.Due(sub))
	if !sub.IsFIFOQueue() || !roundRobin(sub) || at > s.Clock.Millis() {
		return at
	}
	for i, other := range newLeaves {
		if startsChain := i == 0 || newLeaves[i-1].Chain() != other.Chain(); startsChain && other.LeafRange().Lo > leaf.LeafRange().Lo {
			at--
		}
	}
	return at
}

// sortByGroup rearranges deliveries that are in offset order so that the messages of each group are adjacent. Groups
// come in the order of their first messages.
func sortByGroup(deliveries []Delivery, claims []plannedClaim) []Delivery {
	keys := make(map[queue.MessageID]keyHash)
	for i := range claims {
		for _, r := range claims[i].runs {
			for j, key := range r.keys {
				keys[queue.MessageID{Segment: r.seg, Offset: r.Lo + queue.Offset(j)}] = key
			}
		}
	}
	var groups [][]Delivery
	index := make(map[segmentKey]int)
	for i := range deliveries {
		d := &deliveries[i]
		keyAt := func(j int) keyHash {
			return keys[queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)}]
		}
		for from, to := 0, 0; from < d.Count; from = to {
			id := segmentKey{d.Segment, keyAt(from)}
			for to < d.Count && keyAt(to) == id.key {
				to++
			}
			if _, known := index[id]; !known || id.key == noKey {
				index[id], groups = len(groups), append(groups, nil)
			}
			groups[index[id]] = d.appendPart(groups[index[id]], from, to)
		}
	}
	return slices.Concat(groups...)
}
