package diagnose

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// advanceTrigger returns the loss with the trigger's current count of drops or dead letters.
func (l Loss) advanceTrigger(drops record.TriggerDrops, now queue.Millis) Loss {
	switch {
	case drops.Messages < l.Total, drops.Last.Sub(l.At) >= trigger.StateTTL:
		l.Dismissed = 0 // the count may have expired and started again
	case drops.Messages > l.Total && now.Sub(l.At) >= reportFor:
		l.Dismissed = l.Total
	}
	return Loss{Total: drops.Messages, At: drops.Last, Since: l.episodeUntil(drops.Last), Dismissed: l.Dismissed}
}

func (d diagnosis) droppedByTrigger() *wire.Problem {
	lost := d.TriggerLoss.recent(d.Now)
	if lost == 0 {
		return nil
	}
	// The overview shares this text among callers, so it must name no topic.
	reason := record.NoTopics.RedactText(d.Trigger.Health.Drops.Reason)
	p := d.withDismissal(&wire.Problem{
		Code: wire.ProblemDropped, Messages: lost, Severity: d.lossSeverity(d.TriggerLoss.Since, d.TriggerLoss.At, d.Trigger.Health.LastSuccess),
		Cause:  fmt.Sprintf("The subscription has dropped %s that it could not deliver. The last reason: %s.", count(lost, "message"), reason),
		Action: d.replayAdvice() + " A RedrivePolicy keeps such messages in a dead-letter queue.",
	})
	switch {
	case !d.canReplay():
	case d.Trigger.Health.MaybeReplayed:
		p.Action += " The command for the seek is: " + d.replayCommand()
	default:
		p.Command = d.replayCommand()
	}
	return p
}

func (d diagnosis) replayCommand() string {
	return trigger.ReplayCommand(d.topic, d.Subscription.Name, d.Trigger.Health.ReplayFrom)
}

// finishedRetention returns the age up to which the topic keeps finished messages, or 0 if that is unlimited.
func (d diagnosis) finishedRetention() time.Duration {
	r := d.Topic.Config.Retention
	return min(cmp.Or(r.Consumed, r.Age), cmp.Or(r.Age, r.Consumed))
}

// canReplay reports whether a seek may recover messages that the trigger has dropped.
func (d diagnosis) canReplay() bool {
	h, kept := &d.Trigger.Health, d.finishedRetention()
	return h.ReplayFrom != 0 && (kept == 0 || d.Now.Sub(h.Drops.Last) < kept)
}

func (d diagnosis) replayAdvice() string {
	advice, kept := "Fix the endpoint", d.finishedRetention()
	switch {
	case d.Trigger.Health.ReplayFrom == 0:
		return "A seek has moved the subscription since, and nothing was dropped after that. If it went back to these messages, the recovery is done."
	case !d.canReplay():
		return fmt.Sprintf("Fix the endpoint, and publish the messages again if you need them: the topic keeps them for only %s.", FormatDuration(kept))
	case d.Trigger.Health.MaybeReplayed:
		advice = "The subscription has changed since. If that was a seek back to these messages, the recovery is done. Otherwise fix the endpoint"
	}
	advice += ", and then seek the subscription back to recover the messages. That also repeats those delivered or redriven since."
	if d.Subscription.OrderedByKey() {
		advice += " The recovered messages arrive after the later ones of their group that were already delivered."
	}
	if kept > 0 {
		advice += fmt.Sprintf(" The topic keeps a dropped message until it is %s old.", FormatDuration(kept))
	}
	return advice
}

// withDismissal adds how the problem ends.
func (d diagnosis) withDismissal(p *wire.Problem) *wire.Problem {
	p.Action += " This problem is shown for a day, or until you dismiss it."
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
