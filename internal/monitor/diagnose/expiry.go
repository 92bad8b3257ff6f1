package diagnose

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// expiryCodes are the symptoms that keep messages from being delivered at all, best first.
var expiryCodes = []string{
	wire.ProblemPaused, wire.ProblemResultTopicUnusable,
	wire.ProblemUnreadable, wire.ProblemWrongClock, wire.ProblemJobsTimingOut, wire.ProblemTriggerFailing, wire.ProblemInFlightLimit,
	wire.ProblemNoConsumer, wire.ProblemRateLimited, wire.ProblemFallingBehind, wire.ProblemKeyBlocked, wire.ProblemKeyHeld,
}

// expired adds the expired messages that no claim has reached yet to those that claims have recently skipped.
func (d diagnosis) expired() record.SkippedExpiry {
	x := d.Subscription.SkippedExpiry(d.Now)
	if d.ExpiredUnread > 0 {
		x.Messages += d.ExpiredUnread
		x.Since = record.EpisodeStart(x.Since, x.Last, d.LastExpiry)
		x.Last = max(x.Last, d.LastExpiry)
		x.Failed = 2*d.ExpiredFailing > d.ExpiredUnread
	}
	if x.Last <= d.unlessFuture(d.expiryDismissed) {
		return record.SkippedExpiry{}
	}
	return x
}

// expiring finds messages that have waited until their time to live ended.
func (d diagnosis) expiring() *harm {
	expired := d.expired()
	if expired.Messages == 0 {
		return nil
	}
	text := fmt.Sprintf("The time to live of at least %s ended unread, most recently %s ago.",
		count(expired.Messages, "message"), FormatDuration(d.Now.Sub(expired.Last)))
	h := &harm{severity: d.lossSeverity(expired.Since, expired.Last, d.LastClaim), text: text, explainedBy: expiryCodes, fallback: d.slowConsumers()}
	if d.fewExpire(expired.Messages) {
		h.severity = wire.SeverityWarning
	}
	if d.unfinished() == 0 {
		h.fallback.Cause = ""
	}
	if expired.Failed {
		h.explainedBy = slices.Concat(expiryCodes, []string{wire.ProblemDeadLetterUnusable, wire.ProblemBackoff})
		h.fallback.Cause = "Their deliveries had failed."
		h.fallback.Action = "Fix the cause of the failures."
	}
	h.fallback.Action += fmt.Sprintf(" A longer time to live gives new messages more time. This problem is shown for %s after the last expiry.",
		FormatDuration(record.RememberExpiryFor))
	return h
}

// fewExpire reports whether a minor share of the messages has expired during the trend. total includes the earlier ones.
func (d diagnosis) fewExpire(total uint64) bool {
	if d.isPaused() || !d.Subscription.Filter.IsZero() { // the messages that a filter skips would count as successes
		return false
	}
	if d.Trend.Window == 0 { // until there is a sample, consumers that have caught up are judged by all earlier messages
		return d.ExpiredUnread == 0 && d.Ready+d.Delayed < minBacklog && total*minorShare <= d.finishedEver
	}
	if total >= d.expiredBeforeTrend { // otherwise the count has restarted
		total -= d.expiredBeforeTrend
	}
	lost := max(1, total, d.projectedExpiry())
	return lost*minorShare <= excess(d.Trend.Finished, d.DeadLettered.DuringTrend)
}

// projectedExpiry estimates the loss during the trend from the waiting messages. Only one process a minute stores its count,
// so with many processes the count alone would make a large loss look small. Once the oldest message has used half of its
// time to live, this assumes that as many as are waiting expire within each time to live.
func (d diagnosis) projectedExpiry() uint64 {
	remaining := max(0, d.TTLDeadline.Sub(d.Now))
	age := d.OldestAge
	if d.Delayed == 0 && d.OldestClaimable != 0 { // a message in flight may be much older
		age = d.Now.Sub(d.OldestClaimable)
	}
	if d.TTLDeadline == 0 || age <= remaining {
		return 0
	}
	return uint64(float64(d.Ready+d.Delayed) * d.Trend.Window.Seconds() / (age + remaining).Seconds())
}

// expiredDelayed returns the topic's loss of delayed messages, if it concerns the subscription.
func (d diagnosis) expiredDelayed() record.ExpiredDelayed {
	x := d.Topic.ExpiredDelayed(d.Now)
	if x.Last <= max(d.unlessFuture(d.expiryDismissed), d.unlessFuture(d.Subscription.Created)) {
		return record.ExpiredDelayed{}
	}
	return x
}

// droppedWhileDelayed finds messages whose time to live ended before they became visible.
func (d diagnosis) droppedWhileDelayed() *wire.Problem {
	x := d.expiredDelayed()
	if x.Messages == 0 {
		return nil
	}
	p := describeExpiredDelayed(x, d.Now)
	p.Severity = d.lossSeverity(x.Since, x.Last, d.LastClaim)
	p.Action += " This problem is shown for a day, or until you dismiss it."
	p.Command = commandLine("subscription dismiss", []string{d.topic, d.Subscription.Name, wire.ProblemDropped})
	return p
}

// ExpiredDelayedProblem returns the problem of a topic without subscriptions whose delayed messages have recently expired, or nil.
// A topic's problem cannot be dismissed, so it ends sooner than a subscription's.
func ExpiredDelayedProblem(t *record.Topic, now queue.Millis) *wire.Problem {
	x := t.ExpiredDelayed(now)
	if x.Messages == 0 || now.Sub(x.Last) >= record.RememberExpiryFor {
		return nil
	}
	p := describeExpiredDelayed(x, now)
	p.Action += fmt.Sprintf(" This problem ends by itself %s after the last loss.", FormatDuration(record.RememberExpiryFor))
	return p
}

func describeExpiredDelayed(x record.ExpiredDelayed, now queue.Millis) *wire.Problem {
	return &wire.Problem{
		Code: wire.ProblemDropped, Severity: wire.SeverityWarning, Messages: x.Messages,
		Cause: fmt.Sprintf("The topic has dropped at least %s that expired before becoming visible, most recently %s ago.",
			count(x.Messages, "delayed message"), FormatDuration(max(0, now.Sub(x.Last)))),
		Action: "A time to live counts from the send, so make the ttl longer than the delay. " +
			"Send the messages again if you need them.",
	}
}
