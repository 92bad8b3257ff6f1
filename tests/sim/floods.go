package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Floods is the element of Options.Often that makes one key flood its topic, and gives subscriptions filters, fairness and
// per-key limits.
const Floods = "floods"

const kindHeader, kinds = "kind", 4

// drawFloodSettings draws a subscription's settings for a run with floods.
func (l *workload) drawFloodSettings(c *record.SubscriptionConfig) {
	rng := l.w.rng
	c.Fair, c.KeepFirstDelivery, c.NoIsolation = rng.IntN(4) > 0, rng.IntN(2) == 0, rng.IntN(2) == 0
	c.Ordering = pick(l, []record.Ordering{record.OrderingNone, record.OrderingNone, record.OrderingKey})
	c.MaxInFlightPerKey = pick(l, []int{0, 0, 0, 3, 12})
	if rng.IntN(2) == 0 {
		maximum := float64(rng.IntN(kinds - 1))
		c.Filter.Headers = queue.HeaderFilter{kindHeader: {{Range: []*float64{nil, &maximum}}}}
	}
}

// flood sets the kind header on the messages of a call, and sometimes adds many messages with the same key.
func (l *workload) flood(c *produceCall) {
	rng := l.w.rng
	if c.form != asPayloads && rng.IntN(6) == 0 {
		for range 20 + rng.IntN(20) {
			c.messages = append(c.messages, produce.Message{Key: []byte("a"), Body: fmt.Appendf(nil, "m%d.%d|", c.number, len(c.messages))})
		}
	}
	for i := range c.messages {
		c.messages[i].Headers = map[string]string{kindHeader: strconv.Itoa(rng.IntN(kinds))}
	}
}

// kindIn returns the first kind header in all, or "".
func kindIn(all ...batch.Headers) string {
	for _, h := range all {
		if kind, ok := h.Get(kindHeader); ok {
			return strings.Clone(kind)
		}
	}
	return ""
}

// filteredOut reports whether a subscription's filter excludes a message. It avoids the product's matcher, which is
// under test.
func filteredOut(sub *record.Subscription, msg *loggedMessage) bool {
	if sub == nil || sub.Filter.IsZero() {
		return false
	}
	kind, err := strconv.Atoi(msg.kind)
	return err != nil || float64(kind) > *sub.Filter.Headers[kindHeader][0].Range[1]
}

// checkSelection checks newly claimed messages against the subscription's filter, and against the earlier messages of
// their keys in all segments.
func (t *txn) checkSelection(c *cursorChange) {
	sub := t.m.subs[c.sub]
	if sub == nil || !t.m.liveSub(&record.Cursor{Subscription: c.sub, Segment: c.seg}) {
		return
	}
	var here, before map[string][]queue.Offset
	for _, off := range sortedKeys(c.after) {
		if c.after[off].retry != nil && c.before[off] == (offsetState{}) && !sub.TracksKeys() {
			t.m.w.count("flood messages skipped")
		}
		if !c.claimedNow(off) {
			continue
		}
		msg := &t.m.logs[c.seg].msgs[off]
		if filteredOut(sub, msg) && !t.m.mayBeGone(t.m.logs[c.seg], off, t.now) { // a frozen process may find the message's bytes deleted
			t.violation("filter", "%s-%d of kind %q is claimed by %s", c.seg, off, msg.kind, sub.Name)
		}
		if !sub.TracksKeys() {
			continue
		}
		if here == nil {
			here, before = t.unfinished(sub, c.seg), t.unfinished(sub, t.m.ancestry(c.seg)[1:]...)
		}
		if len(before) > 0 {
			t.m.w.count("claims from segments that opened early")
		}
		place, _ := slices.BinarySearch(here[msg.key], off)
		switch earlier := len(before[msg.key]); {
		case sub.OrderedByKey() && earlier > 0:
			t.violation("order", "%s-%d is claimed while %d of its key are not done in earlier segments", c.seg, off, earlier)
		case sub.MaxInFlightPerKey > 0 && earlier+place >= sub.MaxInFlightPerKey:
			t.violation("per key", "%s-%d is claimed behind %d of its key; the limit is %d", c.seg, off, earlier+place, sub.MaxInFlightPerKey)
		}
	}
}

// ancestry returns a segment followed by all its ancestors.
func (m *model) ancestry(id queue.SegmentID) []queue.SegmentID {
	all := []queue.SegmentID{id}
	for i := 0; i < len(all); i++ {
		seg := m.segments[all[i]]
		if seg == nil {
			continue // it has been removed
		}
		for _, p := range seg.Predecessors {
			if !slices.Contains(all, p) {
				all = append(all, p)
			}
		}
	}
	return all
}

// unfinished returns, by key, the offsets that a subscription has yet to finish in the given segments.
func (t *txn) unfinished(sub *record.Subscription, segs ...queue.SegmentID) map[string][]queue.Offset {
	byKey := make(map[string][]queue.Offset)
	for _, id := range segs {
		log := t.m.log(id)
		next, left := t.m.unfinishedOf(sub, id)
		for i := range log.msgs {
			off, msg := queue.Offset(i), &log.msgs[i]
			if _, undone := left[off]; (undone || off >= next) && msg.key != "" && !filteredOut(sub, msg) && !t.m.mayBeDropped(sub, log, off, t.now) {
				byKey[msg.key] = append(byKey[msg.key], off)
			}
		}
	}
	return byKey
}
