package sim

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks the layout of a distributed cursor, and counts the situations that a run has covered. Claims, acks and the order of
// keys are checked as for any other cursor.

const ruleDistributedKeys = "distributed keys"

// cursorRecords returns the first record and the leaves of a cursor. It reads the shards whether or not the first record points to
// them, but only in runs that have created one.
func (m *model) cursorRecords(first meta.Key) (all []*record.Cursor) {
	shards := []record.Shard{""}
	if m.w.hasShards {
		shards = append(shards, record.Shards()...)
	}
	for _, shard := range shards {
		for c, err := range meta.Records[*record.Cursor](m.w.background(), m.w.rawMeta, shard.Of(meta.Range{PK: first.PK})) {
			if err != nil {
				m.w.violation("store rules", "reading %s: %v", first, err)
				break
			}
			all = append(all, c)
		}
	}
	return all
}

// isDistributedLeaf reports whether a distribution has created the record, which may be nil.
func isDistributedLeaf(c *record.Cursor) bool {
	return c != nil && c.Leaf != "" && c.Leaves.Distribution.State != 0
}

// distributes reports whether the change completes a distribution, by ending its lease and moving messages to distributed leaves.
func (c *cursorChange) distributes() bool {
	before, after := c.rootDistributions()
	return before.State == record.DistributionBegun && before != after && slices.ContainsFunc(c.created, isDistributedLeaf)
}

// rootDistributions returns the first record's distribution before and after the change. Both are zero unless that updates the record.
func (c *cursorChange) rootDistributions() (before, after record.Distribution) {
	if c.root == nil {
		return before, after
	}
	was, existed := c.root.before.(*record.Cursor)
	is, exists := c.root.after.(*record.Cursor)
	if !existed || !exists {
		return before, after
	}
	return was.Leaves.Distribution, is.Leaves.Distribution
}

// keyLayout has the unfinished messages of one key in a cursor, by the kind of their record.
type keyLayout struct {
	first, shared, chained []queue.Offset
}

// keyLayouts returns the layout of each key in a cursor.
func (t *txn) keyLayouts(c *cursorChange) map[string]keyLayout {
	sub, log := t.m.subs[c.sub], t.m.logs[c.seg]
	layouts := make(map[string]keyLayout)
	for _, rec := range t.m.cursorRecords(record.CursorKey(c.sub, c.seg)) {
		for _, off := range sortedKeys(offsetStates(rec)) {
			msg := &log.msgs[off]
			l := layouts[msg.key]
			switch {
			case msg.key == "", filteredOut(sub, msg), t.m.mayBeDropped(sub, log, off, t.now):
			case rec.Leaf == "":
				l.first = append(l.first, off)
			case rec.Chain() != "":
				l.chained = append(l.chained, off)
			case isDistributedLeaf(rec):
				l.shared = append(l.shared, off)
			}
			layouts[msg.key] = l
		}
	}
	return layouts
}

// checkDistributedKeys checks where the messages of each key are, if the subscription has ordering or a limit per key. A message is admitted if
// fewer earlier ones of its key are unfinished than the limit, which is 1 with ordering.
//
//   - A key with messages in shared leaves has only admitted ones there and in its chain, because claims from neither count the other.
//   - A key's messages in leaves precede those in the first record.
//   - The leaves of a chain do not overlap.
func (t *txn) checkDistributedKeys(c *cursorChange) {
	sub := t.m.subs[c.sub]
	if len(c.created) == 0 || !t.m.liveSub(c.created[0]) || !sub.OrderedByKey() && sub.MaxInFlightPerKey == 0 {
		return
	}
	latest := &txn{m: t.m, now: t.now.Add(tolerance)} // a process with a faster clock may have skipped an expired message
	here, earlier := latest.unfinished(sub, c.seg), latest.unfinished(sub, t.m.ancestry(c.seg)[1:]...)
	layouts := latest.keyLayouts(c)
	for _, key := range sortedKeys(layouts) {
		l := layouts[key]
		inLeaves := slices.Concat(l.shared, l.chained)
		if len(inLeaves) == 0 {
			continue
		}
		last := slices.Max(inLeaves)
		place, _ := slices.BinarySearch(here[key], last)
		switch ahead := len(earlier[key]) + place; {
		case len(l.shared) > 0 && ahead >= keyWindow(sub):
			t.violation(ruleDistributedKeys, "%s has %v of one key in shared leaves and %v in its chain, but %d of the key precede the last; the limit is %d",
				c.seg, l.shared, l.chained, ahead, keyWindow(sub))
		case len(l.first) > 0 && l.first[0] < last:
			t.violation(ruleDistributedKeys, "%s-%d is in a leaf, but %d of its key is in the first record", c.seg, last, l.first[0])
		case !slices.IsSorted(l.chained):
			t.violation(ruleDistributedKeys, "the leaves of a chain in %s overlap: they have %v", c.seg, l.chained)
		}
	}
}

// checkKeyList checks that a list of keys agrees with the log, because sorts use it in place of the batches.
func (t *txn) checkKeyList(list *record.KeyList) {
	t.m.w.count("key lists")
	msgs := t.m.log(list.Segment).msgs
	if int(list.Last) >= len(msgs) {
		t.violation(ruleDistributedKeys, "%s is past the end of its segment", list.Key())
		return
	}
	for i, hash := range list.Keys {
		if off := list.First() + queue.Offset(i); hash != record.HashKey([]byte(msgs[off].key)) {
			t.violation(ruleDistributedKeys, "%s has the wrong key for offset %d", list.Key(), off)
		}
	}
}

// firstClaim is the first claim of a distributed message. lastOp is the label of the last op that had begun by then.
type firstClaim struct {
	lastOp  string
	expires queue.Millis
}

// checkInFlightLimit checks max_in_flight when distributed messages are claimed. Concurrent claims from different leaves may exceed it,
// and a crash can keep a redelivery from being counted. So this counts only the first claims that were stored before the op began.
func (t *txn) checkInFlightLimit(c *cursorChange) {
	w, inFlight := t.m.w, 0
	claims, limit := w.load.distributions.firstClaims, t.m.subs[c.sub].MaxInFlight
	for off, is := range c.after {
		if was := c.before[off].retry; was != nil && is.claim != nil && isDistributedLeaf(c.record[off]) && c.record[off].Leaves.Distribution.Marks(*was) {
			claims[claimedMessage{is.claim.ID, off}] = firstClaim{opLabel(w.opCount), is.expires}
			inFlight++
		}
	}
	if inFlight == 0 || len(claims) <= limit {
		return
	}
	_, left := t.m.unfinished(record.CursorKey(c.sub, c.seg))
	for off, is := range left {
		if is.claim == nil || is.expires <= t.now {
			continue
		}
		if first := claims[claimedMessage{is.claim.ID, off}]; first.expires == is.expires && first.lastOp < t.m.cause.label {
			inFlight++
		}
	}
	if inFlight > limit {
		t.violation("in flight", "%s brings the distributed messages in flight in %s to %d; the limit is %d", t.m.cause.label, c.seg, inFlight, limit)
	}
}

// countDistribution counts the situations in which a distribution is written.
func (t *txn) countDistribution(c *cursorChange) {
	w := t.m.w
	var created, older []*record.Cursor
	for _, leaf := range t.m.cursorRecords(c.root.key) {
		switch {
		case !isDistributedLeaf(leaf):
		case slices.ContainsFunc(t.cursors, func(c *change) bool { return c.before == nil && c.key == leaf.Key() }):
			created = append(created, leaf)
		default:
			older = append(older, leaf)
		}
	}
	overlapsOlder := func(leaf *record.Cursor) bool {
		r := leaf.LeafRange()
		return slices.ContainsFunc(older, func(o *record.Cursor) bool { return o.LeafRange().Lo < r.Hi && r.Lo < o.LeafRange().Hi })
	}
	hasFailed := func(leaf *record.Cursor) bool { // checkRetry compares their delivery counts
		return slices.ContainsFunc(leaf.Retries, func(r record.Retry) bool { return c.before[r.Lo].deliveries() > 0 })
	}
	w.countEvents(map[string]bool{
		string(w.backlogKind()) + " distributions": true,
		string(w.backlogKind()) + " refills":       len(older) > 0,
		"distributions of failed messages":         slices.ContainsFunc(created, hasFailed),
		"distributions from a leaf":                len(t.cursors) > len(created)+1,
		"distributions with overlapping leaves":    slices.ContainsFunc(created, overlapsOlder),
		"distributions in a successor":             len(t.m.ancestry(c.seg)) > 1,
		"distributions that arrive late":           t.m.cause.late,
	})
}

// countDistributedChanges counts what a request does to the messages of distributed leaves.
func (t *txn) countDistributedChanges(c *cursorChange) {
	w := t.m.w
	for _, changed := range t.cursors {
		leaf, _ := changed.before.(*record.Cursor)
		if !isDistributedLeaf(leaf) {
			continue
		}
		for off, was := range offsetStates(leaf) {
			is, unfinished := c.after[off]
			chained := unfinished && c.record[off].Chain() != ""
			if was.claim == nil && unfinished && !chained {
				continue
			}
			acked := !unfinished && was.claim != nil && t.m.acked[was.claim.ID][off]
			w.countEvents(map[string]bool{
				"distributed messages moved to a chain": chained,
				"distributed claims moved to a chain":   chained && is.claim != nil,
				"distributed messages released":         is.retry != nil && w.opKinds[t.m.cause.label] == "release",
				"distributed claims expired":            c.claimedNow(off),
				"distributed messages dead-lettered":    !unfinished && len(t.appended) > 0,
				"distributed messages expired":          !unfinished && !acked && len(t.appended) == 0,
			})
		}
	}
	for off, was := range c.before {
		_, unfinished := c.after[off]
		if w.hasShards && !unfinished && was.claim != nil && w.load.distributions.oldClaims[was.claim.ID] && t.m.acked[was.claim.ID][off] {
			w.count("held receipts acked after a distribution")
		}
	}
	if t.m.subs[c.sub].OrderedByKey() && w.opKinds[t.m.cause.label] == "claim" {
		for _, seg := range t.m.ancestry(c.seg)[1:] {
			if slices.ContainsFunc(t.m.cursorRecords(record.CursorKey(c.sub, seg)), isDistributedLeaf) {
				w.count("ordered claims behind a distributed predecessor")
			}
		}
	}
}

// countEvents counts those of the events that have occurred.
func (w *world) countEvents(events map[string]bool) {
	for event, occurred := range events {
		if occurred {
			w.count(event)
		}
	}
}

// checkDistribution applies the rules and counts of the theme to the change of a cursor.
func (t *txn) checkDistribution(c *cursorChange) {
	if !t.m.liveSub(&record.Cursor{Subscription: c.sub, Segment: c.seg}) {
		return
	}
	if c.distributes() {
		t.countDistribution(c)
	}
	t.checkInFlightLimit(c)
	t.countDistributedChanges(c)
	t.countSorts(c)
}
