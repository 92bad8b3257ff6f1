package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// handlerOverdue reports handlers that, according to their consumers, have ignored their timeout.
func (d diagnosis) handlerOverdue() *wire.Problem {
	if d.Overdue == 0 {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemHandlerOverdue, Severity: wire.SeverityWarning, Messages: d.Overdue,
		Cause:   "A handler has ignored its timeout, and keeps its message and a slot of its consumer.",
		Action:  "Restart the consumer, which runs the message again, and make the handler stop when it is cancelled. " + d.endHeldAdvice(),
		Command: d.command("pending list", "--state", "in-flight"),
	}
	if held := d.Inspection.Overdue; held != nil {
		p.Cause = fmt.Sprintf("The handler of message %s has ignored its timeout, and keeps the message and a slot of its consumer.", held.ID) +
			d.describeHolder(held)
		p.Command = commandLine("pending show", []string{d.topic, d.Subscription.Name, held.ID.String()})
	}
	if d.Overdue > 1 {
		p.Cause += fmt.Sprintf(" It is one of %d overdue handlers.", d.Overdue)
	}
	return p
}

// endHeldAdvice says how to get past a message whose handler hangs. In a job queue a skip is a cancel, which waits for the handler.
func (d diagnosis) endHeldAdvice() string {
	commands := `"pending dead-letter" or "pending skip"`
	switch hasTopic := d.Subscription.DeadLetterTopic != ""; {
	case d.Subscription.JobQueue && !hasTopic:
		return "A cancel is not enough, because it waits for the handler."
	case d.Subscription.JobQueue:
		commands = `"pending dead-letter"`
	case !hasTopic:
		commands = `"pending skip"`
	}
	if d.Subscription.TracksKeys() {
		return "To let its key move on without a restart, end this message with " + commands + "."
	}
	return "To give up on this message, end it with " + commands + "."
}
