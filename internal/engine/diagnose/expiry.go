package diagnose

import (
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rememberExpiryFor is how long expired messages are reported although a claim has skipped them. It spans many diagnoses,
// because each sees only the messages that have expired since the last claim.
const rememberExpiryFor = 15 * time.Minute

// expiryCodes are the symptoms that keep messages from being delivered at all, best first.
var expiryCodes = []string{
	wire.ProblemPaused, wire.ProblemUnreadable, wire.ProblemWrongClock, wire.ProblemTriggerFailing, wire.ProblemInFlightLimit,
	wire.ProblemNoConsumer, wire.ProblemRateLimited, wire.ProblemFallingBehind, wire.ProblemKeyBlocked, wire.ProblemKeyHeld,
}

// Expiry describes the messages that have recently passed their time to live unfinished.
type Expiry struct {
	// Messages is a lower bound of their number, and Last is about when the last one expired.
	Messages uint64       `json:"messages"`
	Last     queue.Millis `json:"last"`
	// Failed is set if most of the latest ones expired while they waited for a retry.
	Failed bool `json:"failed,omitempty"`
}

// advance adds the expired messages that no claim has skipped yet.
func (x Expiry) advance(f *Facts) Expiry {
	if f.Now.Sub(x.Last).Abs() >= rememberExpiryFor || x.Last <= f.Subscription.Modified {
		x = Expiry{}
	}
	if f.ExpiredUnread == 0 {
		return x
	}
	messages := max(x.Messages, f.ExpiredUnread) // some of them may have been counted before
	if f.FirstExpiry > x.Last {
		messages = x.Messages + f.ExpiredUnread
	}
	return Expiry{Messages: messages, Last: max(x.Last, f.LastExpiry), Failed: 2*f.ExpiredFailing > f.ExpiredUnread}
}

// expiring finds messages that have waited until their time to live ended.
func (d diagnosis) expiring() *harm {
	if d.Expiry.Messages == 0 {
		return nil
	}
	text := fmt.Sprintf("The time to live of at least %s ended unread, most recently %s ago.",
		count(d.Expiry.Messages, "message"), FormatDuration(d.Now.Sub(d.Expiry.Last)))
	if h := d.allFailing(); h != nil {
		h.text += " " + text
		return h
	}
	h := &harm{severity: wire.SeverityError, text: text, explainedBy: expiryCodes, fallback: d.slowConsumers()}
	if d.unfinished() == 0 {
		h.fallback.Cause = ""
	}
	if d.Expiry.Failed {
		h.explainedBy = slices.Concat(expiryCodes, []string{wire.ProblemDeadLetterUnusable, wire.ProblemBackoff})
		h.fallback.Cause = "Their deliveries had failed."
		h.fallback.Action = "Fix the cause of the failures."
	}
	h.fallback.Action += fmt.Sprintf(" A longer time to live gives new messages more time. This problem is shown for %s after the last expiry.",
		FormatDuration(rememberExpiryFor))
	return h
}
