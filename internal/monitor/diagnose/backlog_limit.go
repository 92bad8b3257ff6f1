package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// nearlyFullShare is the share of a backlog limit from which there is a warning.
const nearlyFullShare = 0.8

const mostlyDelayedAction = "Raise the topic's --max-backlog-bytes, or cancel the delayed messages that are no longer needed. " +
	"They cannot be consumed before they are due, so give them a separate topic."

// backlogFull reports a subscription whose unfinished messages keep the topic at or near its limit.
func (d diagnosis) backlogFull() *wire.Problem {
	p := backlogProblem(d.Topic, d.Usage.Subscriptions[d.Subscription.Name], d.Usage.Delayed)
	if p != nil {
		p.Messages = d.unfinished()
		p.Action = backlogAction(d.Usage.Subscriptions[d.Subscription.Name], d.Usage.Delayed)
	}
	return p
}

// backlogAction advises a subscription whose backlog includes some delayed bytes. Raising the limit comes first, because it
// always works and loses nothing.
func backlogAction(bytes, delayed uint64) string {
	if isMostlyDelayed(bytes, delayed) {
		return mostlyDelayedAction
	}
	return "Raise the topic's --max-backlog-bytes, or let the consumers catch up. Handlers that send follow-up jobs to this topic cannot " +
		"finish while it is full, so send those to a separate topic. Purging, or deleting an unused subscription, makes room but drops messages."
}

func isMostlyDelayed(bytes, delayed uint64) bool { return delayed > bytes/2 }

// WithoutSubscriptions returns the problems of a topic that has no subscription.
func WithoutSubscriptions(t *record.Topic, usage quota.Usage, hasGroups bool) []wire.Problem {
	p := backlogProblem(t, usage.Bytes, usage.Delayed)
	if p == nil {
		return nil
	}
	if hasGroups {
		p.Cause += " The topic has no subscription, so the slowest reader group decides."
		p.Action = "Raise the topic's --max-backlog-bytes, start that group's readers, or delete the group if it is unused."
	} else {
		p.Cause += " The topic has no subscription, so all stored messages count."
		p.Action = "Raise the topic's --max-backlog-bytes, or subscribe and consume. Purging, or a shorter retention, makes room but drops messages."
	}
	if isMostlyDelayed(usage.Bytes, usage.Delayed) {
		p.Action = mostlyDelayedAction
	}
	return []wire.Problem{*p}
}

func backlogProblem(t *record.Topic, bytes, delayed uint64) *wire.Problem {
	limit := uint64(t.Config.MaxBacklogBytes)
	if limit == 0 || float64(bytes) < nearlyFullShare*float64(limit) || t.State != record.TopicOpen {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemBacklogFull, Severity: wire.SeverityError, Command: "spillway help topic update",
		Cause: fmt.Sprintf("The backlog of %s has reached the topic's limit of %s, so sends are refused.", siunit.Bytes(bytes), siunit.Bytes(limit)),
	}
	if bytes < limit {
		p.Code, p.Severity = wire.ProblemBacklogNearlyFull, wire.SeverityWarning
		p.Cause = fmt.Sprintf("The backlog of %s is close to the topic's limit of %s, at which sends are refused.", siunit.Bytes(bytes), siunit.Bytes(limit))
	}
	if delayed > 0 {
		p.Cause += fmt.Sprintf(" Delayed messages account for %s.", siunit.Bytes(delayed))
	}
	return p
}
