package trigger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/consume/framing"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// job is claimed messages that take one place of the concurrency. Mostly they are one batch.
type job struct {
	messages []Message
	bytes    int64
	// closes is the end of its window; 0 once it takes no more. expires is when its first claim does.
	closes, expires queue.Millis
	// extendAt is when its claims are to be extended; 0 while they are, and once they are lost.
	extendAt queue.Millis
	claiming bool
	// subscription is the ID under which it was claimed. suspect: its next batch is expected to fail.
	subscription queue.SubscriptionID
	suspect      bool
	// probe is the scope of its message, if that was claimed for a resting target. untried: the message has never failed. early:
	// the rest was not over.
	probe          scope
	untried, early bool
	// began and cancel are those of its call, and configModified identifies the config of that call.
	began, configModified queue.Millis
	cancel                context.CancelFunc
}

func (j *job) waits() bool { return !j.claiming && j.cancel == nil }

// representsKey reports whether the job counts as the one job of its first message's key: it is running, or need not wait as a suspect.
func (j *job) representsKey() bool { return len(j.messages) > 0 && (!j.suspect || j.cancel != nil) }

// lapsing reports whether another dispatcher may soon have its messages, as after a freeze.
func (j *job) lapsing(now queue.Millis) bool { return j.expires.Sub(now) < minHold/4 }

func (d *dispatcher) drop(j *job) {
	d.jobs = slices.DeleteFunc(d.jobs, func(o *job) bool { return o == j })
}

func hopsOf(m *wire.Delivered) int {
	text, ok := m.Headers.Get(queue.HeaderHops)
	if !ok {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(text)) // what is no number counts as 0
	return min(max(n, 0), MaxMaxHops)
}

// accept adds claimed messages to a job, and reports whether it has released some instead.
func (d *dispatcher) accept(ctx context.Context, j *job, deliveries []consume.Delivery) (refused bool) {
	now, back := d.Clock.Millis(), releases{ordered: d.sub.OrderedByKey()}
	refuse := func(m *Message, how consume.ReleaseOptions, why string) {
		back.add(m, how)
		d.called, d.health.LastFailure, d.health.LastError = true, now, fmt.Sprintf("message %s %s", m.ID, why)
	}
	for i := range deliveries {
		f := framing.FromDelivery(&deliveries[i])
		framing.HideSource(f, d.sub.Trigger.Scope)
		framing.EachMessage(f, func(one wire.Delivered, err error) {
			m := Message{Delivered: one, Hops: hopsOf(&one) + 1, FirstDelivered: deliveries[i].FirstDelivered, ClaimedFrom: deliveries[i].ClaimedFrom}
			m.retainedFrom = deliveries[i].Ref.VisibleAt()
			switch {
			case back.behind(&m):
			case err != nil:
				refuse(&m, d.retry(&m, &outcome{reason: "payload_unreadable"}), "cannot be read")
			case m.Hops > d.config.MaxHops:
				how := consume.ReleaseOptions{Reason: queue.ReasonMaxHops, DeadLetter: d.sub.DeadLetters(), HasDelay: true, Delay: time.Hour}
				refuse(&m, how, "has reached max_hops: does the target produce to its own topic?")
			default:
				if f.Reference != nil {
					m.Reference = framing.Reference(f, &one)
				}
				j.messages, j.bytes = append(j.messages, m), j.bytes+int64(len(m.Body))
			}
		})
		j.expires = earlier(j.expires, f.ClaimExpires)
		j.extendAt = j.expires.Add(-d.hold() * 2 / 3)
	}
	d.release(ctx, &back)
	d.arrange(j)
	return len(back.groups) > 0
}

// outcome is a Result with what follows from it.
type outcome struct {
	Result
	// fails says of each message whether it has failed, and failed how many have.
	fails  []bool
	failed int
	reason string
	// uncounted: the delivery does not count towards max_deliveries.
	uncounted bool
}

func outcomeOf(r Result, messages int) *outcome {
	o := &outcome{Result: r, fails: make([]bool, messages), uncounted: r.Throttled}
	for _, i := range r.Failed {
		if i < 0 || i >= messages {
			o.Err = errors.New("the target reported a message that it was not given")
		} else if !o.fails[i] {
			o.fails[i] = true
			o.failed++
		}
	}
	if o.Err != nil {
		text := o.Err.Error()
		o.fails, o.failed = slices.Repeat([]bool{true}, messages), messages
		o.reason = strings.ToValidUTF8(text[:min(len(text), record.MaxReasonBytes)], "")
	} else if o.failed > o.Unsent {
		o.reason = "reported as failed"
	}
	return o
}

// call gives a job's next batch to the target.
func (d *dispatcher) call(ctx context.Context, j *job) {
	b := Batch{Topic: d.m.Name, TopicID: d.m.ID(), Subscription: d.sub.Name, Ordered: d.sub.OrderedByKey(), Messages: d.nextBatch(j)}
	b.Stale = d.staleCheck(b.Messages)
	for i := range b.Messages {
		b.Hops = max(b.Hops, b.Messages[i].Hops)
	}
	var unmade error
	if d.target == nil {
		if d.target, unmade = d.Target(d.config); unmade != nil {
			d.target = nil
		}
	}
	target, began := d.target, d.Clock()
	limited, cancel := context.WithTimeout(ctx, d.config.Timeout)
	j.began, j.cancel, j.configModified = queue.MillisOf(began), cancel, d.sub.Trigger.Modified
	d.running++
	d.spawn(func() func() {
		defer cancel()
		if b.Stale() { // since the loop validated the job, which it will do again
			return func() { d.running, j.cancel = d.running-1, nil }
		}
		r := Result{Err: unmade, Throttled: true}
		if unmade == nil {
			r = target.Deliver(limited, b)
		}
		o, took := outcomeOf(r, len(b.Messages)), d.Clock().Sub(began)
		stopped := r.Err != nil && errors.Is(limited.Err(), context.Canceled)
		if d.OnCall != nil && !stopped {
			d.OnCall(Call{Topic: b.Topic, Subscription: b.Subscription, Messages: len(b.Messages), Failed: o.failed, Duration: took})
		}
		return func() {
			d.running, j.cancel = d.running-1, nil
			if d.quick = took < quickCall; stopped {
				d.drop(j)
				d.settle(ctx, receiptsOf(j.messages), untouched())
				return
			}
			failedKeys := len(d.health.FailedKeys)
			d.recordCall(j, o)
			cleared := d.updateProbation(j, o, d.Clock.Millis())
			if d.conclude(ctx, j, o); cleared || d.sub.Fair && len(d.health.FailedKeys) < failedKeys {
				d.rearrangeSuspects()
			}
			if d.sub.Fair && o.Err != nil && !d.quick {
				d.findNewSuspects()
			}
		}
	})
}
