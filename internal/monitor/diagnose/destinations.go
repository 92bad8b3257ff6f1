package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// These rules report a trigger's unusable destinations before a message needs them. Their texts name no other topic, so
// every caller may see them. Their command shows the names that are within the caller's prefixes.

// destinationUnusable takes precedence over triggerFailing, which has the same code.
func (d diagnosis) destinationUnusable() *wire.Problem {
	rejection := d.Destination.Rejection
	if rejection == "" {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemTriggerFailing, Severity: wire.SeverityError, Messages: d.unfinished(), Command: d.command("trigger show"),
	}
	if !d.Destination.Queue {
		p.Cause = fmt.Sprintf("The trigger's destination %s. Messages wait in the subscription.", rejection)
		p.Action = "Create or repair the destination, or set another one. Forwarding resumes by itself."
		if p.Messages == 0 {
			p.Severity = wire.SeverityWarning
		}
		return p
	}
	if !d.Destination.Damaged && d.droppedByTrigger() != nil {
		p.Severity = wire.SeverityInfo // it explains the loss, which is the error
	}
	consequence := "will be dropped"
	switch {
	case d.Destination.Damaged:
		consequence = "wait in the subscription"
	case d.DeadLetterQueue.Topic != nil:
		consequence = "will go to the dead-letter queue"
	}
	p.Cause = fmt.Sprintf("The subscribed queue %s. Its messages %s.", rejection, consequence)
	p.Action = "Create or repair the queue, or unsubscribe it. Pausing the subscription keeps its messages until then."
	if d.isPaused() {
		p.Cause = fmt.Sprintf("The subscribed queue %s. Once deliveries resume, its messages %s.", rejection, consequence)
		p.Action = "Create or repair the queue before you resume deliveries, or unsubscribe it."
	}
	return p
}

func (d diagnosis) deadLetterQueueUnusable() *wire.Problem {
	if d.DeadLetterQueue.Rejection == "" {
		return nil
	}
	consequence := "dropped"
	if d.DeadLetterQueue.Damaged {
		consequence = "stuck"
	}
	return &wire.Problem{
		Code: wire.ProblemDeadLetterUnusable, Severity: wire.SeverityWarning, Command: d.command("trigger show"),
		Cause:  fmt.Sprintf("The dead-letter queue %s. Undeliverable messages will be %s.", d.DeadLetterQueue.Rejection, consequence),
		Action: "Create or repair that queue, or set another one in the subscription's RedrivePolicy.",
	}
}
