package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file judges whether messages take longer than their owner accepts. The rules that find the reasons for a delay only
// explain it, with the severity info. The rules for the other harm, lost messages, set their own severities.

const (
	// All deliveries count as failing once none has succeeded for failingFor, while at least minFailing messages fail and one
	// has failed hopelessFailures times, which is more than a handler that polls with retries usually needs.
	failingFor       = time.Minute
	minFailing       = 3
	hopelessFailures = 5
	// persistentFailures is the number of failures from which those of one message, or of a trigger, are not transient.
	persistentFailures = 3
	// growingFor is how long a backlog must grow before it counts as more than a burst.
	growingFor = 5 * time.Minute
)

// harm is the judgement of a subscription's delays.
type harm struct {
	severity string
	// text describes the harm in a sentence.
	text string
	// explainedBy has the codes of the symptoms that can explain the harm, best first.
	explainedBy []string
	// fallback explains the harm if no such symptom is present. If it is nil, the consumers are too slow.
	fallback *wire.Problem
}

var (
	failureCodes = []string{wire.ProblemTriggerFailing, wire.ProblemKeyBlocked, wire.ProblemBackoff, wire.ProblemDeadLetters}
	holdCodes    = []string{wire.ProblemConsumerSilent, wire.ProblemKeyHeld, wire.ProblemMessageHeld}
	growthCodes  = []string{wire.ProblemRateLimited, wire.ProblemInFlightLimit, wire.ProblemFallingBehind}
	delayCodes   = []string{
		wire.ProblemPaused, wire.ProblemUnreadable, wire.ProblemWrongClock, wire.ProblemTriggerFailing, wire.ProblemInFlightLimit,
		wire.ProblemNoConsumer, wire.ProblemRateLimited, wire.ProblemFallingBehind, wire.ProblemKeyBlocked, wire.ProblemKeyHeld,
		wire.ProblemConsumerSilent, wire.ProblemDeadLetterUnusable, wire.ProblemBackoff,
	}
)

// judge returns the worst harm that delays do, or nil.
func (d diagnosis) judge() *harm {
	return cmp.Or(d.expiring(), d.allFailing(), d.heldTooLong(), d.neverDrains(), d.late())
}

// applyHarm gives the severity of the harm to the symptom that explains it best.
func (d diagnosis) applyHarm(problems []wire.Problem) []wire.Problem {
	h := d.judge()
	if h == nil {
		return problems
	}
	best := -1
	for _, code := range h.explainedBy {
		if best < 0 {
			best = slices.IndexFunc(problems, func(p wire.Problem) bool { return p.Code == code })
		}
	}
	if best < 0 {
		problems = slices.DeleteFunc(problems, func(p wire.Problem) bool { return p.Code == wire.ProblemFallingBehind })
		best, problems = len(problems), append(problems, *cmp.Or(h.fallback, d.slowConsumers()))
	}
	p := &problems[best]
	p.Cause = strings.TrimSpace(h.text + " " + p.Cause)
	if p.Severity != wire.SeverityError {
		p.Severity = h.severity
	}
	return problems
}

// maxLatency returns how long the subscription's messages may take, and whether it has declared that.
func (d diagnosis) maxLatency() (time.Duration, bool) {
	limit, declared := d.Subscription.MaxLatency()
	if !declared {
		limit = cmp.Or(d.DefaultMaxLatency, limit)
	}
	return limit, declared
}

// accepted names the max_latency in a sentence.
func (d diagnosis) accepted() string {
	limit, declared := d.maxLatency()
	if declared {
		return "the max_latency of " + FormatDuration(limit)
	}
	return "the default max_latency of " + FormatDuration(limit)
}

func (d diagnosis) allFailing() *harm {
	if d.isPaused() {
		return nil
	}
	limit, _ := d.maxLatency()
	window := min(failingFor, limit)
	h := &harm{severity: wire.SeverityError, explainedBy: failureCodes}
	if t := d.Trigger; t != nil && t.Health.Failures > 0 && max(t.Health.Failures, int(d.MostFailures)) >= persistentFailures &&
		d.OldestAge >= window && d.Now.Sub(t.Health.LastSuccess) >= window {
		h.text = "Every call fails."
		return h
	}
	keepFailing := d.Failing >= minFailing && d.MostFailures >= hopelessFailures && d.OldestAge >= window && !d.retriesAsUsual()
	if d.Success.NoneSince == 0 || !keepFailing && !d.onlyDeadLetters() {
		return nil
	}
	if d.DeadLettered.SinceSuccess > 0 { // the dead letters remain, while a backoff or a blocked key comes and goes
		h.explainedBy = []string{wire.ProblemTriggerFailing, wire.ProblemDeadLetters}
	}
	none := d.Now.Sub(d.Success.NoneSince)
	h.text = fmt.Sprintf("Every delivery fails: no message has succeeded for at least %s.", FormatDuration(none))
	if keepFailing && d.OldestAge > none { // the samples begin only after several failures, or when somebody looks
		h.text = fmt.Sprintf("Every delivery fails. The oldest message has waited for %s, and none has succeeded in the %s measured so far.",
			FormatDuration(d.OldestAge), FormatDuration(none))
	}
	return h
}

func (d diagnosis) heldTooLong() *harm {
	if limit, _ := d.maxLatency(); d.LongestInFlight <= limit {
		return nil
	}
	text := fmt.Sprintf("A handler has held a message for longer than %s.", d.accepted())
	return &harm{severity: wire.SeverityError, text: text, explainedBy: holdCodes}
}

// neverDrains finds a backlog that keeps growing although its consumers work, and whose newest messages will be late.
func (d diagnosis) neverDrains() *harm {
	limit, _ := d.maxLatency()
	trend := d.Trend
	if d.lag() == 0 || trend.Window < min(growingFor, limit) || trend.Finished == 0 ||
		trend.Arrived < trend.Finished+minBacklog || d.Flow.Arrived <= d.Flow.Finished {
		return nil
	}
	if wait := trend.Window.Seconds() * float64(d.Ready) / float64(trend.Finished); wait <= limit.Seconds() {
		return nil
	}
	text := fmt.Sprintf("The backlog has grown for %s and cannot drain at these rates, so new messages will exceed %s.",
		FormatDuration(trend.Window), d.accepted())
	return &harm{severity: wire.SeverityError, text: text, explainedBy: growthCodes}
}

// late judges messages that have already exceeded the max_latency by whether that is improving.
func (d diagnosis) late() *harm {
	limit, declared := d.maxLatency()
	wait := d.longestWait()
	if wait <= limit {
		return nil
	}
	text := fmt.Sprintf("A message has taken %s, which exceeds %s.", FormatDuration(wait), d.accepted())
	h := &harm{severity: wire.SeverityError, text: text, explainedBy: delayCodes}
	if d.Postponed > 0 && (d.ClaimableSince == 0 || d.Now.Sub(d.ClaimableSince) <= limit) { // the consumers keep up
		h.fallback = d.postponed()
	}
	switch trend := d.Trend; {
	case d.isPaused():
		if !declared {
			h.severity = wire.SeverityWarning // somebody has chosen this delay
		}
	case d.oldestKeepsFailing():
		h.explainedBy = slices.Concat(failureCodes[:3], delayCodes)
	case d.Now.Sub(d.unlessFuture(d.LastClaim)) > limit && d.Now.Sub(d.topicResumed()) >= IdleAfter: // nothing moves
	case trend.drains():
		if !declared {
			return nil
		}
		h.severity = wire.SeverityWarning
		h.text += " The backlog is shrinking."
	case trend.Window < d.trendWindow() && trend.Arrived < minBacklog: // too early to tell
		if !declared && !d.NoHistory {
			return nil
		}
		h.severity = wire.SeverityWarning
	}
	return h
}

// postponed explains a declared max_latency that is exceeded because handlers have postponed messages.
func (d diagnosis) postponed() *wire.Problem {
	return &wire.Problem{
		Code: wire.ProblemBackoff, Messages: d.Postponed,
		Cause:   fmt.Sprintf("Handlers have postponed %s.", count(d.Postponed, "message")),
		Action:  "If that is expected, set --max-latency to allow for it.",
		Command: d.command("pending list"),
	}
}

// longestWait returns the time that counts against the max_latency. Dead letters wait for an operator, and their source
// reports them. Unless a time is declared, a message that was postponed once or twice is due only when its delay ends.
func (d diagnosis) longestWait() time.Duration {
	if d.DeadLetters && d.noConsumer() != nil {
		return 0
	}
	var wait time.Duration
	if d.ClaimableSince != 0 {
		wait = d.Now.Sub(d.ClaimableSince)
	}
	if _, declared := d.maxLatency(); declared || d.oldestKeepsFailing() {
		wait = max(wait, d.OldestAge)
	}
	// Creating, resuming and seeking set Modified, and make old messages due.
	return min(wait, d.Now.Sub(d.unlessFuture(d.Subscription.Modified)))
}

func (d diagnosis) oldestKeepsFailing() bool {
	oldest, failing := d.Inspection.Oldest, d.Inspection.Failing
	return oldest != nil && failing != nil && oldest.ID == failing.ID && oldest.Attempts >= persistentFailures
}
