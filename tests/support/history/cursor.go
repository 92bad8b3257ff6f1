package history

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The cursor model checks the deliveries of one message in one subscription. The message is free, held by a claim, or
// done. A claim may take it if it is free or the previous claim has expired, and increments its attempt count. Only the
// holder may ack, release or extend.
//
// Time constrains the steps: each takes effect between its call and its return, and after the expiry of any claim that
// it needs to have expired. Some processes notice a reset of the subscription only after Options.Stale. Operations in
// that interval are not checked, and the message may be in any state afterwards.

const cursorModel = "cursor"

type phase uint8

const (
	free phase = iota
	held
	done
	// anything means that the subscription was reset, so the state is unknown.
	anything
)

// cursorState is the state of a message. It must be comparable.
type cursorState struct {
	phase phase
	// claim is the current or last holder. attempt counts the deliveries.
	claim   queue.ClaimID
	attempt uint32
	// excused means that the last delivery does not count if its claim expires.
	excused bool
	// ends is the earliest time at which the claim expires, or at which a released message can be claimed again.
	ends time.Duration
	// now is a lower bound on the time of the latest step.
	now time.Duration
}

func (s cursorState) String() string {
	return fmt.Sprintf("%s by %.6s, delivered %d times, until %v, now %v",
		[...]string{"free", "held", "done", "anywhere"}[s.phase], s.claim, s.attempt, s.ends, s.now)
}

// cursorStep is the effect of one operation on one message.
type cursorStep struct {
	Span
	rules *cursorRules
	kind  cursorKind
	// claim, attempt and ends describe a delivery. A settle also sets claim.
	claim   queue.ClaimID
	attempt uint32
	ends    time.Duration
	wait    time.Duration
	// uncounted and outcome describe a settle.
	uncounted bool
	outcome   Outcome
	// mayEnd means that the message may leave the subscription without an ack.
	mayEnd bool
	// uncertain marks a step that may have happened either before or after a reset.
	uncertain bool
}

type cursorKind uint8

const (
	delivered cursorKind = iota
	acked
	released
	extended
	reset
)

// cursorRules holds what is known about a subscription.
type cursorRules struct {
	tolerance time.Duration
	lossy     bool
	// lostClaims holds the sorted call times of claims that may have taken messages that no client received. visibility
	// is the shortest visibility timeout among them.
	lostClaims []time.Duration
	visibility time.Duration
}

// readOnly implements step. A rejected settle changes nothing.
func (t *cursorStep) readOnly() bool {
	return t.kind != delivered && t.outcome == Rejected && !t.maybeRepeated()
}

// maybeRepeated reports whether the store's client may have sent a release twice, so that only the second copy was
// rejected.
func (t *cursorStep) maybeRepeated() bool {
	return t.kind == released && t.rules != nil && t.rules.lossy
}

// String implements step.
func (t *cursorStep) String() string {
	verb := [...]string{"claimed", "ack", "release", "extend", "reset"}[t.kind]
	result := [...]string{"unknown", "ok", "claim lost", "no effect"}[t.outcome]
	switch t.kind {
	case delivered:
		return fmt.Sprintf("claimed by %.6s, delivery %d, until %.6f", t.claim, t.attempt, t.ends.Seconds())
	case released, extended:
		return fmt.Sprintf("%s of %.6s for %v: %s", verb, t.claim, t.wait, result)
	case acked:
		return fmt.Sprintf("%s of %.6s: %s", verb, t.claim, result)
	}
	return verb
}

// impossible returns no next state, which makes the step illegal.
func impossible() []cursorState { return nil }

func nextCursor(s cursorState, t *cursorStep) []cursorState {
	s.now = max(s.now, t.Call)
	if s.now > t.Return {
		return impossible()
	}
	switch t.kind {
	case delivered:
		if t.uncertain {
			return append(t.deliver(s), s)
		}
		return t.deliver(s)
	case reset:
		return []cursorState{{phase: anything, now: s.now}}
	}
	isHolder := s.phase == held && s.claim == t.claim
	switch {
	case t.outcome == Unknown && isHolder:
		return append(t.effect(s), s)
	case t.outcome == Unknown:
		return []cursorState{s}
	case t.outcome == Rejected && isHolder && t.maybeRepeated():
		return append(t.effect(s), t.rejected(s, isHolder)...)
	case t.outcome == Rejected:
		return t.rejected(s, isHolder)
	case isHolder:
		return t.effect(s)
	case s.phase == anything && t.kind == acked:
		return t.effect(s)
	case s.phase == anything:
		return []cursorState{s}
	case t.kind == acked && (s.phase == done || t.mayEnd):
		return []cursorState{s}
	case t.kind == released && (t.rules.lossy || t.mayEnd):
		return []cursorState{s}
	}
	return impossible()
}

// deliver applies a claim. There may have been lost deliveries since the previous known one. Each of them held the
// message until it expired, and the first began no earlier than the end of the last known claim.
func (t *cursorStep) deliver(s cursorState) []cursorState {
	if s.phase == anything {
		return []cursorState{{phase: held, claim: t.claim, attempt: t.attempt, ends: t.ends, now: s.now}}
	}
	if s.excused {
		s.attempt--
	}
	if s.phase == done || t.attempt <= s.attempt {
		return impossible()
	}
	s.now = max(s.now, s.ends-t.rules.tolerance)
	if between := int(t.attempt-s.attempt) - 1; between > 0 {
		calls, _ := slices.BinarySearch(t.rules.lostClaims, t.Return)
		if between > calls {
			return impossible()
		}
		begun := max(s.ends-t.rules.tolerance, t.rules.lostClaims[0])
		s.now = max(s.now, begun+time.Duration(between)*max(0, t.rules.visibility-t.rules.tolerance))
	}
	if s.now > t.Return {
		return impossible()
	}
	return []cursorState{{phase: held, claim: t.claim, attempt: t.attempt, ends: t.ends, now: s.now}}
}

// effect applies a settle by the holder.
func (t *cursorStep) effect(s cursorState) []cursorState {
	out := s
	switch t.kind {
	case acked:
		out.phase = done
	case extended:
		out.ends, out.excused = t.Call+t.wait, s.excused || t.uncounted
	case released:
		out.phase, out.ends, out.excused = free, t.Call+t.wait, false
		if t.uncounted {
			out.attempt--
		}
		if t.mayEnd {
			dead := s
			dead.phase = done
			return []cursorState{out, dead}
		}
	}
	return []cursorState{out}
}

// rejected applies a settle that failed with "claim lost": either the claim has expired, or another one holds the
// message.
func (t *cursorStep) rejected(s cursorState, isHolder bool) []cursorState {
	switch {
	case isHolder:
		s.now = max(s.now, s.ends-t.rules.tolerance)
		if s.now > t.Return {
			return impossible()
		}
		s.phase = free // keep ends, because a lost claim may have followed
		return []cursorState{s}
	case t.kind == acked && s.phase == done:
		return impossible() // acking a message that is done always succeeds
	}
	return []cursorState{s}
}

// messageKey identifies a part: one message in one subscription.
type messageKey struct {
	topic, subscription string
	id                  queue.MessageID
}

func (k messageKey) String() string {
	return fmt.Sprintf("%s in %s/%s", k.id, k.topic, k.subscription)
}

func (k messageKey) compare(o messageKey) int {
	return cmp.Or(cmp.Compare(k.topic, o.topic), cmp.Compare(k.subscription, o.subscription),
		cmp.Compare(k.id.Segment, o.id.Segment), cmp.Compare(k.id.Offset, o.id.Offset))
}

func cursorParts(h *History, o *Options) []part {
	rules := rulesOf(h, o)
	steps := make(map[messageKey][]*cursorStep)
	mayEnd := make(map[messageKey]bool)
	for _, c := range h.Claims {
		for i := range c.Got {
			d := &c.Got[i]
			key := messageKey{c.Topic, c.Subscription, d.ID}
			t := &cursorStep{Span: c.Span, kind: delivered, claim: d.Claim, attempt: d.Attempt, ends: d.Ends}
			if t.ends == 0 {
				t.ends = c.Call + c.Visibility
			}
			mayEnd[key] = mayEnd[key] || d.MayEnd
			steps[key] = append(steps[key], t)
		}
	}
	for _, s := range h.Settles {
		for i := range s.Receipts {
			r := &s.Receipts[i]
			key := messageKey{s.Topic, s.Subscription, r.ID}
			if r.Outcome == NoEffect {
				continue
			}
			steps[key] = append(steps[key], &cursorStep{
				Span: s.Span.forOutcome(r.Outcome), kind: [...]cursorKind{acked, released, extended}[s.Kind],
				claim: r.Claim, wait: s.For, uncounted: s.Uncounted, outcome: r.Outcome,
			})
		}
	}
	var out []part
	for _, key := range slices.SortedFunc(maps.Keys(steps), messageKey.compare) {
		p := part{model: cursorModel, key: key.String(), states: nondeterministic(cursorState{}, nextCursor, same[cursorState])}
		for _, t := range withResets(steps[key], h.Resets, key, o.Stale) {
			t.rules, t.mayEnd = rules[key.topic+"/"+key.subscription], mayEnd[key]
			p.steps = append(p.steps, t)
		}
		out = append(out, p)
	}
	return out
}

// withResets adds the resets of a subscription to the steps of one of its messages, and removes the steps that overlap
// them. An overlapping step that was called before the reset may also have taken effect before it and explain other
// observations, so it is kept, with an unknown outcome.
func withResets(steps []*cursorStep, resets []*Reset, key messageKey, stale time.Duration) []*cursorStep {
	for _, r := range resets {
		if r.Topic != key.topic || r.Subscription != key.subscription || r.Outcome == NoEffect {
			continue
		}
		during := r.Span.forOutcome(r.Outcome)
		if during.Return < Open-stale {
			during.Return += stale
		}
		steps = slices.DeleteFunc(steps, func(t *cursorStep) bool {
			if t.kind == reset || t.Call > during.Return || t.Return < during.Call {
				return false
			}
			if t.Call >= during.Call || t.readOnly() {
				return true
			}
			t.Return, t.outcome, t.uncertain = Open, Unknown, true
			return false
		})
		steps = append(steps, &cursorStep{Span: during, kind: reset})
	}
	return steps
}

func rulesOf(h *History, o *Options) map[string]*cursorRules {
	out := make(map[string]*cursorRules)
	of := func(name string) *cursorRules {
		if out[name] == nil {
			out[name] = &cursorRules{tolerance: o.Tolerance, lossy: o.LossyStores, visibility: math.MaxInt64}
		}
		return out[name]
	}
	for _, c := range h.Claims {
		r := of(c.Topic + "/" + c.Subscription)
		overlaps := func(outage Span) bool { return c.Call <= outage.Return && outage.Call <= c.Return }
		if c.Outcome != OK || o.LossyStores || slices.ContainsFunc(o.Outages, overlaps) {
			r.lostClaims, r.visibility = append(r.lostClaims, c.Call), min(r.visibility, c.Visibility)
		}
	}
	for _, s := range h.Settles {
		of(s.Topic + "/" + s.Subscription)
	}
	for _, r := range out {
		slices.Sort(r.lostClaims)
	}
	return out
}
