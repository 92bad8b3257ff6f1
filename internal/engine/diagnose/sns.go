package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// NoTopics is a scope that covers no valid name.
const NoTopics record.Scope = "~"

// advanceTrigger returns the loss with the trigger's current count of drops or dead letters.
func (l Loss) advanceTrigger(drops record.TriggerDrops, now queue.Millis) Loss {
	switch {
	case drops.Messages < l.Total, drops.Last.Sub(l.At) >= trigger.StateTTL:
		l.Dismissed = 0 // the count may have expired and started again
	case drops.Messages > l.Total && now.Sub(l.At) >= reportFor:
		l.Dismissed = l.Total
	}
	return Loss{Total: drops.Messages, At: drops.Last, Dismissed: l.Dismissed}
}

func (d diagnosis) droppedByTrigger() *wire.Problem {
	lost := d.TriggerLoss.recent(d.Now)
	if lost == 0 {
		return nil
	}
	// The overview shares this text among callers, so it must name no topic.
	reason := NoTopics.RedactText(d.Trigger.Health.Drops.Reason)
	return d.withDismissal(&wire.Problem{
		Code: wire.ProblemDropped, Severity: wire.SeverityError, Messages: lost,
		Cause:  fmt.Sprintf("The subscription has dropped %s that it could not deliver. The last reason: %s.", count(lost, "message"), reason),
		Action: "Fix the endpoint, or unsubscribe it. A RedrivePolicy keeps such messages in a dead-letter queue.",
	})
}

func (d diagnosis) deadLettersOfTrigger() *wire.Problem {
	moved := d.TriggerDeadLetters.recent(d.Now)
	if moved == 0 {
		return nil
	}
	dead := d.Trigger.Health.DeadLetters
	return d.withDismissal(&wire.Problem{
		Code: wire.ProblemDeadLetters, Severity: wire.SeverityWarning, Messages: moved,
		Cause: fmt.Sprintf("The subscription has moved %s to the queue of its RedrivePolicy, most recently %s ago. The last reason: %s.",
			count(moved, "undeliverable message"), FormatDuration(d.Now.Sub(dead.Last)), NoTopics.RedactText(dead.Reason)),
		Action: "Fix the endpoint, or unsubscribe it. Then receive the messages from that queue, because the subscription does not retry them.",
	})
}

// withDismissal adds how the problem ends.
func (d diagnosis) withDismissal(p *wire.Problem) *wire.Problem {
	p.Action += " This problem is shown for a day"
	if d.NoHistory {
		p.Action += ". Below format level 4, it cannot be dismissed."
		return p
	}
	p.Action += ", or until you dismiss it."
	p.Command = commandLine("subscription dismiss", []string{d.topic, d.Subscription.Name, p.Code})
	return p
}

func (d diagnosis) unconfirmed() *wire.Problem {
	if d.Trigger == nil || !d.Trigger.PendingConfirmation {
		return nil
	}
	return &wire.Problem{
		Code: wire.ProblemUnconfirmed, Severity: wire.SeverityWarning, Since: wire.Time(d.Trigger.Created),
		Cause:  "The endpoint has not confirmed its SNS subscription, so it receives no notifications.",
		Action: "Make the endpoint request the SubscribeURL of its confirmation message. To send that message again, repeat Subscribe.",
	}
}
