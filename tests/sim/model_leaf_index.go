package sim

import (
	"cmp"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks that claims can find each leaf in time: the index has an entry for it, or for its chain, that is no later than its
// messages are due. A request that makes a leaf due earlier may write the entry afterwards, but must have done so when it succeeds.

const ruleLeafIndex = "leaf index"

// indexedLeaf identifies a leaf, or a chain of leaves, by the name in its entries.
type indexedLeaf struct {
	sub  queue.SubscriptionID
	seg  queue.SegmentID
	name string
}

func indexedAs(leaf *record.Cursor) indexedLeaf {
	return indexedLeaf{leaf.Subscription, leaf.Segment, cmp.Or(string(leaf.Chain()), leaf.Leaf)}
}

// advance is a write that has made a leaf due earlier, and whose request has not been seen to succeed.
type advance struct {
	leaf indexedLeaf
	// wasDue is when the leaf was due before. Until then, its entry may be late.
	wasDue queue.Millis
	// settled are the messages whose claims the write has changed.
	settled []claimedMessage
}

// checkLeafIndexes follows the changes of one request, and checks the indexes that they may have left incomplete.
func (t *txn) checkLeafIndexes(all []change) {
	m := t.m
	m.advances = slices.DeleteFunc(m.advances, func(a advance) bool { return a.wasDue < t.now.Add(-tolerance) })
	var affected []indexedLeaf
	for _, c := range all {
		if due, ok := c.before.(*record.LeafDue); ok && c.after == nil {
			affected = append(affected, indexedLeaf{sub: due.Subscription, seg: due.Segment})
		}
		before, existed := c.before.(*record.Cursor)
		after, exists := c.after.(*record.Cursor)
		if existed && exists && before.Leaf != "" {
			m.noteAdvance(before, after)
		}
		if existed && exists && before.Leaves != after.Leaves {
			affected = append(affected, indexedLeaf{sub: after.Subscription, seg: after.Segment})
		}
	}
	for _, cursor := range slices.Compact(affected) {
		m.checkLeafIndex(cursor.sub, cursor.seg)
	}
}

// noteAdvance records an update of a leaf if it has made the leaf or its chain due earlier.
func (m *model) noteAdvance(before, after *record.Cursor) {
	sub := m.subs[after.Subscription]
	if sub == nil {
		return
	}
	was, is := offsetStates(before), offsetStates(after)
	a := advance{leaf: indexedAs(after)}
	for off, state := range was {
		if now := is[off]; state.claim != nil && (now.claim == nil || now.expires != state.expires) {
			a.settled = append(a.settled, claimedMessage{state.claim.ID, off})
		}
	}
	if after.Chain() != "" {
		for _, other := range m.cursorRecords(record.CursorKey(after.Subscription, after.Segment)) {
			if other.Chain() == after.Chain() && other.Leaf != after.Leaf {
				maps.Copy(was, offsetStates(other))
				maps.Copy(is, offsetStates(other))
			}
		}
	}
	a.wasDue = leafDue(sub, after.Chain(), was)
	if len(is) > 0 && leafDue(sub, after.Chain(), is) < a.wasDue {
		m.advances = append(m.advances, a)
	}
}

// leafDue returns when a leaf, or a chain, with the given unfinished messages has one to claim.
func leafDue(sub *record.Subscription, chain record.Chain, states map[queue.Offset]offsetState) (at queue.Millis) {
	offsets := sortedKeys(states)
	if chain != "" {
		offsets = offsets[:min(len(offsets), keyWindow(sub))]
	}
	for _, off := range offsets {
		at = queue.Earlier(at, max(states[off].due(sub), 1))
	}
	if chain != "" && sub.OrderedByKey() {
		for _, state := range states {
			at = max(at, state.expires)
		}
	}
	return at
}

// confirmSettled checks the index after a request has reported that it has settled the messages.
func (m *model) confirmSettled(receipts []queue.Receipt) {
	var confirmed []indexedLeaf
	m.advances = slices.DeleteFunc(m.advances, func(a advance) bool {
		found := slices.ContainsFunc(receipts, func(r queue.Receipt) bool { return slices.Contains(a.settled, claimedMessage{r.Claim, r.Lo}) })
		if found {
			confirmed = append(confirmed, a.leaf)
		}
		return found
	})
	for _, leaf := range confirmed {
		m.w.countEvents(map[string]bool{"settles that make a leaf due earlier": true, "settles that make a chain due earlier": leaf.isChain()})
		m.checkLeafIndex(leaf.sub, leaf.seg)
	}
}

func (l indexedLeaf) isChain() bool { return (&record.Cursor{Leaf: l.name}).Chain() != "" }

// lateUntil returns until when requests that have not succeeded may have left the entries of the matching leaves too late.
func (m *model) lateUntil(matches func(indexedLeaf) bool) (until queue.Millis) {
	for _, a := range m.advances {
		if matches(a.leaf) {
			until = max(until, a.wasDue)
		}
	}
	return until
}

// checkLeafIndex checks the entries of all unfinished leaves of a cursor.
func (m *model) checkLeafIndex(id queue.SubscriptionID, seg queue.SegmentID) {
	first, ok := m.stored(record.CursorKey(id, seg)).(*record.Cursor)
	if !ok || !m.liveSub(first) {
		return
	}
	earliest := make(map[string]queue.Millis)
	for due, err := range meta.Records[*record.LeafDue](m.w.background(), m.w.rawMeta, record.LeavesDue(id, seg)) {
		if err != nil {
			m.w.violation("store rules", "reading the index of %s: %v", first.Key(), err)
			return
		}
		earliest[due.Leaf] = queue.Earlier(earliest[due.Leaf], max(due.At, 1))
	}
	unfinished := make(map[string]map[queue.Offset]offsetState)
	for _, leaf := range m.cursorRecords(first.Key()) {
		switch name := indexedAs(leaf).name; {
		case leaf.Leaf == "", len(leaf.Claims)+len(leaf.Retries) == 0:
		case leaf.LeafRange().Hi > first.Leaves.End, leaf.Shard() != "" && !first.Leaves.Sharded():
			m.w.violation(ruleLeafIndex, "%s is unfinished, but the first record has %+v", leaf.Key(), first.Leaves)
		case earliest[name] == 0:
			m.w.violation(ruleLeafIndex, "%s is unfinished, but has no entry in the index", leaf.Key())
		case unfinished[name] == nil:
			unfinished[name] = offsetStates(leaf)
		default:
			maps.Copy(unfinished[name], offsetStates(leaf))
		}
	}
	sub := m.subs[id]
	if sub.ChainsFrom != 0 || sub.RateLimitPerKey.IsSet() || m.w.frequent(Rates) {
		return // an entry may also wait for a key's tokens, which the model does not know
	}
	for _, name := range sortedKeys(unfinished) {
		leaf := indexedLeaf{id, seg, name}
		due := leafDue(sub, (&record.Cursor{Leaf: name}).Chain(), unfinished[name])
		// A leaf that is due may go behind the others, by any process's clock.
		allowed := max(due, m.w.clients.now().Add(maxSkew), m.lateUntil(func(other indexedLeaf) bool { return other == leaf }))
		if earliest[name] > allowed {
			m.w.violation(ruleLeafIndex, "%s of %s is due at %d, but its first entry in the index is %s later", name, first.Key(), due, earliest[name].Sub(due))
		}
	}
}
