package diagnose

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// These rules report result and completion topics that accept no messages. As in destinations.go, their texts name no other
// topic, and their command shows the names that the caller may see.

// checkResultTopics sets f.ResultBlock, f.RefusedResults and f.CompletionBlock. Damage in those topics must not hide the subscription's status.
func (s *Service) checkResultTopics(ctx context.Context, m *catalog.Map, f *Facts) (err error) {
	f.ResultBlock, err = s.Results.Blocked(ctx, m, f.Subscription)
	if err == nil && f.ResultBlock == "" && f.InFlight > 0 {
		f.RefusedResults, err = s.Results.Refused(ctx, m, f.Subscription)
		f.RefusedResults = min(f.RefusedResults, f.InFlight) // other subscriptions may share the result topic
	}
	if err != nil && !queue.Is(err, queue.KindCorrupt) && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	f.CompletionBlock, _, err = s.Topics.ReferenceBlock(ctx, m, f.Subscription, record.RoleCompletion)
	if err != nil && !queue.Is(err, queue.KindCorrupt) {
		return err
	}
	return nil
}

// ResultBlocked returns the value of wire.SubscriptionStatus.ResultBlocked.
func (f *Facts) ResultBlocked() string {
	if f.RefusedResults > 0 {
		return wire.ResultStorageFull
	}
	return f.ResultBlock
}

func (d diagnosis) resultTopicUnusable() *wire.Problem {
	if d.RefusedResults > 0 {
		return &wire.Problem{
			Code: wire.ProblemResultTopicUnusable, Severity: wire.SeverityError, Messages: d.RefusedResults, Command: "spillway status",
			Cause:  fmt.Sprintf("The storage has no room for a result, which keeps %s from ending.", count(d.RefusedResults, "job")),
			Action: "Make room on the disk, or purge or delete a topic. Workers keep their claims, and store their results once those fit.",
		}
	}
	if d.ResultBlock == "" || d.End { // after the end, no result needs the topic
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemResultTopicUnusable, Severity: wire.SeverityWarning, Messages: d.unfinished(), Command: d.command("subscription show"),
		Cause: fmt.Sprintf("The result topic %s, so the subscription delivers nothing.", describeBlock(d.ResultBlock)),
	}
	switch d.ResultBlock {
	case wire.ResultTopicFull:
		p.Action = "Consume the results, or raise the result topic's --max-backlog-bytes. Deliveries resume by themselves."
		return p // this is backpressure, which is an error only once messages are late
	case wire.DeadLetterDeleted:
		p.Action = "Create the topic again, or set another one with --result-topic."
	case wire.DeadLetterFenced:
		p.Action = "Lift the fence, or set another topic with --result-topic."
	case wire.DeadLetterSuspended:
		p.Action = "Set --result-topic again, with rights that cover both topics."
	default:
		p.Action = "Set another topic with --result-topic."
	}
	if p.Messages > 0 {
		p.Severity = wire.SeverityError
	}
	return p
}

// describeBlock returns the predicate of a sentence about a topic that accepts no messages.
func describeBlock(block string) string {
	switch block {
	case wire.ResultTopicFull:
		return "has reached its backlog limit"
	case wire.DeadLetterDeleted:
		return "was deleted"
	case wire.DeadLetterSuspended:
		return "setting is suspended after a rename"
	}
	return "is " + block
}

func (d diagnosis) completionTopicUnusable() *wire.Problem {
	if d.CompletionBlock == "" || !d.Subscription.AwaitsAnnouncement() {
		return nil
	}
	state := describeBlock(string(d.CompletionBlock))
	p := &wire.Problem{
		Code: wire.ProblemCompletionTopicUnusable, Severity: wire.SeverityWarning, Command: d.command("subscription show"),
		Cause: fmt.Sprintf("The completion topic %s, so the end will not be announced.", state),
	}
	if d.End {
		p.Severity = wire.SeverityError
		p.Cause = fmt.Sprintf("All jobs are finished, but the completion topic %s, so the end has not been announced.", state)
	}
	switch string(d.CompletionBlock) {
	case wire.DeadLetterDeleted:
		p.Action = "Create the completion topic again."
	case wire.DeadLetterFenced:
		p.Action = "Lift the fence of the completion topic."
	case wire.DeadLetterSuspended:
		p.Action = "Rename the topic back, or repeat completion_topic in a PATCH of the subscription, with rights that cover both topics."
	default:
		p.Action = "Delete the completion topic and create it again, because the setting cannot be changed."
	}
	return p
}
