package lambdasim

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/lambdacpu"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// queueTarget is the target of a queue that is subscribed to an SNS topic.
type queueTarget interface {
	trigger.Target
	trigger.Filter
	trigger.Planner
}

// chargeFanOut makes an instance's CPU pay for the messages that it delivers to queues.
func (in *instance) chargeFanOut(hooks trigger.Hooks) trigger.Hooks {
	create := hooks.Target
	if create == nil {
		return hooks
	}
	hooks.Target = func(c trigger.Config) (trigger.Target, error) {
		target, err := create(c)
		if queue, ok := target.(queueTarget); ok {
			target = chargedQueue{queueTarget: queue, instance: in, envelopes: !c.SNS.RawMessageDelivery}
		}
		return target, err
	}
	return hooks
}

type chargedQueue struct {
	queueTarget
	instance  *instance
	envelopes bool
}

// Plan implements trigger.Planner.
func (q chargedQueue) Plan(ctx context.Context, b *trigger.Batch) ([]trigger.Output, error) {
	q.charge(b)
	return q.queueTarget.Plan(ctx, b)
}

// Deliver implements trigger.Target.
func (q chargedQueue) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	q.charge(&b)
	return q.queueTarget.Deliver(ctx, b)
}

func (q chargedQueue) charge(b *trigger.Batch) {
	var work time.Duration
	for i := range b.Messages {
		work += lambdacpu.Copy(len(b.Messages[i].Body), q.envelopes)
		if !q.envelopes || b.Ordered { // the envelopes of a FIFO topic have no signature
			continue
		}
		if _, cached := q.instance.signed.LoadOrStore(b.Messages[i].ID, true); !cached {
			work += lambdacpu.Signature
		}
	}
	q.instance.cpu.runInParallel(work)
}

// unforwarded returns how many published messages the slowest queue lacks.
func (r *run) unforwarded() (most int) {
	if r.load.API != snsAPI {
		return 0
	}
	published := r.countStored(r.topics...)
	for _, queue := range r.queues {
		most = max(most, published-r.countStored(queue))
	}
	return most
}

func (r *run) countStored(topics ...string) (n int) {
	for _, topic := range topics {
		m, err := r.Direct.Catalog.Reload(r.ctx, topic)
		r.must(m, err)
		heads, err := r.Direct.Catalog.Heads(r.ctx, m, m.Segments)
		r.must(heads, err)
		for _, head := range heads {
			n += int(head.Next)
		}
	}
	return n
}
