package trigger

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/lib/secrets"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// caller delivers the jobs to the target.
type caller struct {
	service  *Service
	life     lifetime
	view     *triggerView
	heads    *headWatcher
	tasks    *taskRunner
	jobs     *jobList
	backlog  *backlogEstimate
	foreign  *foreignClaims
	settler  *settler
	health   *targetHealth
	suspects *suspects
	prober   *prober
	handBack *handBack
	running  *runningJobs
	refusals *refusalLimit

	// target was created for the config with the time targetModified.
	target         Target
	targetModified queue.Millis
	// blockedCalls counts the calls whose results wait for the result topic.
	blockedCalls atomic.Int32
}

// startCalls starts the calls of the jobs that are ready, with suspects last.
func (c *caller) startCalls(ctx context.Context, now queue.Millis, calls, size int) {
	suspects, limit := c.jobs.runningSuspects(), c.suspects.limit(calls)
	if c.health.inCooldown() {
		limit = calls
	}
	if slices.ContainsFunc(c.jobs.all, func(j *job) bool {
		blocksOthers := j.suspect && suspects >= limit && c.backlog.atInFlightLimit // the job uses up max_in_flight
		return j.waiting() && (len(j.messages) > size || j.claimExpiring(now) || c.health.inCooldown() && !j.isProbe() || blocksOthers)
	}) {
		c.settler.releaseWaiting(ctx)
	}
	if calls > 0 && c.isolate(ctx, now) {
		return
	}
	for _, suspect := range []bool{false, true} {
		for _, j := range slices.Clone(c.jobs.all) {
			if !c.foreign.counted() || c.jobs.running >= calls || suspect && suspects >= limit {
				return
			}
			if j.suspect == suspect && j.waiting() && !j.excusing && j.windowEnd == 0 && c.dropStale(ctx, j, now) {
				c.startCall(ctx, j)
				if suspect {
					suspects++
				}
			}
		}
	}
}

// startCall delivers a job's next batch to the target in a new goroutine, and settles the messages afterwards.
func (c *caller) startCall(ctx context.Context, j *job) {
	b := Batch{
		Topic: c.view.m.Name, TopicID: c.view.m.ID(), Subscription: c.view.sub.Name, Ordered: c.view.sub.OrderedByKey(),
		Messages: c.suspects.nextBatch(j), SubscriptionID: c.view.sub.ID, JobTimeout: c.view.config.JobTimeout,
		Features: framing.Features(c.view.sub, c.view.consumer.PaidRequests),
	}
	b.Stale = c.staleCheck(b.Messages)
	b.forwarder = &Forwarder{Source: c.view.m, service: c.service, consumer: c.view.consumer, sub: c.view.sub}
	for i := range b.Messages {
		b.Hops = max(b.Hops, b.Messages[i].Hops)
	}
	target, targetErr := c.openTarget()
	withdrawExcuse := c.withdrawExcuse(j)
	started := c.service.Clock()
	results := c.newResultWriter(b.Messages)
	jobCtx, cancel := context.WithCancel(c.life.callContext(ctx))
	callCtx, cancelCall := context.WithTimeout(jobCtx, c.view.config.Timeout) // the timeout does not apply to storing results
	j.started, j.cancel, j.configModified = queue.MillisOf(started), cancel, c.view.sub.Trigger.Modified
	j.endCall, j.called = cancelCall, len(b.Messages)
	b.Started = j.started
	c.jobs.running++
	c.tasks.spawn(func() func() {
		defer cancel()
		defer cancelCall()
		withdrawErr := withdrawExcuse(jobCtx)
		if b.Stale() { // the batch became stale after the loop validated it; the loop will validate it again
			return func() { c.jobs.endCall(j) }
		}
		r := Result{Err: cmp.Or(targetErr, withdrawErr), Throttled: true}
		if r.Err == nil {
			r = deliver(callCtx, target, b)
		}
		o, took := outcomeOf(r, &b), c.service.Clock().Sub(started)
		stopped := r.Err != nil && errors.Is(callCtx.Err(), context.Canceled)
		results.storeProgress(jobCtx, o)
		results.store(jobCtx, o)
		if c.service.OnCall != nil && !stopped {
			c.service.OnCall(Call{Topic: b.Topic, Subscription: b.Subscription, Messages: len(b.Messages), Failed: o.faults(), Duration: took})
		}
		return func() {
			c.jobs.endCall(j)
			c.health.lastCallQuick, c.health.hadSlowCall = took < quickCall, c.health.hadSlowCall || took >= quickCall
			if b.JobTimeout != 0 && !o.Throttled {
				c.running.add(j, o.failed > 0)
				o.handedOver = o.failed == 0
			}
			if stopped {
				c.jobs.remove(j)
				opts := undoClaim()
				if c.life.shuttingDown() && b.JobTimeout == 0 {
					opts.Reason = queue.ReasonInterrupted
				}
				c.settler.settle(ctx, settlement{receipts: receiptsOf(j.messages), opts: opts, own: j.ownExpiries, expires: j.heldUntil})
				return
			}
			c.finishCall(ctx, j, o)
		}
	})
}

// deliver calls the target, with URLs that may leave the process. Forwards, SNS subscribers and commands for single
// messages pass on no URLs.
func deliver(ctx context.Context, target Target, b Batch) Result {
	f := b.forwarder
	streams := f.sub.Trigger.Command != "" && f.sub.Trigger.BatchSize == 1
	if _, forwards := target.(topicTarget); !forwards && !streams && f.sub.Trigger.SNS.Protocol == "" {
		var err error
		if b.Messages, err = isolateReferences(ctx, f.consumer.Views, f.Source, b.Messages); err != nil {
			return Result{Err: errors.New("cannot issue the URL of a body: " + withoutTopicNames(err)), Throttled: !logview.IsUnreadable(err)}
		}
	}
	return target.Deliver(ctx, b)
}

// finishCall records the outcome of a job's call, and settles the messages unless the job delivers them again in parts.
func (c *caller) finishCall(ctx context.Context, j *job, o *outcome) {
	now, failedKeys := c.service.Clock.Millis(), len(c.health.FailedKeys)
	c.health.recordReason(o, now)
	c.handBack.recordCall(o, now)
	if j.configModified == c.view.sub.Trigger.Modified { // otherwise the call says nothing about the current target
		c.suspects.recordCall(j, o, now)
		c.recordHealth(j, o, now)
	}
	cleared := c.suspects.updateProbation(j, o, now)
	switch {
	case o.handedOver:
		c.jobs.remove(j)
	case c.shouldSplit(o, now):
		j.split(len(o.fails))
	default:
		c.settler.settleCall(ctx, j, o, c.heads.lingerUntil())
	}
	c.suspects.sortJob(j)
	if cleared || c.view.sub.Fair && len(c.health.FailedKeys) < failedKeys {
		c.suspects.reevaluate()
	}
	if c.view.sub.Fair && o.Err != nil && !c.health.lastCallQuick {
		c.suspects.findNew()
	}
}

// recordHealth records what a call shows about the target. If the target refuses it while it is working on others, it is busy
// rather than down.
func (c *caller) recordHealth(j *job, o *outcome, now queue.Millis) {
	refused := o.Throttled && c.life.host == nil && !c.health.inCooldown()
	if refused {
		c.refusals.recordRefusal(c.jobs.running+c.foreign.calls(), now)
	}
	admitted := c.foreign.calls() + c.jobs.count(func(j *job) bool { return j.cancel != nil && now.Sub(j.started) >= quickCall })
	if !refused || o.Overloaded || admitted == 0 {
		c.prober.recordCall(j, o, now)
	}
	if c.health.inCooldown() { // a target that recovers from an outage gets its whole concurrency
		c.refusals.clear()
	}
}

// openTarget returns the target for the trigger's current config.
func (c *caller) openTarget() (Target, error) {
	if modified := c.view.sub.Trigger.Modified; c.target == nil || c.targetModified != modified {
		target, err := c.service.newTarget(c.view.config)
		if err != nil {
			return nil, err
		}
		c.target, c.targetModified = target, modified
	}
	return c.target, nil
}

// outcome is a Result expanded to the individual messages.
type outcome struct {
	Result
	// fails says for each message whether it failed, and failed counts those that did.
	fails      []bool
	failed     int
	reason     string
	stackTrace string
	// uncounted is set if the delivery does not count towards max_deliveries, and noDelay if its messages are claimable
	// again at once.
	uncounted, noDelay bool
	// handedOver is set if the target has accepted a job, and so will settle it.
	handedOver bool
	// results says what has become of the Results, by their Index. resultReason is the last of their reasons.
	results      map[int]resultOutcome
	resultReason string
	// releases has the Releases by their Index. postponed counts the failed messages that the handler has only put off.
	releases  map[int]*MessageRelease
	postponed int
}

// reasonReported is the reason of a failure for which the target has given none.
const reasonReported = "reported as failed"

// faults counts the failed messages that say something about the target's health.
func (o *outcome) faults() int { return o.failed - o.postponed }

func outcomeOf(r Result, b *Batch) *outcome {
	messages := len(b.Messages)
	r.Response = secrets.Mask(nil, r.Response)
	o := &outcome{Result: r, fails: make([]bool, messages), reason: cleanReason(r.Reason), uncounted: r.Throttled}
	for _, i := range r.Failed {
		if i < 0 || i >= messages {
			o.Err = errors.New("the target reported a message that is not in the batch")
		} else if !o.fails[i] {
			o.fails[i] = true
			o.failed++
		}
	}
	if o.Err != nil {
		o.fails, o.failed = slices.Repeat([]bool{true}, messages), messages
		o.reason = cleanReason(o.Err.Error())
		if o.MayHaveCrashed {
			o.reason = truncateReason(o.reason + crashNote)
		}
		o.stackTrace = cleanStackTrace(queue.StackTraceOf(o.Err))
		return o
	}
	o.addReleases(b)
	if o.faults() > o.Unsent {
		o.reason = cmp.Or(o.reason, reasonReported)
	}
	return o
}

func truncateReason(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), record.MaxReasonBytes)], "")
}
