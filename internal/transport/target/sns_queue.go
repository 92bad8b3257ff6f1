package target

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxRawAttributes is SQS's limit. It does not apply to the dead-letter queue, so that the message is not lost.
	maxRawAttributes = 10
	// delayedPositions is the number of positions that sqsmsg.DelayedMark has.
	delayedPositions = 10
)

// queueSubscriber delivers the messages of an SNS topic to the queue with this name, exactly once.
type queueSubscriber struct {
	*subscriber
	name string
}

// Plan implements trigger.Planner.
func (s *queueSubscriber) Plan(ctx context.Context, b *trigger.Batch) ([]trigger.Output, error) {
	all, err := s.notifications(ctx, b)
	if err != nil {
		return nil, err
	}
	f := trigger.ForwarderOf(b)
	q, err := openQueue(ctx, b, f.Open, s.name)
	if err != nil {
		return nil, err
	}
	outputs := make([]trigger.Output, len(b.Messages))
	q.setOutputs(all, outputs, f.Source.Subscriptions[b.Subscription].Trigger.MaxHops)
	return outputs, nil
}

// Deliver implements trigger.Target.
func (s *queueSubscriber) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	all, err := s.notifications(ctx, &b)
	switch {
	case err != nil:
		return trigger.CannotForward(err)
	case len(all) == 0:
		return trigger.Result{NoneDelivered: true}
	}
	f := trigger.ForwarderOf(&b)
	outputs := make([]trigger.Output, len(b.Messages))
	// A rejection is final, so it must not rest on a cached map: the queue may have just been created or changed.
	for _, open := range [...]openFunc{f.Open, f.Reload} {
		q, err := openQueue(ctx, &b, open, s.name)
		if err != nil {
			return trigger.CannotForward(err)
		}
		if q.setOutputs(all, outputs, f.Source.Subscriptions[b.Subscription].Trigger.MaxHops) {
			return f.Forward(ctx, &b, outputs)
		}
	}
	return s.forwardWithDeadLetters(ctx, &b, all, outputs)
}

type openFunc func(ctx context.Context, name string) (*trigger.Destination, error)

// queueWriter converts the notifications of one batch to messages of a queue.
type queueWriter struct {
	// rejection completes the sentence "the queue ..." if the queue accepts no messages. No other field is then set.
	rejection string

	sqsqueue.Queue
	batch *trigger.Batch
	to    *trigger.Destination
	delay time.Duration
	// delayed counts the delayed messages so far.
	delayed int
}

// openQueue looks up a queue. It returns an error only if the lookup should be retried.
func openQueue(ctx context.Context, b *trigger.Batch, open openFunc, name string) (*queueWriter, error) {
	to, err := open(ctx, name)
	if rejection, err := trigger.QueueRejection(to, err, b.Ordered); rejection != "" || err != nil {
		return &queueWriter{rejection: rejection}, err
	}
	q := sqsqueue.Queue{Map: to.Topic, Subscription: to.Topic.Subscriptions[record.SQSSubscription]}
	deps := trigger.ForwarderOf(b).Deps()
	to.DedupSince, to.DedupBothScopes = q.DedupSince(), q.DedupBothScopes(deps.Clock.Millis())
	delay, err := q.Delay(ctx, deps.Delay, deps.Clock)
	return &queueWriter{Queue: q, batch: b, to: to, delay: delay}, err
}

// setOutputs sets the output of each notification, and reports whether the queue accepts all of them.
func (q *queueWriter) setOutputs(all []notification, outputs []trigger.Output, maxHops int) bool {
	accepted := true
	for i := range all {
		out, rejection := q.output(&all[i])
		if rejection == "" && len(all[i].Attributes) > maxRawAttributes {
			rejection = fmt.Sprintf("accepts at most %d message attributes", maxRawAttributes)
		}
		if all[i].source.Hops > maxHops {
			rejection = fmt.Sprintf("accepts no message that has passed %d triggers, which suggests a cycle", maxHops)
		}
		if rejection != "" {
			out = trigger.Output{DropReason: "the queue " + rejection}
			accepted = false
		}
		outputs[all[i].index] = out
	}
	return accepted
}

// output returns the output that appends a notification, or else why the queue rejects it.
func (q *queueWriter) output(n *notification) (_ trigger.Output, rejection string) {
	if q.rejection != "" {
		return trigger.Output{}, q.rejection
	}
	// The envelope does not count, because a publisher cannot know its size: escaping alone can double a JSON message.
	if n.size > q.MaxBytes() || n.source.Reference != nil {
		return trigger.Output{}, fmt.Sprintf("accepts messages of at most %d bytes", q.MaxBytes())
	}
	m := q.message(n)
	if m.Delay > 0 {
		q.markDelayed(&m)
	}
	if err := trigger.ForwarderOf(q.batch).Validate(q.to, &m); err != nil {
		return trigger.Output{}, "rejects the message: " + err.Error()
	}
	return trigger.Output{To: q.to, Message: m}, ""
}

func (q *queueWriter) message(n *notification) produce.Message {
	m := produce.Message{Delay: q.delay, HasDelay: true}
	m.Headers, m.Body = sqsmsg.Encode(n.Attributes, n.Body)
	m.Overhead = max(len(m.Body)-n.size, 0)
	if q.FIFO() == q.batch.Ordered { // SNS does not pass the groups of a FIFO topic on to a standard queue
		m.Key = n.source.Key
	}
	if q.FIFO() {
		m.DedupID, m.DedupPerKey = string(n.source.DedupID), q.DedupPerKey()
		keepName(&m, n.source)
	}
	if n.Trace != "" {
		sqsqueue.SetHeader(&m, sqsmsg.HeaderTrace, n.Trace)
	}
	// Receivers see the hop count as an attribute, so it is not added to a message that has none.
	if _, ok := n.source.Headers.Get(queue.HeaderHops); ok {
		sqsqueue.SetHeader(&m, queue.HeaderHops, strconv.Itoa(n.source.Hops))
	}
	return m
}

// markDelayed gives a delayed message its identity. On a FIFO queue the position orders the sequence numbers of one
// step, so a new Destination starts a new step whenever the positions start again.
func (q *queueWriter) markDelayed(m *produce.Message) {
	position := q.delayed % delayedPositions
	q.delayed++
	if position == 0 && q.FIFO() {
		q.to = new(*q.to)
	}
	sqsqueue.SetHeader(m, sqsmsg.HeaderDelayed, q.DelayedMark(position, m, trigger.ForwarderOf(q.batch).Deps().IDs))
}

// keepName marks m as a copy of a replacement if its source is one, so that no queue drops it as a duplicate.
func keepName(m *produce.Message, source *trigger.Message) {
	if source.Headers.IsName(source.DedupID) {
		m.Headers = produce.WithHeaderIfRoom(m.Headers, queue.HeaderName, string(source.DedupID))
	}
}
