package diagnose

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file judges harm: messages that are late or lost. Harm that continues is an error. Harm that has ended or is shrinking,
// or that affects few messages among many successes, is a warning. So is the failure of every delivery, before any message is
// late. The rules that find the reasons for a delay only explain it, with the severity info.

const (
	// persistentFailures is the number of failures from which those of one message are not transient.
	persistentFailures = backlog.PersistentFailures
	// Late, expired and dead-lettered messages are only a warning while they are at most 1/minorShare of the finished messages.
	minorShare = 10
	// sustainedFor is how long messages must keep being lost before that is more than one interruption.
	sustainedFor = 2 * time.Minute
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
	failureCodes = []string{wire.ProblemJobsTimingOut, wire.ProblemTriggerFailing, wire.ProblemKeyBlocked, wire.ProblemBackoff}
	delayCodes   = []string{
		wire.ProblemPaused, wire.ProblemResultTopicUnusable,
		wire.ProblemUnreadable, wire.ProblemWrongClock, wire.ProblemJobsTimingOut, wire.ProblemTriggerFailing, wire.ProblemInFlightLimit,
		wire.ProblemNoConsumer, wire.ProblemRateLimited, wire.ProblemFallingBehind, wire.ProblemKeyBlocked, wire.ProblemHandlerOverdue, wire.ProblemKeyHeld,
		wire.ProblemJobInterrupted, wire.ProblemConsumerSilent, wire.ProblemMessageHeld, wire.ProblemDeadLetterUnusable, wire.ProblemBackoff,
	}
	holdCodes = []string{wire.ProblemHandlerOverdue, wire.ProblemConsumerSilent, wire.ProblemKeyHeld, wire.ProblemMessageHeld}
)

// judge returns the worst harm that delays do, or nil.
func (d diagnosis) judge() *harm {
	expiring, late := d.expiring(), d.late()
	if late != nil && late.severity == wire.SeverityError && expiring != nil && expiring.severity != wire.SeverityError {
		return late
	}
	return cmp.Or(expiring, late, d.totalFailure())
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

// maxLatency returns how long the subscription's messages may take.
func (d diagnosis) maxLatency() time.Duration { return d.baseLatency() + d.jobAllowance() }

// baseLatency returns the declared or the default max_latency.
func (d diagnosis) baseLatency() time.Duration {
	return cmp.Or(d.Subscription.MaxLatency, d.DefaultMaxLatency, queue.DefaultMaxLatency)
}

// maxInFlightTime returns how long one delivery may take. Unless the subscription has a max_latency, a long visibility timeout
// declares that. Extensions of a claim do not, because SDKs also extend the claims of a handler that hangs.
func (d diagnosis) maxInFlightTime() time.Duration {
	if d.allowsForJobs() { // a job is extended only on purpose, so its deadline is the limit
		return math.MaxInt64
	}
	return cmp.Or(d.Subscription.MaxLatency, max(d.maxLatency(), d.Subscription.VisibilityTimeout))
}

// excusedInFlight returns the time in flight that does not count against the max_latency.
func (d diagnosis) excusedInFlight() time.Duration {
	if limit := d.maxInFlightTime(); limit > d.maxLatency() && d.LongestInFlight <= limit {
		return d.LongestInFlight
	}
	return 0
}

// accepted names the max_latency in a sentence.
func (d diagnosis) accepted() string {
	if d.Subscription.MaxLatency != 0 {
		return "the max_latency of " + FormatDuration(d.maxLatency())
	}
	text := "the default max_latency of " + FormatDuration(d.baseLatency())
	if allowance := d.jobAllowance(); allowance > 0 {
		text += " plus " + FormatDuration(allowance) + " for the jobs before it"
	}
	return text
}

// longestWait returns the age of the oldest unfinished message, which only the subscription's creation and a seek restart.
// It omits excusedInFlight. Dead letters wait for an operator, and their source reports them.
func (d diagnosis) longestWait() time.Duration {
	if d.allowsForJobs() {
		return d.longestWaitForJob()
	}
	if d.DeadLetters && d.Trigger == nil && d.InFlight == 0 && d.Now.Sub(d.LastClaim) >= IdleAfter {
		return 0
	}
	sinceStart, excused := d.Now.Sub(d.started()), d.excusedInFlight()
	wait := min(max(d.OldestAge, d.LongestInFlight), sinceStart) - excused
	if excused > 0 { // a long job must not hide the other messages
		wait = max(wait, d.Now.Sub(cmp.Or(d.OldestClaimable, d.Now)))
		for _, m := range []*backlog.PendingMessage{d.Inspection.Oldest, d.Inspection.Failing} {
			if m != nil && m.Visible != 0 {
				wait = max(wait, min(d.Now.Sub(m.Visible), sinceStart)-m.InFlightFor)
			}
		}
	}
	if d.ClaimableSince != 0 {
		wait = max(wait, d.Now.Sub(d.ClaimableSince))
	}
	return min(wait, sinceStart)
}

func (d diagnosis) started() queue.Millis { return d.unlessFuture(d.Subscription.Started()) }

func (d diagnosis) isLate() bool { return d.longestWait() > d.maxLatency() }

// late judges the messages that have exceeded the max_latency.
func (d diagnosis) late() *harm {
	if !d.isLate() {
		return nil
	}
	limit := d.maxLatency()
	text := fmt.Sprintf("A message has taken %s, which exceeds %s.", FormatDuration(d.longestWait()), d.accepted())
	h := &harm{severity: wire.SeverityWarning, text: text, explainedBy: delayCodes}
	switch {
	case d.isStopped():
	case d.LongestInFlight > d.maxInFlightTime():
		h.explainedBy = slices.Concat(holdCodes, delayCodes)
	case d.oldestKeepsFailing():
		h.explainedBy = slices.Concat(failureCodes, delayCodes)
	}
	if d.Postponed > 0 && (d.ClaimableSince == 0 || d.Now.Sub(d.ClaimableSince) <= limit) { // the consumers keep up
		h.fallback = d.postponed()
	}
	switch trend := d.Trend; {
	case d.hasOnlyStragglers():
		h.text += " Most messages succeed."
	case d.isStalled():
		h.severity = wire.SeverityError
	case trend.drains():
		h.text += " The backlog is shrinking."
	case trend.Window == 0, trend.Window < d.trendWindow()/2 && trend.Arrived < minBacklog && !d.oldestKeepsFailing(): // too early to tell
	default:
		h.severity = wire.SeverityError
	}
	return h
}

// isStalled reports whether the subscription is paused, or has made no progress for the max_latency. It needs no samples.
func (d diagnosis) isStalled() bool {
	if t := d.Trigger; t != nil && t.Health.Failures > 0 && d.Now.Sub(t.Health.LastSuccess) > d.maxLatency() {
		return true
	}
	opened := d.unlessFuture(max(d.Topic.Created, d.Topic.Resumed())) // consumers need time to claim after either
	return d.isPaused() || d.Now.Sub(d.unlessFuture(d.LastClaim)) > d.maxLatency() && d.Now.Sub(opened) >= IdleAfter
}

// hasOnlyStragglers reports whether many more messages have succeeded than are unfinished, and new ones would succeed too.
func (d diagnosis) hasOnlyStragglers() bool {
	succeeded, consumersActive := excess(d.Trend.Finished, d.DeadLettered.DuringTrend), !d.isStalled()
	if d.unfinished() < minBacklog && d.LongestInFlight <= d.maxInFlightTime() && d.Subscription.Filter.IsZero() {
		// Once traffic stops, the trend forgets the successes, and no claim is expected until a backoff ends.
		succeeded = max(succeeded, excess(d.FinishedAfterOldest, d.DeadLettered.Messages))
		consumersActive = consumersActive || !d.isStopped() && d.idleSince(IdleAfter) == 0
	}
	noSuccess := d.LastAppend.Sub(cmp.Or(d.Success.NoneSince, d.LastAppend)) >= d.trendWindow()/2 // a filter finishes messages too
	return consumersActive && !noSuccess && d.unfinished()*minorShare <= succeeded
}

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }

// lossSeverity judges an episode of lost messages, which lasted from since to last. It continues if the last loss is recent,
// and either the losses are sustained or the consumers were not seen working since.
func (d diagnosis) lossSeverity(since, last, working queue.Millis) string {
	if d.Now.Sub(last) < record.EpisodeGap && (last.Sub(cmp.Or(since, last)) >= sustainedFor || working < last) {
		return wire.SeverityError
	}
	return wire.SeverityWarning
}

// postponed explains a max_latency that is exceeded because handlers have postponed messages.
func (d diagnosis) postponed() *wire.Problem {
	return &wire.Problem{
		Code: wire.ProblemBackoff, Messages: d.Postponed,
		Cause:   fmt.Sprintf("Handlers have postponed %s.", count(d.Postponed, "message")),
		Action:  "If that is expected, set --max-latency to allow for it.",
		Command: d.command("pending list"),
	}
}

func (d diagnosis) oldestKeepsFailing() bool {
	oldest, failing := d.Inspection.Oldest, d.Inspection.Failing
	return oldest != nil && failing != nil && oldest.ID == failing.ID && oldest.Attempts >= persistentFailures
}
