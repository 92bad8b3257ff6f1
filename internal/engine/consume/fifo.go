package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A FIFO claim (ClaimRequest.FIFO) selects messages as a receive from an SQS FIFO queue does (docs/internals/decisions/0055). A group is the
// messages of one key; a message without a key is a group of its own. The code in this file only narrows what a scan may select.
// The scan itself still enforces the order within each group.

const (
	// groupLookahead bounds the messages of other groups that a claim passes over to find more messages of its own groups, and
	// groupLookaheadRefs the batch indexes that it reads for that. The first stays below maxWaiting, which would split the cursor.
	groupLookahead, groupLookaheadRefs = maxWaiting * 9 / 10, 128
	// sparseDistance is the mean distance between the messages of a group from which the group is sparse. Every message that is
	// taken out of log order adds two ranges to the cursor, and a large cursor moves groups to leaves, at several writes for each.
	// That is too expensive for groups with few messages, so sparse groups are gathered only while the cursor is small.
	sparseDistance = 150
	// failingAttempts is the number of deliveries after which a group no longer always comes first for being the oldest.
	failingAttempts = 3
)

// byGroup reports whether the call is a FIFO claim on a subscription that keeps the order of keys.
func (c *call) byGroup() bool { return c.fifo && c.sub.OrderedByKey() }

// groupID identifies a group within a segment; see chainNumber.
type groupID = uint64

// groupQuota restricts a scan to some groups. The caller has made sure that no message in a leaf blocks them.
type groupQuota struct {
	// left is how many more messages of each group may be selected.
	left map[groupID]int
	// last is the group that ends the scan when its quota is used up.
	last groupID
	// passes and refs replace the scan's bounds.
	passes, refs int
}

// allows reports whether another message of a group may be selected. A nil quota allows all.
func (q *groupQuota) allows(id groupID) bool { return q == nil || q.left[id] > 0 }

// use counts a selected message, and reports whether the scan is complete.
func (q *groupQuota) use(id groupID) (complete bool) {
	q.left[id]--
	return q.left[q.last] == 0
}

// selectedGroup is the offsets that a scan has selected of one group, ascending.
type selectedGroup struct {
	id      groupID
	offsets []queue.Offset
}

// groups lists what the scan has selected by group, the group with the oldest message first. total is the number of messages.
func (k *scan) groups() (groups []selectedGroup, total int) {
	index := make(map[groupID]int)
	for _, s := range k.selections {
		for _, r := range s.runs {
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

// planByGroup completes the plan of a FIFO claim.
func (p *plan) planByGroup(ctx context.Context, of *candidate, list []due, fresh bool) (err error) {
	var k *scan
	switch cont := of.continuation; {
	case p.messages <= 0, cont != nil && cont.leaves != p.cur.Leaves:
		return nil
	case cont != nil:
		id := groupID(cont.key)
		quota := &groupQuota{left: map[groupID]int{id: p.messages}, last: id, passes: maxWaiting + groupLookahead, refs: groupLookaheadRefs}
		k, err = p.scan(ctx, list, fresh, scanOptions{quota: quota})
	default:
		if err = p.passFloods(ctx, of, fresh); err == nil {
			k, err = p.scanByGroup(ctx, list, fresh)
		}
	}
	if err == nil {
		p.commit(k)
		p.mergeFirstDeliveries()
	}
	return err
}

// mergeFirstDeliveries makes one claim of all messages that the plan delivers for the first time. The messages of an interleaved
// group come from as many retries, and each claim would take an update of its own to acknowledge.
func (p *plan) mergeFirstDeliveries() {
	isFirst := func(l lease) bool {
		return l.claim.Attempt == 1 && l.back == record.Retry{OffsetRange: l.back.OffsetRange}
	}
	i := slices.IndexFunc(p.leases, isFirst)
	if i < 0 {
		return
	}
	merged := p.leases[i]
	for _, l := range p.leases[i:] {
		if !isFirst(l) {
			continue
		}
		p.update.Add = slices.DeleteFunc(p.update.Add, func(c record.Claim) bool { return c.ID == l.claim.ID })
		if l.claim.ID != merged.claim.ID {
			merged.runs = append(merged.runs, l.runs...)
			for _, part := range l.claim.Parts {
				merged.claim = merged.claim.With(part)
			}
		}
	}
	p.update.Add = append(p.update.Add, merged.claim)
	p.leases = append(slices.DeleteFunc(p.leases, isFirst), merged)
}

// scanByGroup selects as many messages as it can of the group with the oldest message, then of the next group, and so on.
func (p *plan) scanByGroup(ctx context.Context, list []due, fresh bool) (*scan, error) {
	var o scanOptions
	inLogOrder, err := p.scan(ctx, list, fresh, o)
	if err != nil || !inLogOrder.filled || p.cur.Leaf != "" {
		return inLogOrder, err // all available messages fit, or all have one key
	}
	// A group that keeps failing stays the oldest. It yields every other time on average, or it could starve all other groups.
	failing := func(s *selection) bool { return s.count > 0 && s.due != nil && s.due.attempts >= failingAttempts }
	if slices.ContainsFunc(inLogOrder.selections, failing) && p.c.s.random(2) == 0 {
		others, err := p.scan(ctx, list, fresh, scanOptions{skipFailing: true})
		if err != nil || others.messages < p.messages && !others.filled {
			return others, err
		}
		if others.filled {
			inLogOrder, o.skipFailing = others, true
		}
	}
	o.quota, err = p.chooseGroups(ctx, list, fresh, o, inLogOrder)
	if err != nil || o.quota == nil {
		return inLogOrder, err
	}
	return p.scan(ctx, list, fresh, o)
}

// chooseGroups looks ahead for more messages of the groups in a full selection, and gives the oldest groups as much of the
// response as they can use. It returns nil if that would not change the selection.
func (p *plan) chooseGroups(ctx context.Context, list []due, fresh bool, o scanOptions, inLogOrder *scan) (*groupQuota, error) {
	groups, size := inLogOrder.groups()
	if len(groups) < 2 {
		return nil, nil
	}
	passes := max(groupLookahead, maxPassed-inLogOrder.passes+groupLookahead/2)
	o.quota = &groupQuota{left: make(map[groupID]int), last: groups[0].id, passes: passes, refs: groupLookaheadRefs}
	for _, g := range groups {
		o.quota.left[g.id] = size
	}
	wide := *p
	wide.messages, wide.bounded = size*len(groups), false
	ahead, err := wide.scan(ctx, list, fresh, o)
	if unreadable(err) {
		return nil, nil // the claim that reaches the damaged page handles it
	} else if err != nil {
		return nil, err
	}
	groups, found := ahead.groups()
	if found <= size {
		return nil, nil
	}
	distance := (passes - ahead.passes) * len(groups) / (found - size)
	if distance > sparseDistance && (p.cur.EstimatedSize() > p.c.s.MaxCursorBytes || p.cur.Leaves.End != 0) {
		return nil, nil
	}
	chosen := &groupQuota{left: make(map[groupID]int), passes: passes + found, refs: maxRefs}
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

// continueGroup claims from the following leaves of a key's chain, and then from the first record, while one response holds
// everything that is unfinished before them. Without it a FIFO claim would turn to another group at the end of each leaf.
func (s *Service) continueGroup(ctx context.Context, c *call, one *candidate, leaf *record.Cursor) (err error) {
	holder := c
	if members := c.members; members != nil {
		i := slices.IndexFunc(members, func(m *call) bool { return m.holdsAll(leaf) })
		if i < 0 {
			return nil
		}
		// The other coalesced calls must not get later messages of the key.
		holder, c.members = members[i], members[i:i+1]
		defer func() { c.members = members }()
	}
	for holder.byGroup() && !holder.satisfied() && leaf != nil && holder.holdsAll(leaf) {
		chain := leaf.Chain()
		if leaf, err = s.firstLeaf(ctx, record.FirstLeaf(c.sub.ID, one.seg.ID, chain, leaf.LeafRange().Hi)); err != nil {
			return err
		}
		if leaf == nil {
			return s.continueInFirstRecord(ctx, c, one, holder.keyOf(chain))
		}
		if leaf, err = s.claimIn(ctx, c, one, leaf, 0); err != nil {
			return err
		}
	}
	return nil
}

// continuation restricts the plan of a first record to one key, whose leaves the response holds completely.
type continuation struct {
	key keyHash
	// leaves is the record's value from before those leaves were read. With any other, the key may have further leaves.
	leaves record.Leaves
}

// continueInFirstRecord claims the messages of a key that follow its last leaf.
func (s *Service) continueInFirstRecord(ctx context.Context, c *call, one *candidate, key keyHash) (err error) {
	if key == noKey {
		return nil
	}
	one.continuation = &continuation{key, one.cur.Leaves}
	one.cur, err = s.claimRecord(ctx, c, one)
	one.continuation = nil
	return err
}

// keyOf finds the key of a chain among the messages that the call has claimed; noKey if it has none of them.
func (c *call) keyOf(chain record.Chain) keyHash {
	for i := range c.leases {
		for _, r := range c.leases[i].runs {
			if j := slices.IndexFunc(r.keys, func(key keyHash) bool { return chainOf(key, 0) == chain }); j >= 0 {
				return r.keys[j]
			}
		}
	}
	return noKey
}

// holdsAll reports whether the call has claimed all unfinished messages of a leaf.
func (c *call) holdsAll(leaf *record.Cursor) bool {
	var held []record.OffsetRange
	for i := range c.leases {
		if l := &c.leases[i]; l.seg.ID == leaf.Segment {
			for j := range l.runs {
				held = append(held, l.runs[j].OffsetRange)
			}
		}
	}
	return len(without(undone(leaf), union(held))) == 0
}

// firstTurn is the time for the LeafDue of a new leaf. The chains that one split of a FIFO queue's cursor creates are due a
// millisecond apart, so that they take their first turns by age and not by the hash of their keys.
func (s *Service) firstTurn(sub *record.Subscription, leaf *record.Cursor, all []*record.Cursor) queue.Millis {
	at := s.turnAt(sub, leaf.Due(sub))
	if !sub.IsFIFOQueue() || !takesTurns(sub) || at > s.Clock.Millis() {
		return at
	}
	for i, other := range all {
		if first := i == 0 || all[i-1].Chain() != other.Chain(); first && other.LeafRange().Lo > leaf.LeafRange().Lo {
			at--
		}
	}
	return at
}

// sortByGroup arranges deliveries that are in offset order so that the messages of each group are adjacent. Groups come in the
// order of their first messages.
func sortByGroup(deliveries []Delivery, leases []lease) []Delivery {
	keys := make(map[queue.MessageID]keyHash)
	for i := range leases {
		for _, r := range leases[i].runs {
			for j, key := range r.keys {
				keys[queue.MessageID{Segment: r.seg, Offset: r.Lo + queue.Offset(j)}] = key
			}
		}
	}
	var groups [][]Delivery
	index := make(map[keyIn]int)
	for i := range deliveries {
		d := &deliveries[i]
		keyAt := func(j int) keyHash {
			return keys[queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)}]
		}
		for from, to := 0, 0; from < d.Count; from = to {
			id := keyIn{d.Segment, keyAt(from)}
			for to < d.Count && keyAt(to) == id.key {
				to++
			}
			if _, known := index[id]; !known || id.key == noKey {
				index[id], groups = len(groups), append(groups, nil)
			}
			groups[index[id]] = d.part(groups[index[id]], from, to)
		}
	}
	return slices.Concat(groups...)
}
