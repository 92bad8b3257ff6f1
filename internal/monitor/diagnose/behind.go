package diagnose

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// A subscription may be falling behind once minBacklog messages are ready, and the oldest has waited for behindAfter.
	minBacklog  = 10
	behindAfter = time.Minute
	// minRateWindow is the shortest time over which rates are computed. Sampling begins that long before behindAfter.
	minRateWindow = 30 * time.Second
	// catchUpWithin is how soon a shrinking backlog must be gone to count as a short burst.
	catchUpWithin = 30 * time.Minute
	// maxTrendWindow is the longest time over which the trend of a backlog is measured. It spans several long jobs.
	maxTrendWindow = 15 * time.Minute
	// minDrainShare is by how much more must be finished than arrives for a backlog to drain. A smaller difference is noise.
	minDrainShare = 0.05
)

// Flow counts the messages that entered and left a subscription during Window, which is 0 if they are not known.
type Flow struct {
	Window            time.Duration
	Arrived, Finished uint64
	// MoreFailing is by how much the number of failing messages has grown.
	MoreFailing uint64
}

// drains reports whether the backlog has shrunk, and will not leave many failing messages behind.
func (f Flow) drains() bool {
	return float64(f.Finished) > float64(f.Arrived)*(1+minDrainShare) && f.MoreFailing*minorShare <= f.Finished
}

// grows reports whether clearly more has arrived than was finished. Long jobs finish in waves, so a small difference is noise.
func (f Flow) grows() bool { return f.Arrived > f.Finished+f.Finished/4+1 }

// trendWindow returns the time over which the trend of the backlog is measured.
func (d diagnosis) trendWindow() time.Duration {
	window := max(minRateWindow, min(d.baseLatency(), maxTrendWindow))
	if job := d.jobDuration(); job > 0 { // the window must include the end of a job, which may have run on after the last check
		return max(window, job+jobWaitMemory)
	}
	return window
}

// usableSamples omits the samples of an earlier backlog, and those from before a seek, a pause or a truncation.
func usableSamples(f *Facts, e *backlog.Examination, samples []backlog.Sample) []backlog.Sample {
	d := diagnosis{Facts: f}
	// Only the newest sample must be of the current backlog. The others passed this check when it was stored, and may be older
	// than every message by now, because a slow consumer advances too.
	maxAge := max(f.OldestAge, historyInterval) + historyInterval
	if d.expired().Messages > 0 { // their share spans several backlogs, and without samples a small one is an error
		maxAge = max(maxAge, maxTrendWindow)
	}
	if len(samples) == 0 || f.Now.Sub(samples[0].At) > maxAge {
		return nil
	}
	from := max(d.unlessFuture(f.Subscription.Modified), d.unlessFuture(f.Topic.Modified))
	return slices.DeleteFunc(samples, func(s backlog.Sample) bool {
		return s.At < from || s.At > f.Now.Add(historyInterval) || !e.Comparable(s)
	})
}

// flowSince compares the current sample with the newest one that is at least span old, or else with the oldest one.
// It also returns that sample, or zero.
func flowSince(samples []backlog.Sample, current backlog.Sample, span time.Duration) (flow Flow, earlier backlog.Sample) {
	for _, s := range samples {
		if window := current.At.Sub(s.At); flow.Window < span && window >= minRateWindow && current.Appended >= s.Appended {
			arrived := current.Appended - s.Appended
			flow = Flow{window, arrived, excess(s.Unfinished+arrived, current.Unfinished), excess(current.Failing, s.Failing)}
			earlier = s
		}
	}
	return flow, earlier
}

// withSample adds the current sample to the earlier ones, newest first. It keeps the last one, and a few that span the window.
func withSample(earlier []backlog.Sample, current backlog.Sample, window time.Duration) []backlog.Sample {
	if i := slices.IndexFunc(earlier, func(s backlog.Sample) bool { return current.At.Sub(s.At) >= window }); i >= 0 {
		earlier = earlier[:i+1]
	}
	samples := append([]backlog.Sample{current}, earlier...)
	if len(samples) > 2 {
		samples[2] = samples[2].PositionOnly() // only recent samples need more, and the history must fit into maxHistoryBytes
	}
	if len(samples) > 3 && samples[2].At.Sub(samples[3].At) < window/2 {
		return slices.Delete(samples, 2, 3)
	}
	return samples
}

// lag returns how long working consumers have left a message waiting. It is 0 if another problem explains the wait.
func (d diagnosis) lag() time.Duration {
	if d.ClaimableSince == 0 || d.isStopped() || d.DamagedSegments > 0 ||
		d.noConsumer() != nil || d.stalledConsumer() != nil || d.triggerFailing() != nil {
		return 0
	}
	lag := d.Now.Sub(max(d.ClaimableSince, d.started()))
	if d.Trigger != nil {
		lag -= d.Trigger.BatchWindow
	}
	return lag
}

// needsSamples reports whether a rule or the judgement may soon need an earlier sample.
func (d diagnosis) needsSamples() bool {
	limit := d.maxLatency()
	behind := (d.Ready >= minBacklog || d.Subscription.TracksKeys() && d.InFlight > 0) && d.lag() >= behindAfter-minRateWindow
	mayHoldKey := d.MayHaveFollowers && d.OldestAge >= behindAfter-minRateWindow
	nearlyLate := d.longestWait() >= d.baseLatency()/3 || d.maxInFlightTime()-d.LongestInFlight <= limit*2/3
	claiming := d.Now.Sub(d.LastClaim) <= limit
	return !d.isStopped() && (behind || mayHoldKey || d.mayAllFail() || claiming && (nearlyLate || d.expired().Messages > 0))
}

func (d diagnosis) fallingBehind() *wire.Problem {
	if d.Ready < minBacklog || d.lag() < behindAfter || d.explainsBacklog(d.Inspection.Keys) || d.explainsBacklog(d.Inspection.Held) {
		return nil
	}
	if d.trend() == "" || d.rateLimited() != nil || d.isQueuedBehindJobs() && !d.Trend.grows() {
		return nil
	}
	return d.slowConsumers()
}

// slowConsumers describes a backlog that nothing but the speed of its consumers explains.
func (d diagnosis) slowConsumers() *wire.Problem {
	p := &wire.Problem{
		Code: wire.ProblemFallingBehind, Severity: wire.SeverityInfo, Messages: d.Ready,
		Cause:  fmt.Sprintf("The oldest unfinished message is %s old.", FormatDuration(d.OldestAge)),
		Action: "Add consumers, raise their concurrency, or make them faster.",
	}
	if d.ClaimableSince != 0 {
		p.Cause = strings.TrimSpace(fmt.Sprintf("The oldest of %s has waited for %s. %s",
			count(d.Ready, "ready message"), FormatDuration(d.Now.Sub(d.ClaimableSince)), d.trend()))
	}
	if d.Trigger != nil {
		p.Action = "Raise the trigger's concurrency or batch size, or make its target faster."
		if d.Trigger.Config.Topic != "" {
			p.Action = "Raise the trigger's concurrency or batch size."
		}
		if d.isAsync() {
			p.Action = "Raise the trigger's concurrency, or make its jobs faster. If this wait is acceptable, set --max-latency to allow for it."
		}
		p.Command = d.command("trigger show")
		if d.Trigger.SNS.Protocol != "" {
			d.adviseSlowSubscriber(p)
		}
	}
	if d.Subscription.TracksKeys() {
		p.Action += " More concurrency does not help if most messages have the same key."
	}
	return p
}

// adviseSlowSubscriber names the settings that an SNS subscription has, which do not include a batch size.
func (d diagnosis) adviseSlowSubscriber(p *wire.Problem) {
	switch t := d.Trigger; {
	case t.ThrottleRate > 0:
		p.Action = fmt.Sprintf("The DeliveryPolicy allows %d requests a second. Raise its maxReceivesPerSecond. If the endpoint gets fewer, "+
			"make it faster or raise the subscription's MaxConcurrency.", t.ThrottleRate)
	case t.Concurrency < trigger.MaxConcurrency:
		p.Action = fmt.Sprintf("Raise the subscription's concurrency from %d, or make its endpoint faster.", t.Concurrency)
		p.Command = d.command("trigger set", "--concurrency", strconv.Itoa(min(2*t.Concurrency, trigger.MaxConcurrency)))
	default:
		p.Action = "Make the subscription's endpoint faster."
	}
}

// explainsBacklog reports whether blocked keys, rather than slow consumers, are why messages have waited.
func (d diagnosis) explainsBacklog(keys *backlog.BlockedKeys) bool {
	return keys != nil && keys.Holder != nil && (keys.ClaimableSince == 0 || d.Now.Sub(keys.ClaimableSince) < behindAfter)
}

// trend describes how the backlog changes. It returns "" for a burst that has ended or will soon be drained.
func (d diagnosis) trend() string {
	flow := d.Flow
	switch {
	case flow.Window == 0 && d.Now.Sub(d.LastAppend) >= minRateWindow:
		return ""
	case flow.Window == 0:
		return fmt.Sprintf("More are arriving. The rates are being measured, which takes %s.", FormatDuration(minRateWindow))
	case flow.Arrived == 0 && flow.Finished == 0:
		return ""
	}
	text := fmt.Sprintf("In the last %s, messages arrived at %s and were finished at %s.",
		FormatDuration(flow.Window), rate(flow.Arrived, flow.Window), rate(flow.Finished, flow.Window))
	if !d.Subscription.Filter.IsZero() {
		text += " Both rates include the messages that the filter skips."
	}
	if d.Now.Sub(max(d.expired().Last, d.Loss.At)) < flow.Window {
		text += " Messages that were lost count as finished."
	}
	if flow.Finished <= flow.Arrived {
		return text
	}
	if seconds := flow.Window.Seconds() * float64(d.Ready) / float64(flow.Finished-flow.Arrived); seconds <= catchUpWithin.Seconds() {
		return ""
	}
	return text + fmt.Sprintf(" The backlog is shrinking, but will last more than %s.", FormatDuration(catchUpWithin))
}

// keyHeld reports messages that wait for one of their key which has not failed, but has been in flight for long.
func (d diagnosis) keyHeld() *wire.Problem {
	held := d.Inspection.Held
	if held == nil || held.Holder == nil || d.isStopped() || d.isQueuedBehindJobs() {
		return nil
	}
	blocked := count(held.Blocked, "later message")
	if held.Partial {
		blocked = "at least " + blocked
	}
	var effect string
	switch {
	case held.Holders > 1:
		effect = fmt.Sprintf("It is one of %d such messages, which hold back %s.", held.Holders, blocked)
	case held.HoldsSuccessors:
		effect = fmt.Sprintf("It holds back %s. Its segment was replaced, so other keys wait too.", blocked)
	case d.Subscription.IsFIFOQueue():
		effect = fmt.Sprintf("It holds back %s of its group.", blocked)
	default:
		effect = fmt.Sprintf("It holds back %s of its key.", blocked)
	}
	if name := d.Consumers.NameOf(held.Holder.Consumer); name != "" {
		effect += fmt.Sprintf(" Its consumer is %q.", name)
	}
	return &wire.Problem{
		Code: wire.ProblemKeyHeld, Severity: wire.SeverityInfo, Messages: held.Blocked,
		Cause: fmt.Sprintf("Message %s has been in flight for at least %s, and its claim expires in %s. %s",
			held.Holder.ID, FormatDuration(max(backlog.HeldAfter, held.Holder.InFlightFor, d.sinceLastClaim())), FormatDuration(held.Holder.ClaimExpires.Sub(d.Now)), effect),
		Action:  d.heldAdvice(),
		Command: commandLine("pending show", []string{d.topic, d.Subscription.Name, held.Holder.ID.String()}),
	}
}

func (d diagnosis) heldAdvice() string {
	if d.isAsync() {
		return `If the job hangs, stop it. Then run it again with "pending release", or end it with "pending dead-letter" or "pending skip". ` +
			"If jobs take this long, set --max-latency to allow for it."
	}
	return "If the handler hangs, restart its consumer and give the handler a timeout. " + d.endHeldAdvice() + " Releasing the message is " +
		"not enough, because the same consumer may claim it again. If the work takes this long, set --max-latency to allow for it."
}

// messageHeld reports a message that has been in flight for too long, even if no ready message waits for it.
func (d diagnosis) messageHeld() *wire.Problem {
	if d.LongestInFlight <= d.maxInFlightTime() || d.silentConsumer() != nil {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemMessageHeld, Severity: wire.SeverityInfo, Messages: 1, Since: wire.Time(d.Now.Add(-d.LongestInFlight)),
		Cause:  fmt.Sprintf("A message has been in flight for at least %s.", FormatDuration(d.LongestInFlight)),
		Action: d.heldAdvice(), Command: d.command("pending list", "--state", "in-flight"),
	}
	held := d.Inspection.InFlight
	if held == nil {
		return p
	}
	if held.Overdue { // handlerOverdue says more
		return nil
	}
	p.Messages += held.ClaimedSuccessors
	p.Cause += d.describeHolder(held)
	return p
}

// describeHolder returns sentences to append to a cause, about a message's consumer and what waits there.
func (d diagnosis) describeHolder(held *backlog.HeldMessage) (text string) {
	if held.ClaimedSuccessors > 0 {
		text += fmt.Sprintf(" It holds back %s of its key in the same consumer.", count(held.ClaimedSuccessors, "later message"))
	}
	if name := d.Consumers.NameOf(held.Consumer); name != "" {
		text += fmt.Sprintf(" Its consumer is %q.", name)
	}
	return text
}

// sinceLastClaim returns the time since the last claim, or 0 if that is unknown.
func (d diagnosis) sinceLastClaim() time.Duration {
	if d.LastClaim == 0 {
		return 0
	}
	return d.Now.Sub(d.LastClaim)
}
