package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks rate limits from the changes of cursors, and from deliveries. It never reads a bucket.

const ruleRate, ruleRatePerKey = "rate", "rate per key"

// rateID identifies one of a subscription's two limits. It has the name, because a limit also holds across a seek.
type rateID struct {
	topic     queue.TopicID
	sub, rule string
}

// rateHistory holds the claims since a limit last changed.
type rateHistory struct {
	limit   record.RateLimit
	changed time.Time
	// enforced is when the last op that may know an earlier limit had ended, and zero until then.
	enforced time.Time
	// uses has the claimed messages in the order in which they were checked. The total limit uses the empty key.
	uses map[string][]rateUse
}

// rateUse is a message that needs a token of one limit.
type rateUse struct {
	id      rateID
	key     string
	history *rateHistory
	inst    *instance
	// The token was taken between from and until, by the clock of inst.
	from, until queue.Millis
}

// noteRates starts a new history for each limit that has changed.
func (m *model) noteRates(sub *record.Subscription) {
	if !m.w.frequent(Rates) {
		return
	}
	for rule, limit := range map[string]record.RateLimit{ruleRate: sub.RateLimit, ruleRatePerKey: sub.RateLimitPerKey} {
		id := rateID{sub.Topic, sub.Name, rule}
		next := &rateHistory{limit: limit, changed: time.Now(), uses: make(map[string][]rateUse)}
		switch old := m.rates[id]; {
		case old == nil:
			next.enforced = next.changed
		case old.limit == limit:
			continue
		case !limit.IsSet():
			m.w.count(rule + " removed")
		case old.limit.IsSet():
			m.w.count(rule + " changed")
		default:
			m.w.count(rule + " added")
		}
		m.rates[id] = next
	}
}

// enforceRates starts to check the limits that all caches and all running ops must have by now.
func (m *model) enforceRates() {
	oldest := time.Now()
	if len(m.w.ops) > 0 {
		oldest = m.w.ops[0].began
	}
	for _, h := range m.rates {
		if h.enforced.IsZero() && oldest.Sub(h.changed) > catalog.MapLease {
			h.enforced = time.Now().Add(time.Nanosecond)
		}
	}
}

// checkRates checks the messages that a change has claimed against both limits.
func (t *txn) checkRates(c *cursorChange) {
	sub, log := t.m.subs[c.sub], t.m.logs[c.seg]
	if sub == nil || !t.m.w.frequent(Rates) {
		return
	}
	for _, off := range sortedKeys(c.after) {
		if !c.claimedNow(off) {
			continue
		}
		msg := claimedMessage{c.after[off].claim.ID, off}
		t.checkRate(rateID{sub.Topic, sub.Name, ruleRate}, "", msg)
		if key := log.msgs[off].key; key != "" && !t.m.mayBeGone(log, off, t.now) { // the key is lost with the message's bytes
			t.checkRate(rateID{sub.Topic, sub.Name, ruleRatePerKey}, key, msg)
		}
		if sub.HasRateLimit() {
			t.countLimitedClaim(sub, c.record[off], c.after[off].claim)
		}
	}
}

// checkRate checks one claimed message. If its tokens are written separately, the instance may still release it, so the check
// waits for its delivery.
func (t *txn) checkRate(id rateID, key string, msg claimedMessage) {
	m := t.m
	h, cause := m.rates[id], m.cause
	if !h.limit.IsSet() || h.enforced.IsZero() || cause.sent.Before(h.enforced) {
		return
	}
	use := rateUse{id: id, key: key, history: h, inst: cause.inst, from: queue.MillisOf(cause.sent.Add(cause.inst.skew)), until: t.now}
	if m.w.isFunction(cause.inst) {
		m.undeliveredUses[msg] = append(m.undeliveredUses[msg], use)
	} else {
		m.checkRateUse(use)
	}
}

// checkDeliveredRates makes the checks that have waited for a message's delivery.
func (m *model) checkDeliveredRates(msg claimedMessage) {
	for _, use := range m.undeliveredUses[msg] {
		if m.rates[use.id] == use.history { // under a newer limit, other claims may have refilled the bucket
			use.until = use.inst.now()
			m.checkRateUse(use)
		}
	}
	delete(m.undeliveredUses, msg)
}

// checkRateUse records a use, and checks every sequence of uses that ends with it. A sequence lasts from when its earliest
// write was sent until its last one arrived or was delivered, each by its sender's clock. That allows for exactly the skew and the
// delay that occurred.
func (m *model) checkRateUse(use rateUse) {
	h, id, separate := use.history, use.id, m.w.isFunction(use.inst)
	h.uses[use.key] = append(h.uses[use.key], use)
	from, until, claimed, reached := use.until, use.until, 0, false
	for _, earlier := range slices.Backward(h.uses[use.key]) {
		from, claimed = min(from, earlier.from), claimed+1
		if separate { // a use that was checked earlier may have taken its token later
			until = max(until, earlier.until)
		}
		span := until.Sub(from)
		allowed := h.limit.Burst + int((time.Duration(h.limit.Deliveries)*span+h.limit.Period-1)/h.limit.Period)
		if claimed > allowed {
			m.w.violation(id.rule, "%s claims %d messages in %s (key %q), but %+v allows %d", id.sub, claimed, span, use.key, h.limit, allowed)
			return
		}
		reached = reached || claimed > h.limit.Burst && claimed >= allowed-1
	}
	if reached && separate {
		m.w.count(id.rule + " reached with separate writes")
	} else if reached {
		m.w.count(id.rule + " reached")
	}
}

// countLimitedClaim counts the situations in which a message was claimed under a limit.
func (t *txn) countLimitedClaim(sub *record.Subscription, cur *record.Cursor, claim *record.Claim) {
	predecessors := len(t.m.segments[cur.Segment].Predecessors)
	for situation, applies := range map[string]bool{
		"after a split":           predecessors == 1,
		"after a merge":           predecessors > 1,
		"of retries":              claim.Attempt > 1,
		"that arrive late":        t.m.cause.late,
		"with fairness":           sub.Fair,
		"in key order":            sub.OrderedByKey(),
		"in FIFO order":           sub.OrderedByKey() && t.m.w.claimsAsFIFO(sub.Name),
		"from a chain":            cur.Chain() != "",
		"from an older leaf":      sub.MixesLeaves() && cur.Leaf != "" && cur.Chain() == "",
		"with both kinds of leaf": sub.MixesLeaves() && cur.Chain() != "" && t.m.hasOffsetLeaves(sub),
	} {
		if applies {
			t.m.w.count("limited claims " + situation)
		}
	}
}

// hasOffsetLeaves reports whether a subscription has a leaf that belongs to no key's chain.
func (m *model) hasOffsetLeaves(sub *record.Subscription) bool {
	for _, seg := range m.order {
		for leaf, err := range meta.Records[*record.Cursor](m.w.background(), m.w.rawMeta, record.AllLeaves(sub.ID, seg)) {
			if err == nil && leaf.Chain() == "" {
				return true
			}
		}
	}
	return false
}
