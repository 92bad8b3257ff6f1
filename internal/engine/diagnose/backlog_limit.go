package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/engine/quota"
	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// nearlyFullShare is the share of a backlog limit from which there is a warning.
const nearlyFullShare = 0.8

// backlogFull reports a subscription whose unfinished messages keep the topic at or near its limit.
func (d diagnosis) backlogFull() *wire.Problem {
	p := backlogProblem(d.Topic, d.Usage.Subscriptions[d.Subscription.Name], d.Usage.Delayed)
	if p != nil {
		p.Messages = d.unfinished()
		p.Action = "Consume or purge the messages, delete the subscription if it is unused, or raise the topic's --max-backlog-bytes."
	}
	return p
}

// WithoutSubscriptions returns the problems of a topic that has no subscription.
func WithoutSubscriptions(t *record.Topic, usage quota.Usage, hasGroups bool) []wire.Problem {
	p := backlogProblem(t, usage.Bytes, usage.Delayed)
	if p == nil {
		return nil
	}
	if hasGroups {
		p.Cause += " The topic has no subscription, so the slowest reader group decides."
		p.Action = "Start that group's readers, delete the group if it is unused, or raise the topic's --max-backlog-bytes."
		return []wire.Problem{*p}
	}
	p.Cause += " The topic has no subscription, so all stored messages count."
	p.Action = "Subscribe and consume, purge the topic, shorten its retention, or raise its --max-backlog-bytes."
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
