package sim

import (
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	ruleAsleep      = "asleep"
	ruleConcurrency = "concurrency"
	ruleStart       = "start"
)

// jobModel is what the jobs workload checks in addition to the queue model.
type jobModel struct {
	// attempts holds the attempts to start a job, by the label of their op.
	attempts map[string]*startAttempt
	// startedWith holds the token with which the claim of an event was started.
	startedWith map[claimedMessage]string
	// accepted holds the claims of the jobs that the target has accepted, before and after their start.
	accepted map[claimedMessage]bool
	// lapsed holds the claims that a start or an extension has renewed after their expiry. A dispatcher may have given their room away.
	lapsed map[claimedMessage]bool
	// countsAllClaims is set once no claim is left from a dispatcher that met a fault.
	countsAllClaims bool
}

// startAttempt is one request to start a job.
type startAttempt struct {
	handler *jobHandler
	// began is by the clock of the request's process.
	began queue.Millis
	// repeats is set if an earlier attempt had moved the message by then.
	repeats bool
}

func newJobModel() jobModel {
	return jobModel{
		attempts: make(map[string]*startAttempt), startedWith: make(map[claimedMessage]string),
		accepted: make(map[claimedMessage]bool), lapsed: make(map[claimedMessage]bool),
	}
}

// isStart reports whether the op with the label attempts to start a job. j may be nil.
func (j *jobs) isStart(label string) bool { return j != nil && j.attempts[label] != nil }

// checkCursor checks the starts in a change of a cursor, and follows the claims of the jobs.
func (j *jobs) checkCursor(t *txn, c *cursorChange) {
	for _, off := range sortedKeys(c.after) {
		was, is := c.before[off], c.after[off]
		if was.claim == nil || is.claim == nil || c.claimedNow(off) {
			continue
		}
		from, to := claimedMessage{was.claim.ID, off}, claimedMessage{is.claim.ID, off}
		j.accepted[to], j.lapsed[to] = j.accepted[from], j.lapsed[from] || was.expires <= t.now && is.expires > was.expires
		if from != to {
			j.checkMove(t, off, was, is)
			t.m.claims[is.claim.ID] = claimOrigin{record.CursorKey(c.sub, c.seg), t.now, t.m.cause.inst}
		}
	}
	if sub := t.m.subs[c.sub]; j.countsAllClaims && sub != nil && sub.Trigger != nil {
		if n := j.countLive(sub, t.now, func(claimedMessage) bool { return true }); n > sub.Trigger.Concurrency {
			t.violation(ruleConcurrency, "%s has %d live claims; its concurrency is %d", sub.Name, n, sub.Trigger.Concurrency)
		}
	}
}

// checkMove checks that a start has moved its own message, from a claim that was live when the request began.
func (j *jobs) checkMove(t *txn, off queue.Offset, was, is offsetState) {
	attempt := j.attempts[t.m.cause.label]
	h := attempt.handler
	switch {
	case was.claim.ID != h.receipt.Claim || off != h.receipt.Lo:
		t.violation(ruleStart, "%s has started offset %d of claim %s, for which it has no receipt", t.m.cause.label, off, was.claim.ID)
	case was.expires <= attempt.began:
		t.violation(ruleStart, "%s has started claim %s, which expired %s before", t.m.cause.label, was.claim.ID, attempt.began.Sub(was.expires))
	case is.claim.Attempt != was.claim.Attempt:
		t.violation(ruleStart, "%s has changed the attempt from %d to %d", t.m.cause.label, was.claim.Attempt, is.claim.Attempt)
	}
	h.claim = is.claim.ID
}

// checkStarted checks the response to a start that has succeeded.
func (j *jobs) checkStarted(o *op, attempt *startAttempt, got queue.Receipt) {
	w, h := j.w, attempt.handler
	w.count("jobs started")
	if attempt.repeats {
		w.count("starts resumed")
	}
	event := claimedMessage{h.receipt.Claim, h.receipt.Lo}
	if token, ok := j.startedWith[event]; ok && token != h.token {
		w.violation(ruleStart, "%s has started claim %s with %s, after %s", o.label, h.receipt.Claim, h.token, token)
	}
	j.startedWith[event] = h.token
	if got.Claim != h.claim {
		w.violation(ruleStart, "%s got claim %s, but its token has moved the message to %s", o.label, got.Claim, h.claim)
	}
}

// checkNotStarted checks a response of claim_lost. Neither the event's claim nor that of an earlier attempt may still be live.
func (j *jobs) checkNotStarted(o *op, attempt *startAttempt) {
	w, h := j.w, attempt.handler
	_, left := w.model.unfinished(w.model.claims[h.receipt.Claim].cursor)
	state, now := left[h.receipt.Lo], o.inst.now()
	switch {
	case state.claim == nil || !j.claimIsCurrent(&heldClaim{sub: h.sub}, &h.receipt):
	case w.model.mayBeGone(w.model.logs[h.receipt.Segment], h.receipt.Lo, now):
	case state.claim.ID == h.receipt.Claim && !state.inFlight(now):
		w.count("starts of expired claims")
	case state.claim.ID == h.receipt.Claim && !j.lapsed[claimedMessage{h.receipt.Claim, h.receipt.Lo}] && !w.profile.skew,
		state.claim.ID == h.claim && attempt.repeats && state.inFlight(now):
		w.violation(ruleStart, "%s got claim_lost, but claim %s is live", o.label, state.claim.ID)
	case j.startedWith[claimedMessage{h.receipt.Claim, h.receipt.Lo}] != "":
		w.count("starts of running jobs")
	}
}

// checkAccepted checks that a trigger has room for the job that its target accepts. That needs clocks that agree.
func (j *jobs) checkAccepted(b trigger.Batch, concurrency int) {
	w, m := j.w, b.Messages[0]
	if uid, _ := uidOf(m.Body); len(b.Messages) != 1 || uid != w.model.logs[m.ID.Segment].msgs[m.ID.Offset].uid {
		w.violation("delivery", "a job has %d messages, and %q as %s", len(b.Messages), uid, m.ID)
	}
	j.accepted[claimedMessage{m.Receipt.Claim, m.ID.Offset}] = true
	if w.profile.skew {
		return
	}
	sub := w.model.subs[subOf(w.model.claims[m.Receipt.Claim].cursor)]
	switch n := j.countLive(sub, w.clients.now(), func(c claimedMessage) bool { return j.accepted[c] && !j.lapsed[c] }); {
	case n > concurrency:
		w.violation(ruleConcurrency, "%s/%s has %d running jobs; its concurrency is %d", b.Topic, b.Subscription, n, concurrency)
	case n == concurrency:
		w.count("jobs at the concurrency")
	}
}

// countLive counts the messages of a subscription that are in a live claim for which counts returns true.
func (j *jobs) countLive(sub *record.Subscription, now queue.Millis, counts func(claimedMessage) bool) (n int) {
	m := j.w.model
	for _, seg := range m.order {
		if m.logs[seg].topic != sub.Topic {
			continue
		}
		_, left := m.unfinished(record.CursorKey(sub.ID, seg))
		for off, state := range left {
			if state.inFlight(now) && counts(claimedMessage{state.claim.ID, off}) {
				n++
			}
		}
	}
	return n
}

// checkNoneWaits checks that each trigger is at its concurrency, or has no claimable message.
func (j *jobs) checkNoneWaits() {
	w := j.w
	now := w.instances[0].now()
	for _, topic := range j.topics {
		for _, sub := range j.subs(topic.name) {
			claimable, running := w.model.stateOf(sub, now).claimable(), j.countLive(sub, now, func(claimedMessage) bool { return true })
			switch {
			case len(claimable) > 0 && running < sub.Trigger.Concurrency:
				w.violation(ruleAsleep, "no dispatcher runs, but %s/%s has %d of %d jobs, and %s is claimable",
					topic.name, sub.Name, running, sub.Trigger.Concurrency, claimable[0].id)
			case len(claimable) > 0:
				w.count("jobs waiting for room")
			case running < sub.Trigger.Concurrency && w.countUnfinished(topic.name, sub) > running && sub.TracksKeys():
				w.count("jobs waiting for their key")
			}
		}
	}
}
