package sim

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// An operator's action is the only way in which a message may leave a subscription or a claim without its consumer
// (invariants 6 and 7). The model therefore checks each write against the request that caused it, even if the write arrives
// after the call has ended.

// operatorModel is the part of the model that tracks operators' calls.
type operatorModel struct {
	// operatorCalls holds the calls by the label of their op.
	operatorCalls map[string]*operatorCall
	// expiries holds the range of the expiry times that each delivery has had. An extension can move the time either way.
	expiries map[claimedOffset]timeRange
}

type claimedOffset struct {
	claim queue.ClaimID
	off   queue.Offset
}

type timeRange struct{ earliest, latest queue.Millis }

func newOperatorModel() operatorModel {
	return operatorModel{operatorCalls: make(map[string]*operatorCall), expiries: make(map[claimedOffset]timeRange)}
}

// operatorCall is one call of ChangePending, with all its pages.
type operatorCall struct {
	req backlog.PendingChange
	// began is the start of the call by the clock of its instance. sub and pending are the state at that time.
	began   queue.Millis
	sub     *record.Subscription
	pending []pendingMessage
	// changed holds the messages that the call's writes have changed.
	changed map[queue.MessageID]bool
}

// pendingMessage is a message in a claim or a retry.
type pendingMessage struct {
	id queue.MessageID
	offsetState
}

func finishes(a backlog.PendingAction) bool {
	return a == backlog.ActionSkip || a == backlog.ActionDeadLetter
}

// names reports whether the request covers a message, regardless of its state.
func (c *operatorCall) names(id queue.MessageID) bool {
	return c.req.All || slices.Contains(c.req.IDs, id)
}

// selects reports whether the request applies to messages in a state.
func (c *operatorCall) selects(state backlog.PendingState) bool {
	switch {
	case c.req.Action == backlog.ActionRelease:
		return state == backlog.PendingInFlight
	case c.req.Action == backlog.ActionRetry:
		return state == backlog.PendingWaiting
	case c.req.State != "":
		return state == c.req.State
	}
	return state != backlog.PendingReady || !c.req.All
}

// pendingMessages returns the messages in the claims and retries of a subscription.
func (m *model) pendingMessages(sub *record.Subscription) (all []pendingMessage) {
	for _, seg := range m.order {
		if m.logs[seg].topic != sub.Topic {
			continue
		}
		_, left := m.unfinished(record.CursorKey(sub.ID, seg))
		for _, off := range sortedKeys(left) {
			all = append(all, pendingMessage{queue.MessageID{Segment: seg, Offset: off}, left[off]})
		}
	}
	return all
}

// noteExpiries records the expiry times of the claims in a cursor change.
func (m *model) noteExpiries(c *cursorChange) {
	for off, state := range c.after {
		if state.claim == nil {
			continue
		}
		key := claimedOffset{state.claim.ID, off}
		span, known := m.expiries[key]
		if !known {
			span.earliest = state.expires
		}
		m.expiries[key] = timeRange{min(span.earliest, state.expires), max(span.latest, state.expires)}
	}
}

// possibleStates returns the states in which a call may have found a message between two times. The state changes without a
// write when a claim expires or a delay ends, and the model does not know when the call read it.
func (m *model) possibleStates(p pendingMessage, from, to queue.Millis) (states []backlog.PendingState) {
	inFlight, waiting, ready := false, false, true
	switch {
	case p.claim != nil:
		span := m.expiries[claimedOffset{p.claim.ID, p.id.Offset}]
		inFlight, waiting, ready = span.latest > from, span.earliest <= to, false
	case p.retry != nil:
		delivered := p.retry.Attempts > 0 || cursors.Interruptions(p.retry.Reason) > 0
		waiting = delivered || p.retry.NotBefore > from
		ready = !delivered && p.retry.NotBefore <= to
	}
	if inFlight {
		states = append(states, backlog.PendingInFlight)
	}
	if waiting {
		states = append(states, backlog.PendingWaiting)
	}
	if ready {
		states = append(states, backlog.PendingReady)
	}
	return states
}

// sameEntry reports whether two states of an offset stem from the same claim or the same release.
func (s offsetState) sameEntry(other offsetState) bool {
	switch {
	case s.claim != nil && other.claim != nil:
		return s.claim.ID == other.claim.ID
	case s.retry != nil && other.retry != nil:
		return s.retry.Attempts == other.retry.Attempts && s.retry.NotBefore == other.retry.NotBefore
	}
	return false
}

// checkOperatorWrite checks what an operator's call changed in a cursor. offsets are those that were unfinished before.
func (t *txn) checkOperatorWrite(call *operatorCall, c *cursorChange, offsets []queue.Offset) {
	for _, off := range offsets {
		was := pendingMessage{queue.MessageID{Segment: c.seg, Offset: off}, c.before[off]}
		is, unfinished := c.after[off]
		switch {
		case was.sameEntry(is):
		case was.offsetState == offsetState{} && is.retry != nil && is.retry.Attempts == 0 && is.retry.NotBefore <= t.now:
			t.m.w.count("messages passed by an operator") // the cursor moved past it to finish a later message
		case !unfinished && off < t.m.logs[c.seg].start:
			// A truncated message may be dropped by any write.
		default:
			if problem := t.operatorProblem(call, c, was); problem != "" {
				t.violation("operator", "%s (%s) changes %s, but %s", t.m.cause.label, call.req.Action, was.id, problem)
				return
			}
			call.changed[was.id] = true
			t.countOperatorChange(call, c, was)
		}
	}
}

// operatorProblem returns why a call must not have changed a message as it did, or "" if the change is correct.
func (t *txn) operatorProblem(call *operatorCall, c *cursorChange, was pendingMessage) string {
	req := &call.req
	is, unfinished := c.after[was.id.Offset]
	states := t.m.possibleStates(was, call.began, t.now)
	switch {
	case req.DryRun:
		return "the call must change nothing"
	case t.m.subs[c.sub].Name != req.Subscription || !call.names(was.id):
		return "the request does not name it"
	case !slices.ContainsFunc(states, call.selects):
		return fmt.Sprintf("it was %v, and the request has the state %q", states, req.State)
	case finishes(req.Action) && unfinished:
		return "it is not finished"
	case req.Action == backlog.ActionSkip && len(t.appended) > 0:
		return "the write also appends messages"
	case finishes(req.Action):
		return ""
	case is.retry == nil || is.retry.NotBefore > t.now:
		return "it is not due afterwards"
	case is.retry.Attempts != attemptsAfter(req.Action, was.offsetState):
		return fmt.Sprintf("it has %d attempts afterwards, want %d", is.retry.Attempts, attemptsAfter(req.Action, was.offsetState))
	}
	return ""
}

// attemptsAfter returns the deliveries that count against a message after a release or a retry.
func attemptsAfter(action backlog.PendingAction, was offsetState) uint32 {
	switch {
	case was.retry != nil:
		return was.retry.Attempts
	case action == backlog.ActionRelease:
		return was.claim.Attempt - 1
	}
	return was.deliveries()
}

// countOperatorChange counts the situations in which a call has changed a message.
func (t *txn) countOperatorChange(call *operatorCall, c *cursorChange, was pendingMessage) {
	action := string(call.req.Action)
	for event, occurred := range map[string]bool{
		action + " by ID":                      !call.req.All,
		action + " of all":                     call.req.All,
		"changes of undelivered messages":      was.offsetState == offsetState{},
		"changes in a leaf":                    c.root == nil,
		"changes that arrive late":             t.m.cause.late,
		"changes of messages that get acked":   was.claim != nil && t.m.acked[was.claim.ID][was.id.Offset],
		"changes in a split or merged segment": t.m.segments[c.seg] != nil && t.m.segments[c.seg].Sealed != 0,
		"changes in an ordered subscription":   t.m.subs[c.sub].OrderedByKey(),
	} {
		if occurred {
			t.m.w.count("operator " + event)
		}
	}
}

// checkOperatorResponse checks that a successful call has missed no message, and that it reports what it did.
func (m *model) checkOperatorResponse(o *op, call *operatorCall, res *backlog.PendingChanged) {
	if res.Changed < uint64(len(call.changed)) {
		m.w.violation("operator", "%s reports %d changes, but made %d", o.label, res.Changed, len(call.changed))
	}
	current := make(map[queue.MessageID]offsetState)
	for _, p := range m.pendingMessages(call.sub) {
		current[p.id] = p.offsetState
	}
	now, counted := o.inst.now(), uint64(0)
	for _, p := range call.pending {
		if !call.names(p.id) || !p.sameEntry(current[p.id]) {
			continue
		}
		switch states := m.possibleStates(p, call.began, now); {
		case m.mustChange(call, p, now) && call.req.DryRun:
			counted++
		case m.mustChange(call, p, now):
			m.w.violation("operator", "%s (%s) succeeds, but %s is still %v", o.label, call.req.Action, p.id, states)
		case call.req.State != "" && !call.req.DryRun && !slices.ContainsFunc(states, call.selects):
			m.w.count("messages excluded by the state " + string(call.req.State))
		}
	}
	if res.Changed < counted {
		m.w.violation("operator", "the dry run %s counts %d messages, want at least %d", o.label, res.Changed, counted)
	}
	if counted > 0 {
		m.w.count("operator dry runs")
	}
	if !call.req.All {
		m.checkResultsByID(o, call, res)
	}
}

// mustChange reports whether a call applied to a message during its whole duration.
func (m *model) mustChange(call *operatorCall, p pendingMessage, now queue.Millis) bool {
	if m.mayBeDropped(call.sub, m.logs[p.id.Segment], p.id.Offset, now) || filteredOut(call.sub, &m.logs[p.id.Segment].msgs[p.id.Offset]) {
		return false
	}
	for _, state := range m.possibleStates(p, call.began, now) {
		if !call.selects(state) {
			return false
		}
	}
	switch {
	case call.req.Action != backlog.ActionRetry:
		return true
	case p.retry != nil:
		return p.retry.NotBefore > now // a retry leaves a message alone if it is already due
	}
	first := offsetState{claim: p.claim, expires: m.expiries[claimedOffset{p.claim.ID, p.id.Offset}].earliest, excuse: p.excuse}
	return first.due(call.sub) > now
}

// checkResultsByID checks that each ID of a request is correctly reported as changed or unchanged.
func (m *model) checkResultsByID(o *op, call *operatorCall, res *backlog.PendingChanged) {
	seen, changed := make(map[queue.MessageID]bool), uint64(0)
	for _, id := range call.req.IDs {
		if seen[id] {
			continue
		}
		seen[id] = true
		if slices.ContainsFunc(res.Unchanged, func(u backlog.UnchangedMessage) bool { return u.ID == id }) {
			if call.changed[id] {
				m.w.violation("operator", "%s has changed %s, but reports it as unchanged", o.label, id)
			}
			continue
		}
		changed++
		next, left := m.unfinishedOf(call.sub, id.Segment)
		_, unfinished := left[id.Offset]
		if finishes(call.req.Action) && !call.req.DryRun && (unfinished || id.Offset >= next) {
			m.w.violation("operator", "%s reports %s as changed, but it is not finished", o.label, id)
		}
	}
	if changed != res.Changed {
		m.w.violation("operator", "%s reports %d changes, but %d of its IDs are not listed as unchanged", o.label, res.Changed, changed)
	}
}

// checkListed checks a message that ListPending returned for a state.
func (m *model) checkListed(o *op, state backlog.PendingState, got *backlog.PendingMessage) {
	m.w.count("pending messages listed")
	switch log := m.logs[got.ID.Segment]; {
	case log == nil || int(got.ID.Offset) >= len(log.msgs):
		m.w.violation("operator", "%s lists %s, which does not exist", o.label, got.ID)
	case len(got.Key) > 0 && string(got.Key) != log.msgs[got.ID.Offset].key:
		m.w.violation("operator", "%s lists %s with the key %q, want %q", o.label, got.ID, got.Key, log.msgs[got.ID.Offset].key)
	case got.State == backlog.PendingReady || state != "" && got.State != state:
		m.w.violation("operator", "%s lists %s, which is %s", o.label, got.ID, got.State)
	}
}
