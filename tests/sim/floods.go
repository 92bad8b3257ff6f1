package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Floods in Options.Often lets one key flood, and gives subscriptions filters, fairness and limits for each key.
const Floods = "floods"

const kindHeader, kinds = "kind", 4

// selective draws a subscription's settings for a run with floods.
func (l *workload) selective(c *record.SubscriptionConfig) {
	rng := l.w.rng
	c.Fair, c.KeepFirstDelivery, c.NoIsolation = rng.IntN(4) > 0, rng.IntN(2) == 0, rng.IntN(2) == 0
	c.Ordering = pick(l, []record.Ordering{record.OrderingNone, record.OrderingNone, record.OrderingKey})
	c.MaxInFlightPerKey = pick(l, []int{0, 0, 0, 3, 12})
	if rng.IntN(2) == 0 {
		most := float64(rng.IntN(kinds - 1))
		c.Filter.Headers = queue.HeaderFilter{kindHeader: {{Range: []*float64{nil, &most}}}}
	}
}

// flood gives the messages of a call kinds, and sometimes adds many of one key.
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

// kindIn is a message's kind by the first headers that have one.
func kindIn(all ...batch.Headers) string {
	for _, h := range all {
		if kind, ok := h.Get(kindHeader); ok {
			return strings.Clone(kind)
		}
	}
	return ""
}

// unwanted reports whether a subscription's filter leaves out a message. It does without the matcher that it judges.
func unwanted(sub *record.Subscription, msg *logged) bool {
	if sub == nil || sub.Filter.IsZero() {
		return false
	}
	kind, err := strconv.Atoi(msg.kind)
	return err != nil || float64(kind) > *sub.Filter.Headers[kindHeader][0].Range[1]
}

// selected judges what became claimed by the subscription's filter, and by the earlier messages of its key in all segments.
func (t *txn) selected(c *cursorChange) {
	sub := t.m.subs[c.sub]
	if sub == nil || !t.m.liveSub(&record.Cursor{Subscription: c.sub, Segment: c.seg}) {
		return
	}
	var here, before map[string][]queue.Offset
	for _, off := range sortedKeys(c.is) {
		if c.is[off].retry != nil && c.was[off] == (offsetState{}) && !sub.TracksKeys() {
			t.m.w.count("messages of floods passed over")
		}
		if !c.claimedNow(off) {
			continue
		}
		msg := &t.m.logs[c.seg].msgs[off]
		if unwanted(sub, msg) && !t.m.over(t.m.logs[c.seg], off, t.now) { // a frozen process may find its bytes gone
			t.find("filter", "%s-%d of kind %q is claimed by %s", c.seg, off, msg.kind, sub.Name)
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
			t.find("order", "%s-%d is claimed while %d of its key are not done in earlier segments", c.seg, off, earlier)
		case sub.MaxInFlightPerKey > 0 && earlier+place >= sub.MaxInFlightPerKey:
			t.find("per key", "%s-%d is claimed behind %d of its key; the limit is %d", c.seg, off, earlier+place, sub.MaxInFlightPerKey)
		}
	}
}

// ancestry is a segment and all before it.
func (m *model) ancestry(id queue.SegmentID) []queue.SegmentID {
	all := []queue.SegmentID{id}
	for i := 0; i < len(all); i++ {
		for _, p := range m.segments[all[i]].Predecessors {
			if !slices.Contains(all, p) {
				all = append(all, p)
			}
		}
	}
	return all
}

// unfinished lists by key what a subscription has yet to finish in some segments.
func (t *txn) unfinished(sub *record.Subscription, segs ...queue.SegmentID) map[string][]queue.Offset {
	byKey := make(map[string][]queue.Offset)
	for _, id := range segs {
		log := t.m.log(id)
		next, left := t.m.undoneOf(sub, id)
		for i := range log.msgs {
			off, msg := queue.Offset(i), &log.msgs[i]
			if _, undone := left[off]; (undone || off >= next) && msg.key != "" && !unwanted(sub, msg) && !t.m.over(log, off, t.now) {
				byKey[msg.key] = append(byKey[msg.key], off)
			}
		}
	}
	return byKey
}

func floodMutations() []Mutation {
	all := []Mutation{
		each("a filter skips the committed offset wrongly", func(u record.ClaimUpdate, _ *rand.Rand) meta.Op {
			// It commits up to the last message that it has skipped, over those between that match.
			if u.From != u.To && len(u.Done) > 2 && len(u.Drop)+len(u.DropRetries) == 0 {
				u.Add, u.AddRetries, u.Done = nil, nil, []record.OffsetRange{{Lo: u.From, Hi: u.To}}
			}
			return u
		}),
		losing("a key's limit does not count its leaves", meta.KindChainMark),
	}
	for i := range all {
		all[i].Often = []string{Floods}
	}
	return all
}
