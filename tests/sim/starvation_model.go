package sim

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks that every claimable message is delivered within a bounded number of responses. A run that ends by draining could
// not show that a message would have waited for ever. The bound follows from the engine's rules against starvation:
//
//  1. Messages that become due up to orderWindow later may still go first. Counting starts after that.
//  2. From then on, each of the k unfinished messages of the segment can go first once more, because its next redelivery is younger.
//     So the message needs at most k turns of its kind.
//  3. A response from its segment gives its kind a turn with a probability of at least 1/n (turnOneIn and preferenceOneIn).
//  4. By the Chernoff bound, n × (k + L + √(L² + 2kL)) responses give it those turns, except with a probability of
//     exp(-L) = falseAlarmRate. With 60 messages in one plain record, that is 258 responses.
//
// The same formula, with k = 0 and the number of segments as n, limits the consecutive responses that have no message of the segment,
// or none at all. Under a rate limit, a response counts only if the message could have had a token.

const (
	ruleStarvation = "starvation"
	// orderWindow is how much later than a message another may become due and still go first: redeliveries count as equally old
	// within ten seconds, a chain may keep its place for ten more, and clocks differ.
	orderWindow = 20*time.Second + tolerance
	// falseAlarmRate is the highest probability with which random choices alone make a message exceed a bound.
	falseAlarmRate = 1e-8
	// reorderOneIn is how rarely a claim may begin with the record that usually comes second.
	reorderOneIn = 4
	// preferenceOneIn is how rarely a claim may look beyond a distributed backlog: at another segment, or at the first record if it tracks keys.
	preferenceOneIn = 8
)

// responsesFor returns after how many responses a queue has had the given number of turns, except with falseAlarmRate, if each response gives
// it one with a probability of 1/oneIn. It solves the Chernoff bound P(X <= turns) <= exp(-(mean-turns)²/(2 mean)) for the mean.
func responsesFor(turns, oneIn int) int {
	l, k := -math.Log(falseAlarmRate), float64(turns)
	return oneIn * int(math.Ceil(k+l+math.Sqrt(l*l+2*k*l)))
}

// waits tracks the messages that are claimable.
type waits struct {
	waiting map[queue.MessageID]*messageWait
	// responses counts the successful claims.
	responses int
	// latest is the state at the last response, until the producer has reacted to it.
	latest *subscriptionState
	// lastDelivery has the time of the last delivery of each key, and under the empty key that of any message.
	lastDelivery map[string]time.Time
	// hadLeaves holds the segments whose cursors have had leaves.
	hadLeaves map[queue.SegmentID]bool
}

func newWaits() waits {
	return waits{
		waiting: make(map[queue.MessageID]*messageWait), lastDelivery: make(map[string]time.Time), hadLeaves: make(map[queue.SegmentID]bool),
	}
}

// messageWait is the time for which a message has been claimable without being claimed.
type messageWait struct {
	// since and step are when the wait began.
	since time.Time
	step  int
	// ahead counts the unfinished messages of the segment at the end of orderWindow. Each may go first once more.
	ahead int
	// passed counts the responses since then that had other messages of the segment. elsewhere counts the responses since the last
	// of those, including the empty ones.
	passed, elsewhere int
}

// checkWaits counts a response against every message that was claimable and is not in it.
func (s *starvation) checkWaits(o *op, receipts []queue.Receipt) {
	w, sub := s.w, s.storedSub(s.sub)
	now := time.Now()
	s.responses++
	s.latest = w.model.stateOf(sub, queue.MillisOf(now))
	segments, keys := make(map[queue.SegmentID]bool), make(map[string]bool)
	for _, r := range receipts {
		id := queue.MessageID{Segment: r.Segment, Offset: r.Lo}
		segments[r.Segment], keys[w.model.logs[r.Segment].msgs[r.Lo].key], keys[""] = true, true, true
		s.countDelivery(id)
		delete(s.waiting, id)
	}
	for key := range keys {
		s.lastDelivery[key] = now
	}
	hadToken := func(limit record.RateLimit, key string) bool {
		return !limit.IsSet() || keys[key] || now.Sub(s.lastDelivery[key]) > limit.Period
	}

	previous := s.waiting
	s.waiting = make(map[queue.MessageID]*messageWait, len(previous))
	for _, pm := range s.latest.claimable() {
		wt := previous[pm.id]
		if wt == nil {
			wt = &messageWait{since: now, step: w.step}
		}
		s.waiting[pm.id] = wt
		if o.began.Sub(wt.since) <= orderWindow || !hadToken(sub.RateLimit, "") || !hadToken(sub.RateLimitPerKey, pm.msg.key) {
			continue
		}
		if wt.ahead == 0 {
			wt.ahead = len(s.latest.bySegment[pm.id.Segment])
		}
		if segments[pm.id.Segment] {
			wt.passed, wt.elsewhere = wt.passed+1, 0
		} else {
			wt.elsewhere++
		}
		if s.exceedsBound(&pm, wt) {
			return
		}
	}
	w.countEvents(map[string]bool{"responses that leave messages claimable": len(receipts) > 0 && len(s.waiting) > 0, "empty responses": len(receipts) == 0})
}

// awaitsDeliveries reports whether a run continues beyond its last step, with the same load. It does until every message that was
// claimable then has been delivered, so that no wait ends merely because the run does.
func (w *world) awaitsDeliveries() bool {
	s, ok := w.scenario.(*starvation)
	if !ok {
		return false
	}
	for _, wt := range s.waiting {
		if wt.step > w.opts.Steps {
			continue
		}
		if w.stalled() {
			w.violation(ruleStarvation, "messages are still waiting at step %d; the run has %s", w.step, s)
		}
		return true
	}
	return false
}

// exceedsBound reports a violation if a message has waited for too many responses.
func (s *starvation) exceedsBound(pm *unfinishedMessage, wt *messageWait) bool {
	segmentOneIn := len(s.latest.segments)
	if s.w.hasShards {
		segmentOneIn *= preferenceOneIn
	}
	inSegment, ofSegment := responsesFor(wt.ahead, s.turnOneIn(pm)), responsesFor(0, segmentOneIn)
	if wt.passed > inSegment && s.w.hasShards && s.latest.sub.TracksKeys() {
		if c := s.recordOf(pm.id); c == nil || c.Leaf == "" {
			inSegment *= preferenceOneIn
		}
	}
	switch {
	case wt.passed > inSegment:
		s.w.violation(ruleStarvation, "%s has been passed over by %d responses, with at most %d messages ahead of it; the run has %s",
			s.describe(pm, wt), wt.passed, wt.ahead, s)
	case wt.elsewhere > ofSegment:
		s.w.violation(ruleStarvation, "%s has waited for %d responses that had no message of its segment; the run has %s", s.describe(pm, wt), wt.elsewhere, s)
	default:
		return false
	}
	return true
}

// turnOneIn returns the inverse of the least probability with which a response that serves a message's segment serves its kind.
func (s *starvation) turnOneIn(pm *unfinishedMessage) int {
	sub := s.latest.sub
	oneIn := 2 // redeliveries or first deliveries
	if s.hasHadLeaves(pm.id.Segment) {
		oneIn *= reorderOneIn
	}
	if s.tasks[pm.msg.uid].large {
		oneIn *= 2
	}
	if sub.TracksKeys() || sub.Fair { // the usual scan, or one for the messages that it has overtaken
		oneIn *= 2
	}
	// Keys with fewer messages in flight may always win a fair claim's turns. A message that loses once is passed over, and then one claim in
	// reorderOneIn keeps the usual order. Turns never hold back a redelivery.
	if sub.Fair && pm.state.deliveries() == 0 {
		oneIn *= reorderOneIn
	}
	return oneIn
}

func (s *starvation) hasHadLeaves(seg queue.SegmentID) bool {
	if !s.hadLeaves[seg] {
		first, ok := s.w.model.stored(record.CursorKey(s.latest.sub.ID, seg)).(*record.Cursor)
		s.hadLeaves[seg] = ok && first.Leaves.End != 0
	}
	return s.hadLeaves[seg]
}

// recordOf returns the cursor record that holds a message, or nil if no claim has reached it.
func (s *starvation) recordOf(id queue.MessageID) *record.Cursor {
	all := s.w.model.cursorRecords(record.CursorKey(s.latest.sub.ID, id.Segment))
	i := slices.IndexFunc(all, func(c *record.Cursor) bool {
		_, holds := offsetStates(c)[id.Offset]
		return holds
	})
	if i < 0 {
		return nil
	}
	return all[i]
}

func (s *starvation) describe(pm *unfinishedMessage, wt *messageWait) string {
	state := "new"
	switch {
	case pm.state.claim != nil:
		state = fmt.Sprintf("in an expired claim with attempt %d", pm.state.claim.Attempt)
	case pm.state.retry != nil:
		state = fmt.Sprintf("in a retry after %d attempts, due at %d", pm.state.retry.Attempts, pm.state.retry.NotBefore)
	}
	if c := s.recordOf(pm.id); c != nil {
		state += " of " + c.Key().SK
	}
	return fmt.Sprintf("%s (key %s, large: %v, %s, claimable for %s)",
		pm.id, pm.msg.key, s.tasks[pm.msg.uid].large, state, time.Since(wt.since).Round(time.Second))
}

// countDelivery counts the situations in which a message is delivered again, or after a dropped one has blocked its key.
func (s *starvation) countDelivery(id queue.MessageID) {
	msg, predecessors := &s.w.model.logs[id.Segment].msgs[id.Offset], len(s.w.model.segments[id.Segment].Predecessors)
	j := s.tasks[msg.uid]
	if s.postponedKeys[msg.key] && j.kind != postponedTask && s.latest.sub.OrderedByKey() {
		s.w.countEvents(map[string]bool{"keys unblocked by " + string(s.drops): true, "keys unblocked in a successor": predecessors > 0})
	}
	if !j.failed {
		return
	}
	c := s.recordOf(id)
	if c == nil {
		return // the claim has expired on its way, and another worker has finished the message
	}
	s.w.countEvents(map[string]bool{
		"redeliveries after " + string(s.failure):           true,
		"redeliveries with " + string(s.w.starvationRule()): true,
		"redeliveries in batches":                           s.request.MaxMessages > 1,
		"redeliveries of large messages":                    j.large,
		"redeliveries from the only record":                 !s.hasHadLeaves(id.Segment),
		"redeliveries from a first record beside leaves":    c.Leaf == "" && s.hasHadLeaves(id.Segment),
		"redeliveries from a leaf":                          c.Leaf != "" && c.Chain() == "",
		"redeliveries from a chain":                         c.Chain() != "",
		"redeliveries from a distributed leaf":              isDistributedLeaf(c),
		"redeliveries after a split":                        predecessors == 1,
		"redeliveries after a merge":                        predecessors > 1,
	})
}
