package cost

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A workload with forwards is priced from two runs. The usual one gives the cost of producing, and of consuming and storing
// one topic. A second one measures the dispatcher of one forward. An SNS topic is priced as a queue that forwards to queues,
// because a publish is one commit like a send, and a raw delivery takes the steps of a forward.

const (
	destinationName = "destination"
	forwardName     = "forward"
)

// consumedTopics returns the number of topics that have the workload's subscriptions.
func (w *Workload) consumedTopics() int { return max(1, w.Forwards) }

// storedTopics returns the number of topics that store each message.
func (w *Workload) storedTopics() int { return 1 + w.Forwards }

func (w *Workload) checkForwards() error {
	switch {
	case w.Forwards == 0:
	case w.Server || w.Delayed > 0 || w.Segments > 1 || w.byReference():
		return errors.New("--forwards: the estimate is for the functions, one segment and bodies of up to 1 MiB; " +
			"leave out --server, --delayed, --segments and --by-reference")
	case w.API == SQS && w.Size > snsCallBytes:
		return fmt.Errorf("--size: must be at most %d bytes for an SNS topic, not %d", snsCallBytes, w.Size)
	}
	return nil
}

// measureForward records in u the usage of one forward whose dispatcher is woken for each produce call.
func measureForward(ctx context.Context, w Workload, u *Usage) error {
	w.Batch = min(w.callMessages(), defaultMaxMessages) // a larger call is forwarded in batches of this size
	v := newSimulation(w)
	if err := v.prepareForward(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	for i := range min(4*queue.RollRefs, runBytes/(w.Batch*(w.Size+callOverhead))) {
		if err := v.step(ctx, i); err != nil {
			return err
		}
		v.consume.countCall(callOverhead, 0)
		if err := v.consume.Triggers.Dispatch(ctx, trigger.Event{TopicID: v.topic.ID(), Topic: v.topic.Name, Subscription: forwardName}); err != nil {
			return err
		}
	}
	arrived, err := v.unmetered.Backlog.Status(ctx, destinationName, groupName(0))
	if err != nil {
		return err
	}
	if int64(arrived.Ready) != v.messages {
		return fmt.Errorf("%d of %d messages arrived", arrived.Ready, v.messages)
	}
	u.Forward, u.ForwardedMessages = v.consume.used(), v.messages
	return nil
}

// prepareForward creates the run's topic, and a destination with the same settings to which it forwards.
func (v *simulation) prepareForward(ctx context.Context) error {
	if err := v.prepare(ctx); err != nil {
		return err
	}
	v.ready = nil // only the trigger consumes
	service := v.unmetered.Topics
	if _, _, err := service.Create(ctx, destinationName, v.topic.Topic.Config); err != nil {
		return err
	}
	var config topics.SubscriptionConfig
	if _, _, err := service.CreateSubscription(ctx, destinationName, groupName(0), config, topics.Start{}); err != nil {
		return err
	}
	if v.API != SQS || v.Keyed { // a standard SNS topic keeps no order
		config.Ordering = record.OrderingKey
	}
	sub, _, err := service.CreateSubscription(ctx, v.topic.Name, forwardName, config, topics.Start{})
	if err != nil {
		return err
	}
	return v.addTrigger(ctx, sub, trigger.Config{Topic: destinationName})
}

// forwardShare returns the factor that scales u.Forward to all forwards of the run's messages.
func (u *Usage) forwardShare(w Workload) float64 {
	return float64(w.Forwards) * float64(u.Messages) / float64(max(1, u.ForwardedMessages))
}

// forwardingPart prices the dispatchers, and the time in which a producer wakes all of them at once.
func forwardingPart(w Workload, u *Usage) Part {
	a, f := w.Stack.assumptions(), &u.Forward
	second := a.APIGB * lambdaGBs
	dispatcher := f.stores(w.Stack).Total + a.seconds(f)*second + float64(f.Calls)*(lambdaCall+float64(len(dispatcherLine()))/gb*logPrice)
	waking := u.perMillion(float64(u.Produce.Calls) * a.InvokeMillis / 1000 * second)
	dispatching := u.perMillion(dispatcher * u.forwardShare(w))
	return Part{Name: "forwarding", Produce: waking, Consume: dispatching, Total: waking + dispatching}
}
