package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/presence"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// listConsumersFor is how long a status lists a consumer that has no claims.
	listConsumersFor = time.Hour
	// pollGrace is how long after a message's timestamp a poll may still have missed its commit.
	pollGrace = 5 * time.Second
)

// ReadConsumers sets f.Consumers, unless the diagnosis has already needed them.
func (s *Service) ReadConsumers(ctx context.Context, m *catalog.Map, f *Facts) {
	if f.hasConsumers {
		return
	}
	f.Consumers = s.Presence.List(ctx, s.Meta, m, f.Subscription)
	f.consumersLag = s.Presence.Interval()
	f.hasConsumers = true
}

// ConsumersOf returns the list in which to look up the consumers of messages. It reads nothing unless one has a claim, and
// returns an empty list after a failure.
func (s *Service) ConsumersOf(ctx context.Context, topic, subscription string, msgs ...backlog.PendingMessage) presence.List {
	if !slices.ContainsFunc(msgs, backlog.PendingMessage.HasConsumer) {
		return presence.List{}
	}
	m, sub, err := s.Catalog.OpenSubscription(ctx, topic, subscription)
	if err != nil {
		return presence.List{}
	}
	return s.Presence.List(ctx, s.Meta, m, sub)
}

// ConsumerStatuses returns the consumers that have claims or were seen lately: first those that seem to have stopped, and
// otherwise by name.
func (f *Facts) ConsumerStatuses() []wire.ConsumerStatus {
	var stopped, others []wire.ConsumerStatus
	for _, c := range f.Consumers.Consumers {
		status := wire.ConsumerStatus{Name: c.Name, LastSeenAt: wire.Time(c.Seen)}
		if claimed, ok := f.Claimed[c.Hash]; ok && f.Consumers.NameOf(c.Hash) != "" {
			status.InFlight, status.Expired = claimed.InFlight, claimed.Expired
		}
		idle := f.Now.Sub(cmp.Or(c.Seen, f.Now)) // a trigger is never idle: triggerFailing covers it
		status.Silent = status.InFlight > 0 && idle >= BusyIdleAfter+f.consumersLag
		switch {
		case status.Silent || status.Expired > 0:
			stopped = append(stopped, status)
		case idle < listConsumersFor:
			others = append(others, status)
		}
	}
	byName := func(a, b wire.ConsumerStatus) int { return cmp.Compare(a.Name, b.Name) }
	slices.SortStableFunc(stopped, byName)
	slices.SortStableFunc(others, byName)
	return append(stopped, others...)
}

// mayHaveSilentConsumer reports whether a claim can be old enough for silentConsumer.
func (f *Facts) mayHaveSilentConsumer() bool {
	return f.InFlight > 0 && (!f.HasOldest || f.OldestAge >= BusyIdleAfter)
}

// silentConsumer reports consumers that hold messages but send no requests, even if other consumers work or nothing is ready.
func (d diagnosis) silentConsumer() *wire.Problem {
	silent := slices.DeleteFunc(d.ConsumerStatuses(), func(c wire.ConsumerStatus) bool { return !c.Silent })
	if len(silent) == 0 || d.stalledConsumer() != nil {
		return nil
	}
	worst := slices.MaxFunc(silent, byClaims)
	p := &wire.Problem{
		Code: wire.ProblemConsumerSilent, Severity: wire.SeverityInfo, Since: worst.LastSeenAt, Cause: d.describeConsumer(worst),
		Action: "If the consumer has crashed or hangs, restart it, and release its messages by their IDs: " +
			`"` + d.command("pending release") + ` ID...". ` +
			"If its work takes this long, use a shorter visibility timeout and extend the claims.",
		Command: d.command("pending list", "--state", "in-flight"),
	}
	for _, c := range silent {
		p.Messages += c.InFlight
	}
	if len(silent) > 1 {
		p.Cause += fmt.Sprintf(" It is one of %d silent consumers, which hold %d messages.", len(silent), p.Messages)
	}
	return p
}

// byClaims orders consumers by their claimed messages, and then by when they were seen.
func byClaims(a, b wire.ConsumerStatus) int {
	return cmp.Or(cmp.Compare(a.InFlight, b.InFlight), cmp.Compare(a.Expired, b.Expired), cmp.Compare(a.LastSeenAt, b.LastSeenAt))
}

// mainConsumer returns a sentence to append to a cause. It names the consumer with the most claims, or else the last one that
// was seen, and is empty if none is known.
func (d diagnosis) mainConsumer() string {
	consumers := d.ConsumerStatuses()
	if len(consumers) == 0 || d.Trigger != nil {
		return ""
	}
	return " " + d.describeConsumer(slices.MaxFunc(consumers, byClaims))
}

func (d diagnosis) describeConsumer(c wire.ConsumerStatus) string {
	var claims string
	switch {
	case c.InFlight > 0:
		claims = fmt.Sprintf(" holds %s, and", count(c.InFlight, "message"))
	case c.Expired > 0:
		claims = fmt.Sprintf(" held %s, and", count(c.Expired, "message"))
	}
	return fmt.Sprintf("Consumer %q%s was last seen %s ago.", c.Name, claims, FormatDuration(d.Now.Sub(c.LastSeenAt.Millis())))
}

// isPolling reports whether a consumer has lately polled without receiving the messages that have seemed claimable since the
// given time. They are then held back by something other than a lack of consumers.
func (d diagnosis) isPolling(since queue.Millis) bool {
	return slices.ContainsFunc(d.Consumers.Consumers, func(c presence.Consumer) bool {
		return c.EmptyPoll > since.Add(pollGrace) && d.Now.Sub(c.EmptyPoll) < IdleAfter+d.consumersLag
	})
}
