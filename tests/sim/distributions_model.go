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

// distributes reports whether the change completes a distribution, by ending its lease and moving messages.
func (c *cursorChange) distributes() bool {
	if c.root == nil {
		return false
	}
	before, existed := c.root.before.(*record.Cursor)
	after, exists := c.root.after.(*record.Cursor)
	return existed && exists && c.createsLeaves && after.Leaves.Distribution.State == record.DistributionWritten &&
		before.Leaves.Distribution != after.Leaves.Distribution
}

// checkDistributedKeys checks that an ordered subscription's leaves without a chain hold only the first unfinished message of a key, and
// that this key has no chain in the cursor.
func (t *txn) checkDistributedKeys(c *cursorChange) {
	sub, log := t.m.subs[c.sub], t.m.logs[c.seg]
	if !c.createsLeaves || !sub.OrderedByKey() {
		return
	}
	var distributed []queue.Offset
	chained := make(map[string]bool)
	for _, leaf := range t.m.cursorRecords(record.CursorKey(c.sub, c.seg)) {
		for off := range offsetStates(leaf) {
			switch {
			case leaf.Leaf == "", log.msgs[off].key == "", t.m.mayBeDropped(sub, log, off, t.now.Add(tolerance)):
			case leaf.Chain() == "":
				distributed = append(distributed, off)
			default:
				chained[log.msgs[off].key] = true
			}
		}
	}
	slices.Sort(distributed)
	latest := &txn{m: t.m, now: t.now.Add(tolerance)} // a process with a faster clock may have skipped an expired message
	here, earlier := latest.unfinished(sub, c.seg), latest.unfinished(sub, t.m.ancestry(c.seg)[1:]...)
	for _, off := range distributed {
		switch key := log.msgs[off].key; {
		case len(earlier[key]) > 0, len(here[key]) > 0 && here[key][0] < off:
			t.violation(ruleDistributedKeys, "%s-%d is distributed, but is not the first unfinished message of its key", c.seg, off)
		case chained[key]:
			t.violation(ruleDistributedKeys, "%s-%d is distributed, but its key has a chain", c.seg, off)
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
	t.checkDistributedKeys(c)
	t.checkInFlightLimit(c)
	t.countDistributedChanges(c)
	t.countChaining(c)
}
