package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The thresholds from which a symptom is shown. They do not decide its severity: see harm.go.
const (
	// IdleAfter is how long messages must have been claimable, without any claim, for the consumers to count as absent. It is
	// longer than the longest long poll.
	IdleAfter = 30 * time.Second
	// BusyIdleAfter replaces IdleAfter while messages are in flight, because their consumer may only be slow.
	BusyIdleAfter = 2 * time.Minute
	// TriggerIdleAfter replaces IdleAfter for a trigger, in addition to its batch window. On AWS, a lost wake-up is repeated
	// only by the next periodic run.
	TriggerIdleAfter = 2 * time.Minute
	// retryGrace is how long a consumer may take to notice that a retry is due. Until then, the retry explains why the
	// messages behind it were not claimed.
	retryGrace = 10 * time.Second
	// triggerFailureTTL is how long a trigger's last failure is reported while no message is unfinished.
	triggerFailureTTL = 5 * time.Minute
)

// diagnosis applies the rules to a subscription. Each rule returns nil if its problem is absent.
type diagnosis struct {
	*Facts
	// topic is the name by which the caller knows the topic, and scope limits the other names that it may see.
	topic string
	scope record.Scope
}

// Problems returns a subscription's problems: errors, warnings and then explanations, with causes before their consequences.
// Their commands use topicName, and name no other topic that is outside scope.
func Problems(f *Facts, topicName string, scope record.Scope) []wire.Problem {
	d := diagnosis{f, topicName, scope}
	var problems []wire.Problem
	for _, p := range []*wire.Problem{
		d.paused(), d.unconfirmed(), d.unreadable(), d.wrongClock(), combine(d.deadLetterQueueUnusable(), d.deadLetterUnusable()),
		d.resultTopicUnusable(), d.completionTopicUnusable(), d.backfillInterrupted(),
		cmp.Or(d.destinationUnusable(), d.triggerFailing()), cmp.Or(d.jobsNotStarting(), d.jobsTimingOut()), d.jobInterrupted(), d.noConsumer(), d.stalledConsumer(),
		d.handlerOverdue(), d.silentConsumer(), d.keyBlocked(), cmp.Or(d.keyHeld(), d.messageHeld()), d.inFlightLimit(), d.backoff(), d.deadLetters(),
		d.rateLimited(), d.fallingBehind(), d.backlogFull(), d.retention(), d.retentionHeld(), d.dropped(), d.cursorAhead(),
	} {
		if p != nil {
			problems = append(problems, *p)
		}
	}
	problems = d.applyHarm(problems)
	order := []string{wire.SeverityError, wire.SeverityWarning, wire.SeverityInfo}
	slices.SortStableFunc(problems, func(a, b wire.Problem) int { return slices.Index(order, a.Severity) - slices.Index(order, b.Severity) })
	return problems
}

func (d diagnosis) isPaused() bool { return d.TopicPaused || d.Subscription.Paused }

// isStopped reports whether claims return nothing, whatever the consumers do.
func (d diagnosis) isStopped() bool { return d.isPaused() || d.ResultBlock != "" }

func (d diagnosis) unfinished() uint64 { return d.Ready + d.InFlight + d.Delayed }

// readyCount formats the number of ready messages.
func (d diagnosis) readyCount() string {
	if d.ReadyIsUpperBound() {
		return "at most " + count(d.Ready, "message")
	}
	return count(d.Ready, "message")
}

// command returns a command line whose arguments are the topic and the subscription.
func (d diagnosis) command(name string, flags ...string) string {
	return commandLine(name, []string{d.topic, d.Subscription.Name}, flags...)
}

func (d diagnosis) paused() *wire.Problem {
	if !d.isPaused() {
		return nil
	}
	what, command := "subscription", d.command("subscription resume")
	if d.TopicPaused {
		what, command = "topic", commandLine("topic resume", []string{d.topic})
	}
	p := &wire.Problem{
		Code: wire.ProblemPaused, Severity: wire.SeverityInfo, Messages: d.Ready, Command: command,
		Cause:  fmt.Sprintf("The %s is paused, with %s ready.", what, d.readyCount()),
		Action: fmt.Sprintf("Resume the %s.", what),
	}
	if d.TopicPaused && d.Subscription.Paused {
		p.Action = "Resume the topic, and then the subscription, which is paused too."
	}
	return p
}

func (d diagnosis) unreadable() *wire.Problem {
	p := &wire.Problem{Code: wire.ProblemUnreadable, Severity: wire.SeverityError, Messages: d.Unreadable}
	switch {
	case len(d.DamagedRecords) > 0:
		p.Cause = fmt.Sprintf("Stored records are damaged, or were written by a newer version: %s. The counts are incomplete.",
			describeRecords(d.DamagedRecords))
		p.Action = "Run fsck on the server's storage to see what is affected. Then restore a backup, or run fsck --repair."
		p.Command = "spillway help fsck"
	case d.DamagedSegments > 0:
		p.Cause = fmt.Sprintf("The stored records of %s are damaged, or were written by a newer version. The counts are incomplete.",
			count(d.DamagedSegments, "segment"))
		p.Action = "Run fsck on the server's storage to find the records, and restore a backup if it cannot repair them."
		p.Command = "spillway help fsck"
	case d.Unreadable > 0:
		p.Cause = fmt.Sprintf("The stored data of %s is missing or damaged.", count(d.Unreadable, "message"))
		p.Action = "Restore the data from a backup, or skip the messages. Fsck lists the damaged objects."
		p.Command = d.command("pending list", "--state", "waiting")
	default:
		return nil
	}
	return p
}

func (d diagnosis) deadLetterUnusable() *wire.Problem {
	if d.DeadLetterBlock == "" {
		return nil
	}
	state, visible := "is "+string(d.DeadLetterBlock), d.scope.Covers(d.DeadLetterName)
	p := &wire.Problem{
		Code: wire.ProblemDeadLetterUnusable, Severity: wire.SeverityWarning, Messages: d.Exhausted,
		Action: "Set another dead-letter topic with --dead-letter-topic.", Command: "spillway help subscription update",
	}
	switch d.DeadLetterBlock {
	case topics.DeadLetterDeleted:
		state = "was deleted"
		if visible {
			p.Action, p.Command = "Create the topic again, or set another one.", commandLine("topic create", []string{d.DeadLetterName})
		}
	case topics.DeadLetterFenced:
		if visible {
			p.Action, p.Command = "Lift the fence, or set another topic.", commandLine("topic fence", []string{d.DeadLetterName}, "--lift")
		}
	case topics.DeadLetterSuspended:
		state = "setting is suspended after a rename"
		p.Action = "Set the dead-letter topic again, with a token that covers both topics."
	case topics.DeadLetterSealed:
	}
	p.Cause = fmt.Sprintf("The dead-letter topic %s. Messages that fail %s will be stuck.", state, count(d.Subscription.MaxDeliveries, "time"))
	if d.Exhausted > 0 {
		p.Severity = wire.SeverityError
		p.Cause = fmt.Sprintf("The dead-letter topic %s, so %s cannot be moved to it.", state, count(d.Exhausted, "failed message"))
	}
	return p
}

func (d diagnosis) triggerFailing() *wire.Problem {
	if d.Trigger == nil {
		return nil
	}
	h := &d.Trigger.Health
	p := &wire.Problem{
		Code: wire.ProblemTriggerFailing, Severity: wire.SeverityInfo, Messages: d.unfinished(), Command: d.command("trigger show"),
	}
	relevant := d.unfinished() > 0 || d.Now.Sub(h.LastFailure) < triggerFailureTTL
	switch idle := d.idleSince(TriggerIdleAfter + d.Trigger.BatchWindow); {
	case d.Trigger.Suspension == trigger.SuspendedInCopy:
		p.Cause = "The trigger is suspended, because this deployment is a copy."
		p.Action, p.Command = "Its messages wait. The status of the deployment shows how to resume it.", "spillway status"
	case d.Trigger.Suspension == trigger.SuspendedByRevocation:
		p.Severity = wire.SeverityError
		p.Cause = "The trigger is suspended, because the token or key that set it was revoked, or no longer covers the topic."
		p.Action = "Check its target. Then add the trigger again, or remove it."
	case d.Trigger.Suspension == trigger.SuspendedUnverified:
		p.Severity = wire.SeverityWarning
		p.Cause = "The subscription's messages wait, because the keys cannot be read, and the one that made it may have been removed."
		p.Action = "Check that the secret of sqsKeys is valid, and that the functions consume and leader may read it. Their logs have the error."
	case d.Trigger.Suspension == trigger.SuspendedByRename:
		p.Severity = wire.SeverityError // it never resumes by itself
		p.Cause = "The trigger is suspended, because its topic was renamed out of the prefixes of the token that set it."
		p.Action = "Add the trigger again, with a token that covers the topic's name."
	case h.Failures > 0 && relevant:
		failures := max(h.Failures, int(d.MostFailures))
		p.Cause = fmt.Sprintf("The trigger's target has failed at least %s, most recently %s ago.",
			count(failures, "time"), FormatDuration(d.Now.Sub(h.LastFailure)))
		p.Action = "Read the last error and fix the target. The trigger retries by itself."
		if d.Trigger.Config.Topic != "" {
			p.Action = "Check that the destination exists under the name in the trigger, is neither sealed nor fenced, and accepts " +
				"messages of this size. The last error has the reason, and forwarding resumes by itself."
		}
	case h.RetryAt > d.Now && relevant:
		p.Cause = fmt.Sprintf("The trigger's target is overloaded. The next call is in %s.", FormatDuration(h.RetryAt.Sub(d.Now)))
		p.Action = "Give the target more capacity, or lower the trigger's concurrency."
	case idle != 0 && (d.InFlight == 0 || d.isAsync() && d.hasUnusedConcurrency()) && !d.recentlyWaitedForJobs():
		p.Since = wire.Time(idle)
		p.Cause = fmt.Sprintf("The trigger has not called its target for %s, with %s ready.",
			FormatDuration(d.Now.Sub(idle)), d.readyCount())
		p.Action = "Check that a server or the dispatcher function is running, and read its log."
	default:
		return nil
	}
	return p
}

// idleSince returns since when messages have been claimable without anybody claiming them, if that is at least the given
// time ago. Otherwise it returns 0.
func (d diagnosis) idleSince(threshold time.Duration) queue.Millis {
	claimable := d.claimableByKey()
	if claimable == 0 || d.isStopped() || d.RetryDueSince != 0 && d.Now.Sub(d.RetryDueSince) < retryGrace {
		return 0
	}
	since := max(claimable, d.Rate.AllowedAt, d.unlessFuture(d.LastClaim), d.started(), d.unlessFuture(d.Topic.Resumed()))
	if !d.isLate() { // the last change may have been a resume, after which the consumers need time to claim
		since = max(since, d.unlessFuture(d.Subscription.Modified))
	}
	if d.Now.Sub(since) < threshold || d.isPolling(since) {
		return 0
	}
	return since
}

// claimableByKey is ClaimableSince without the messages that are known to wait for others of their key.
func (d diagnosis) claimableByKey() queue.Millis {
	if keys := cmp.Or(d.Inspection.Keys, d.Inspection.Held); keys != nil {
		return keys.ClaimableSince
	}
	return d.ClaimableSince
}

func (d diagnosis) noConsumer() *wire.Problem {
	since := d.idleSince(IdleAfter)
	if since == 0 && d.ExpiredUnread > 0 && !d.isStopped() && d.Now.Sub(d.LastClaim) >= IdleAfter {
		since = max(d.LastClaim, d.started()) // with a short time to live, no message waits for long
	}
	if since == 0 || d.InFlight > 0 || d.Trigger != nil || d.DamagedSegments > 0 { // claims fail on damaged records
		return nil
	}
	if d.LastClaim == 0 && d.ExpiredUnread == 0 { // resuming the topic delays the problem, but does not shorten the time without a claim
		since = max(d.ClaimableSince, d.started())
	}
	waiting, idle := d.Ready+d.Exhausted, d.Now.Sub(cmp.Or(d.unlessFuture(d.LastClaim), since))
	since = max(since, d.unlessFuture(d.Subscription.Modified)) // before a resume, no consumer could claim
	p := &wire.Problem{
		Code: wire.ProblemNoConsumer, Severity: wire.SeverityInfo, Messages: waiting, Since: wire.Time(since),
		Cause: fmt.Sprintf("No consumer has claimed for %s, with %s to process.", FormatDuration(idle), count(waiting, "message")),
		Action: "Start a consumer, or check the log of the one that should be running. If it runs on a schedule, " +
			"set --max-latency to more than its interval. Delete the subscription if it is unused.",
	}
	switch {
	case d.Expired > 0:
		p.Cause += fmt.Sprintf(" The claims on %s expired without an acknowledgement.", count(d.Expired, "message"))
		p.Action = "The consumer has probably crashed or hangs. Check its log and restart it."
		p.Command = d.command("pending list")
	case d.DeadLetters:
		p.Cause = fmt.Sprintf("The subscription holds %s.", count(waiting, "dead letter"))
		p.Action = "Find out why they failed. Then redrive or discard them."
		p.HoldsDeadLetters = true
		p.Command = commandLine("dead-letters", []string{d.topic}, "--subscription", d.Subscription.Name, "--by-pattern")
	}
	p.Cause += d.mainConsumer()
	return p
}

// stalledConsumer reports consumers that hold claims but take no further messages. With a long visibility timeout, a dead
// consumer would otherwise go unnoticed until its claims expire.
func (d diagnosis) stalledConsumer() *wire.Problem {
	since := d.idleSince(BusyIdleAfter)
	if since == 0 || d.InFlight == 0 || d.HeldByLimit > 0 || d.Trigger != nil || d.DamagedSegments > 0 {
		return nil
	}
	return &wire.Problem{
		Code: wire.ProblemNoConsumer, Severity: wire.SeverityInfo, Messages: d.Ready, Since: wire.Time(since),
		Cause: fmt.Sprintf("No consumer has claimed for %s, with %s ready and %d still in flight.",
			FormatDuration(d.Now.Sub(cmp.Or(d.unlessFuture(d.LastClaim), since))), count(d.Ready, "message"), d.InFlight) + d.mainConsumer(),
		Action:  "If the consumers have stopped, restart them and release their messages. If they are only slow, add more of them.",
		Command: d.command("pending list", "--state", "in-flight"),
	}
}

func (d diagnosis) keyBlocked() *wire.Problem {
	keys, sub := d.Inspection.Keys, d.Subscription
	if keys == nil || keys.Holder == nil {
		return nil
	}
	args := []string{d.topic, sub.Name, keys.Holder.ID.String()}
	// Operators paste the command, so it must never be one that discards the message.
	p := &wire.Problem{
		Code: wire.ProblemKeyBlocked, Severity: wire.SeverityInfo, Messages: keys.Blocked, Cause: keyBlockedCause(keys),
		Command: commandLine("pending show", args),
	}
	const lastResort = ` As a last resort, "pending skip" discards the message.`
	switch {
	case sub.DeadLetters() && d.DeadLetterBlock == "":
		p.Action = fmt.Sprintf("Fix the cause of the failure, or move the message to the dead-letter topic now. It moves by itself after %s.",
			count(sub.MaxDeliveries, "attempt"))
		p.Command = commandLine("pending dead-letter", args)
	case sub.DeadLetters():
		p.Action = "Fix the cause of the failure, or make the dead-letter topic usable, which keeps the message." + lastResort
	case sub.Trigger != nil && sub.Trigger.SNS.Protocol != "":
		p.Action = "Fix the subscriber. A RedrivePolicy keeps the messages that cannot be delivered." + lastResort
	default:
		dead := d.topic[:min(len(d.topic), queue.MaxNameBytes-len(".dead"))] + ".dead"
		p.Command = commandLine("topic create", []string{dead}) + " && " +
			d.command("subscription update", "--dead-letter-topic", dead, "--max-deliveries", "5") + " && " + commandLine("pending dead-letter", args)
		p.Action = "Fix the cause of the failure, or add a dead-letter topic and move the message to it." + lastResort
	}
	return p
}

func keyBlockedCause(keys *backlog.BlockedKeys) string {
	failed, blocked := "has failed "+count(keys.HolderFailures, "time"), count(keys.Blocked, "later message")
	if keys.HolderFailures == 0 {
		failed = "was postponed" // it was released with a delay, and the delivery did not count
	}
	if keys.Partial {
		blocked = "at least " + blocked
	}
	switch {
	case keys.Holders > 1:
		return fmt.Sprintf("%d failing messages hold back %s. One of them is %s, which %s.", keys.Holders, blocked, keys.Holder.ID, failed)
	case keys.HoldsSuccessors:
		return fmt.Sprintf("Message %s %s, and holds back %s. Its segment was replaced, so other keys wait too.", keys.Holder.ID, failed, blocked)
	}
	return fmt.Sprintf("Message %s %s, and holds back %s of its key.", keys.Holder.ID, failed, blocked)
}

func (d diagnosis) inFlightLimit() *wire.Problem {
	if d.HeldByLimit == 0 || d.isStopped() {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemInFlightLimit, Severity: wire.SeverityInfo, Messages: d.HeldByLimit,
		Cause: fmt.Sprintf("The limit of %s in flight per segment is reached, with %d more ready.",
			count(d.Subscription.MaxInFlight, "message"), d.HeldByLimit),
		Action:  "If the consumers have stopped, release their messages. If they are working, raise max_in_flight.",
		Command: d.command("pending list", "--state", "in-flight"),
	}
	if idle := d.Now.Sub(d.LastClaim); d.LastClaim != 0 && idle >= IdleAfter && !d.isAsync() {
		p.Since, p.Command = wire.Time(d.LastClaim), d.command("pending release", "--all")
		p.Cause += fmt.Sprintf(" The last claim was %s ago.", FormatDuration(idle))
	}
	ends := FormatDuration(d.FirstClaimEnd.Sub(d.Now))
	if last := FormatDuration(d.LastClaimEnd.Sub(d.Now)); last != ends {
		ends += " to " + last
	}
	p.Cause += fmt.Sprintf(" The claims expire in %s.", ends) + d.mainConsumer()
	return p
}

// jobInterrupted is a warning by itself, because nothing else ends such a job: its deliveries do not count.
func (d diagnosis) jobInterrupted() *wire.Problem {
	if d.Interrupted == 0 {
		return nil
	}
	return &wire.Problem{
		Code: wire.ProblemJobInterrupted, Severity: wire.SeverityWarning, Messages: d.Interrupted, Command: d.command("pending list"),
		Cause: fmt.Sprintf("Stops keep interrupting %s, up to %s in a row. That uses up no attempt, but the work starts again each time.",
			count(d.Interrupted, "job"), count(d.MostInterruptions, "time")),
		Action: "Give a stopping worker more time before it is killed, stop it less often, or split the jobs. " +
			"If a trigger's calls outlast the restarts of the server, make the trigger asynchronous.",
	}
}

func (d diagnosis) backoff() *wire.Problem {
	if d.Failing == 0 {
		return nil
	}
	if holder, failing := d.MessageOf(wire.ProblemKeyBlocked), d.Inspection.Failing; d.Failing == 1 && holder != nil && failing != nil &&
		holder.ID == failing.ID {
		return nil // keyBlocked reports the only failing message
	}
	p := &wire.Problem{Code: wire.ProblemBackoff, Severity: wire.SeverityInfo, Messages: d.Failing}
	if d.BackingOff > 0 {
		p.Cause = fmt.Sprintf("Backoff delays %s. The next attempt is in %s.",
			count(d.BackingOff, "failed message"), FormatDuration(d.NextAttempt.Sub(d.Now)))
		p.Action = "Fix the cause of the failures. Then wait, or retry the messages now."
		p.Command = d.command("pending retry", "--all")
		return p
	}
	p.Cause = fmt.Sprintf("The delivery of %s keeps failing, up to %s so far.", count(d.Failing, "message"), count(d.MostFailures, "time"))
	p.Action = "Fix the cause of the failures, or skip the messages. A backoff and a dead-letter topic limit the retries."
	p.Command = d.command("pending list")
	return p
}
