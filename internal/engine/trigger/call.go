package trigger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/consume/framing"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// job is a group of claimed messages that occupies one unit of the trigger's concurrency. It is usually delivered as
// one batch.
type job struct {
	messages []Message
	bytes    int64
	// windowEnd is the end of the job's batch window, or 0 once the job accepts no more messages. expires is when its
	// earliest claim expires.
	windowEnd, expires queue.Millis
	// extendAt is when to extend the job's claims. It is 0 during an extension, and after the claims are lost.
	extendAt queue.Millis
	claiming bool
	// subscription is the ID under which the job was claimed. suspect is set if its next batch is expected to fail.
	subscription queue.SubscriptionID
	suspect      bool
	// probe is the scope of the job's message if it was claimed during a cooldown. neverFailed is set if that message
	// has never failed, and early if the probe was restricted to a scope narrower than allMessages.
	probe              scope
	neverFailed, early bool
	// swept is set if the job was claimed by a sweep, or as a neighbor of a successful probe.
	swept bool
	// failedInARow counts the job's failed calls since its last successful one.
	failedInARow int
	// These fields describe the job's call. cancel is nil unless the call is running, and configModified identifies the
	// trigger config that the call uses.
	started, configModified queue.Millis
	cancel                  context.CancelFunc
}

// waiting reports whether the job is neither claiming nor in a call.
func (j *job) waiting() bool { return !j.claiming && j.cancel == nil }

// isProbe reports whether the job may be delivered during a cooldown.
func (j *job) isProbe() bool { return j.probe != noScope || j.swept }

// representsKey reports whether the job counts as the one job allowed for its first message's key: it is running, or it
// is not suspect.
func (j *job) representsKey() bool { return len(j.messages) > 0 && (!j.suspect || j.cancel != nil) }

// claimExpiring reports whether another dispatcher may soon claim the job's messages, for example because this process
// was frozen.
func (j *job) claimExpiring(now queue.Millis) bool { return j.expires.Sub(now) < minClaimDuration/4 }

func (d *dispatcher) removeJob(j *job) {
	d.jobs = slices.DeleteFunc(d.jobs, func(o *job) bool { return o == j })
}

func hopsOf(m *wire.Delivered) int {
	text, ok := m.Headers.Get(queue.HeaderHops)
	if !ok {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(text)) // an invalid number counts as 0
	return min(max(n, 0), MaxMaxHops)
}

// addDeliveries adds claimed messages to a job. It releases those that cannot be delivered, and reports whether it
// released any.
func (d *dispatcher) addDeliveries(ctx context.Context, j *job, deliveries []logview.Delivery) (released bool) {
	now, toRelease := d.Clock.Millis(), releases{ordered: d.sub.OrderedByKey()}
	reject := func(m *Message, opts consume.ReleaseOptions, problem string) {
		toRelease.add(m, opts)
		d.healthRecorded, d.health.LastFailure, d.health.LastError = true, now, fmt.Sprintf("message %s %s", m.ID, problem)
	}
	for i := range deliveries {
		f := framing.FromDelivery(&deliveries[i])
		framing.HideSource(f, d.sub.Trigger.Scope)
		framing.EachMessage(f, func(delivered wire.Delivered, err error) {
			m := Message{
				Delivered: delivered, Hops: hopsOf(&delivered) + 1, FirstDelivered: deliveries[i].FirstDelivered,
				ClaimedFrom: deliveries[i].ClaimedFrom, retainedFrom: deliveries[i].Ref.VisibleAt(), ref: deliveries[i].Ref,
			}
			switch {
			case toRelease.addIfBlocked(&m):
			case err != nil:
				reject(&m, d.retryOptions(&m, &outcome{reason: "payload_unreadable"}), "cannot be read")
			case m.Hops > d.config.MaxHops && d.config.SNS.Protocol == "": // an SNS subscriber has its own dead-letter queue
				opts := consume.ReleaseOptions{Reason: queue.ReasonMaxHops, DeadLetter: d.sub.DeadLetters(), HasDelay: true, Delay: time.Hour}
				reject(&m, opts, "has reached max_hops: does the target produce to its own topic?")
			default:
				if f.Reference != nil {
					m.Reference = framing.Reference(f, &delivered)
				}
				j.messages, j.bytes = append(j.messages, m), j.bytes+int64(len(m.Body))
			}
		})
		j.expires = earlier(j.expires, f.ClaimExpires)
		j.extendAt = j.expires.Add(-d.claimDuration() * 2 / 3)
	}
	d.release(ctx, &toRelease)
	d.sortJob(j)
	return len(toRelease.groups) > 0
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
}

func outcomeOf(r Result, messages int) *outcome {
	o := &outcome{Result: r, fails: make([]bool, messages), reason: truncateReason(r.Reason), uncounted: r.Throttled}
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
		o.reason = truncateReason(o.Err.Error())
		o.stackTrace = queue.TruncateStackTrace(queue.StackTraceOf(o.Err), queue.MaxStackTraceBytes)
	} else if o.failed > o.Unsent {
		o.reason = cmp.Or(o.reason, "reported as failed")
	}
	return o
}

func truncateReason(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), record.MaxReasonBytes)], "")
}

func (d *dispatcher) newTarget() (Target, error) {
	if d.config.Topic != "" {
		return topicTarget(d.config.Topic), nil
	}
	return d.Target(d.config)
}

// startCall delivers a job's next batch to the target in a new goroutine, and settles the messages afterwards.
func (d *dispatcher) startCall(ctx context.Context, j *job) {
	b := Batch{Topic: d.m.Name, TopicID: d.m.ID(), Subscription: d.sub.Name, Ordered: d.sub.OrderedByKey(), Messages: d.nextBatch(j)}
	b.Stale = d.staleCheck(b.Messages)
	b.forwarder = &Forwarder{Source: d.m, service: d.Service, consumer: d.consumer, sub: d.sub}
	for i := range b.Messages {
		b.Hops = max(b.Hops, b.Messages[i].Hops)
	}
	var targetErr error
	if d.target == nil {
		if d.target, targetErr = d.newTarget(); targetErr != nil {
			d.target = nil
		}
	}
	target, started := d.target, d.Clock()
	callCtx, cancel := context.WithTimeout(ctx, d.config.Timeout)
	j.started, j.cancel, j.configModified = queue.MillisOf(started), cancel, d.sub.Trigger.Modified
	d.running++
	d.spawn(func() func() {
		defer cancel()
		if b.Stale() { // the batch became stale after the loop validated it; the loop will validate it again
			return func() { d.running, j.cancel = d.running-1, nil }
		}
		r := Result{Err: targetErr, Throttled: true}
		if targetErr == nil {
			r = target.Deliver(callCtx, b)
		}
		o, took := outcomeOf(r, len(b.Messages)), d.Clock().Sub(started)
		stopped := r.Err != nil && errors.Is(callCtx.Err(), context.Canceled)
		if d.OnCall != nil && !stopped {
			d.OnCall(Call{Topic: b.Topic, Subscription: b.Subscription, Messages: len(b.Messages), Failed: o.failed, Duration: took})
		}
		return func() {
			d.running, j.cancel = d.running-1, nil
			d.lastCallQuick = took < quickCall
			if stopped {
				d.removeJob(j)
				d.settle(ctx, receiptsOf(j.messages), undoClaim())
				return
			}
			failedKeys := len(d.health.FailedKeys)
			d.recordCall(j, o)
			cleared := d.updateProbation(j, o, d.Clock.Millis())
			d.settleCall(ctx, j, o)
			if cleared || d.sub.Fair && len(d.health.FailedKeys) < failedKeys {
				d.reevaluateSuspects()
			}
			if d.sub.Fair && o.Err != nil && !d.lastCallQuick {
				d.findNewSuspects()
			}
		}
	})
}
