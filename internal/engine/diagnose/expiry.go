package diagnose

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// expiryCodes are the symptoms that keep messages from being delivered at all, best first.
var expiryCodes = []string{
	wire.ProblemPaused, wire.ProblemUnreadable, wire.ProblemWrongClock, wire.ProblemTriggerFailing, wire.ProblemInFlightLimit,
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
