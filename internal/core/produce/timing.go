package produce

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides when a message becomes visible and when it expires.

const (
	fieldDelay     = "delay"
	fieldDeliverAt = "deliver_at"
	// NoDelaysInFIFO is the error message for the delay of a message in a FIFO queue.
	NoDelaysInFIFO = "a FIFO queue has no delays for single messages; set the queue's DelaySeconds"
)

// resolveTiming applies the topic's defaults and limits to a message's delay and TTL. A TTL of 0 means the default.
func (p planner) resolveTiming(delay time.Duration, hasDelay bool, ownTTL time.Duration) (t timing, warnings []Warning, _ error) {
	ttl := cmp.Or(ownTTL, p.times.DefaultTTL)
	if ownTTL != 0 && p.topic.Topic.Config.Compaction != "" {
		p.warnAboutTTL()
	}
	if ttl > 0 {
		t.expires = p.created.Add(ttl)
	}
	switch {
	case !p.times.AllowsDelay():
		if !hasDelay || delay <= 0 {
			return t, nil, nil
		}
		if p.times.Delays == record.DelaysRefused {
			return t, nil, p.errNoDelays(fieldDelay)
		}
		return t, []Warning{WarnDelayIgnored}, nil
	case !hasDelay:
		delay = p.times.DefaultDelay
	case delay > p.times.MaxDelay:
		limit := p.times.MaxDelay.Seconds()
		return t, nil, queue.Invalid(fieldDelay, limit, "must be at most the topic's max_delay of %s seconds; %s", queue.Plain(limit), catalog.RaiseMaxDelay)
	}
	if delay <= 0 {
		return t, nil, nil
	}
	if p.req.fencingToken != "" || p.req.conditional() {
		return t, nil, queue.Invalid(fieldDelay, 0, "must be 0 in a request with fence or %s", fieldExpectedOffset)
	}
	p.hasDelays = true
	t.visible = p.created.Add(delay)
	if t.expires != 0 && t.expires <= t.visible {
		if ownTTL == 0 { // the sender may not know of the default
			return t, nil, p.errExpiresFirst(fieldDelay, hasDelay, ownTTL)
		}
		warnings = append(warnings, WarnExpiresBeforeVisible)
	}
	return t, warnings, nil
}

// delayUntil converts a message's DeliverAt to a delay from the plan's time. It rejects a message that would be delivered
// early or never, even where a delay causes only a warning.
func (p planner) delayUntil(m *Message) (time.Duration, error) {
	if err := queue.ValidateDeliverAt(m.DeliverAt); err != nil {
		return 0, err
	}
	switch {
	case m.DeliverAt <= p.created && m.OrderOverdue && p.times.AllowsDelay():
		return time.Millisecond, nil
	case m.DeliverAt <= p.created:
		return 0, nil
	case !p.times.AllowsDelay():
		return 0, p.errNoDelays(fieldDeliverAt)
	case m.DeliverAt > p.created.Add(p.times.MaxDelay):
		return 0, catalog.ErrBeyondMaxDelay(p.times.MaxDelay)
	case p.req.fencingToken != "" || p.req.conditional():
		return 0, queue.Invalid(fieldDeliverAt, nil, "must not be in the future in a request with fence or %s", fieldExpectedOffset)
	}
	delay := m.DeliverAt.Sub(p.created)
	if ttl := cmp.Or(m.TTL, p.times.DefaultTTL); ttl > 0 && ttl <= delay {
		return 0, p.errExpiresFirst(fieldDeliverAt, true, m.TTL)
	}
	return delay, nil
}

// errNoDelays returns the error for a message that is to wait, in a topic that does not allow that.
func (p planner) errNoDelays(field string) error {
	if p.times.Delays == record.DelaysRefused {
		return queue.Invalid(field, nil, NoDelaysInFIFO)
	}
	needs := "needs a topic that allows delays, but this one ignores them (spillway topic update TOPIC --delays allowed)"
	if field == fieldDeliverAt {
		needs = "is in the future, which " + needs
	}
	return queue.Invalid(field, nil, "%s", needs)
}

// errExpiresFirst returns the error for a message that could never be claimed. ownTTL is 0 if the topic's default applies.
func (p planner) errExpiresFirst(field string, ownDelay bool, ownTTL time.Duration) error {
	due := "it is due"
	if !ownDelay {
		due = "the topic's default_delay ends"
	}
	source, remedy := "its ttl", "give it a longer ttl"
	if ownTTL == 0 {
		source, remedy = "the topic's default_ttl", "raise that (spillway topic update TOPIC --default-ttl DURATION), or give the message a longer ttl"
	}
	return queue.Invalid(field, nil, "the message would expire before %s, because %s of %s seconds counts from now; %s",
		due, source, queue.Plain(cmp.Or(ownTTL, p.times.DefaultTTL).Seconds()), remedy)
}
