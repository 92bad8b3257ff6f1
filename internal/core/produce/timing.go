package produce

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides when a message becomes visible and when it expires.

const (
	fieldDelay     = "delay"
	fieldDeliverAt = "deliver_at"
	needsDelays    = "needs a topic that allows delays, but this one ignores them (spillway topic update TOPIC --delays allowed)"
)

// resolveTiming applies the topic's defaults and limits to a message's delay and TTL. A TTL of 0 means the default.
func (p planner) resolveTiming(delay time.Duration, hasDelay bool, ttl time.Duration) (t timing, warnings []Warning, _ error) {
	if ttl == 0 {
		ttl = p.times.DefaultTTL
	} else if p.topic.Topic.Config.Compaction != "" {
		p.warnAboutTTL()
	}
	if ttl > 0 {
		t.expires = p.created.Add(ttl)
	}
	switch {
	case !p.times.AllowsDelay():
		if hasDelay && delay > 0 {
			warnings = append(warnings, WarnDelayIgnored)
		}
		return t, warnings, nil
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
		warnings = append(warnings, WarnExpiresBeforeVisible)
	}
	return t, warnings, nil
}

// delayUntil converts a message's DeliverAt to a delay from the plan's time. It rejects a message that would be delivered
// early or never, for which a delay causes only a warning.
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
		return 0, queue.Invalid(fieldDeliverAt, nil, "is in the future, which "+needsDelays)
	case m.DeliverAt > p.created.Add(p.times.MaxDelay):
		return 0, catalog.ErrBeyondMaxDelay(p.times.MaxDelay)
	case p.req.fencingToken != "" || p.req.conditional():
		return 0, queue.Invalid(fieldDeliverAt, nil, "must not be in the future in a request with fence or %s", fieldExpectedOffset)
	}
	delay := m.DeliverAt.Sub(p.created)
	if ttl := p.ttlOf(m); ttl > 0 && ttl <= delay {
		return 0, p.errExpiresFirst(m)
	}
	return delay, nil
}

// ttlOf returns the time to live that applies to m, or 0 if it never expires.
func (p planner) ttlOf(m *Message) time.Duration {
	if m.TTL == 0 {
		return p.times.DefaultTTL
	}
	return m.TTL
}

// errExpiresFirst is WarnExpiresBeforeVisible as an error.
func (p planner) errExpiresFirst(m *Message) error {
	field, due := fieldDelay, "it is due"
	switch {
	case m.DeliverAt != 0:
		field = fieldDeliverAt
	case !m.HasDelay:
		due = "the topic's default_delay ends"
	}
	source, remedy := "its ttl", "give it a longer ttl"
	if m.TTL == 0 {
		source, remedy = "the topic's default_ttl", "raise that (spillway topic update TOPIC --default-ttl DURATION), or give the message a longer ttl"
	}
	return queue.Invalid(field, nil, "the message would expire before %s, because %s of %s seconds counts from now; %s",
		due, source, queue.Plain(p.ttlOf(m).Seconds()), remedy)
}
