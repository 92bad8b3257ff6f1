package cost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A workload with forwards is priced from three runs. The usual one gives the cost of producing to the source and storing it.
// A second one consumes and stores one destination, whose batches are the dispatcher's steps (forward_timing.go). A third one
// runs the fan-out dispatcher on a sample of those steps. An SNS topic is priced as a queue that forwards to queues, because
// a publish is one commit like a send, and a delivery takes the steps of a forward.

const (
	forwardName = "forward"
	// envelopeBytes is about what an SNS envelope adds to a stored message.
	envelopeBytes = 800
)

// consumedTopics returns the number of topics that have the workload's subscriptions.
func (w *Workload) consumedTopics() int { return max(1, w.Forwards) }

// forwardedCallMessages returns the size of a produce call for the dispatcher, which forwards a larger one in parts.
func (w *Workload) forwardedCallMessages() int { return min(w.callMessages(), defaultMaxMessages) }

// deliveredSize returns the size of a message in a destination.
func (w *Workload) deliveredSize() int {
	if w.Envelopes {
		return w.Size + envelopeBytes
	}
	return w.Size
}

func (w *Workload) checkForwards() error {
	switch {
	case w.Envelopes && (w.API != SQS || w.Forwards == 0):
		return errors.New("--envelopes: applies only to an SNS topic, which needs --api sqs and --forwards")
	case w.Forwards == 0:
	case w.Server || w.Delayed > 0 || w.Segments > 1 || w.byReference():
		return errors.New("--forwards: the estimate is for the functions, one segment and bodies of up to 1 MiB; " +
			"leave out --server, --delayed, --segments and --by-reference")
	case w.API == SQS && w.Size > snsCallBytes:
		return fmt.Errorf("--size: must be at most %d bytes for an SNS topic, not %d", snsCallBytes, w.Size)
	}
	return nil
}

// fanOutUsage returns the usage of a workload with forwards, and the waiting of its workers.
func (e *Estimator) fanOutUsage(ctx context.Context, w Workload, prices Waits) (*Usage, Waiting, error) {
	key := w.withoutPrices() // but the memory decides the size of the steps
	key.Stack = Stack{MemoryMiB: w.Stack.memoryMiB(), FanOutMemoryMiB: w.Stack.FanOutMemoryMiB}
	forwarded, err := e.forwards.get(key, func() (*forwardUsage, error) { return measureForwards(ctx, w) })
	if err != nil {
		return nil, Waiting{}, fmt.Errorf("forward: %w", err)
	}
	stepMessages := forwarded.stepMessages(w)
	destination := w
	destination.Size = w.deliveredSize()
	destination.Batch = max(w.forwardedCallMessages(), min(int(stepMessages), cmp.Or(w.Claim, defaultMaxMessages)))
	// The run needs batches of a whole number of messages, so a step may stand for more than one batch.
	destination.batchesPerStep = stepMessages / float64(destination.callMessages())
	consumed, waiting, err := e.consumedUsage(ctx, destination, prices, forwarded.gaps)
	if err != nil {
		return nil, Waiting{}, err
	}
	source, err := e.usage(ctx, w)
	if err != nil {
		return nil, Waiting{}, err
	}
	u := *source
	u.Destination, u.destination = consumed, destination
	u.Forward, u.ForwardedMessages = forwarded.steps, forwarded.copies
	u.Dispatching, u.forwarded = forwarded.step, forwarded
	return &u, waiting, nil
}

// forwardUsage is the result of running the fan-out dispatcher.
type forwardUsage struct {
	step Dispatching
	// gaps is dispatcherTiming.gaps.
	gaps []float64
	// steps is the usage of dispatchers that each started, made one step and exited. Together they appended copies messages.
	steps  FunctionUsage
	copies int64
	// start is the usage of one dispatcher that found no messages.
	start FunctionUsage
}

// measureForwards runs the dispatcher for as many steps and destinations as fit into a run.
func measureForwards(ctx context.Context, w Workload) (*forwardUsage, error) {
	timing := simulateDispatcher(w)
	mean, steps := timing.mean, timing.calls
	w.Batch, w.Size = w.forwardedCallMessages(), w.deliveredSize()
	stepBytes := int(mean.Calls * float64(w.Batch*(w.Size+callOverhead)))
	w.Forwards = min(w.Forwards, transactionDestinations, max(maxSharedBytes/sharedBytesPerTopic, runBytes/stepBytes/queue.RollRefs))
	samples := min(max(runBytes/stepBytes/w.Forwards, 4), 4*queue.RollRefs)

	v := newSimulation(w)
	if err := v.prepareForwards(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	if _, err := v.dispatch(ctx, 1); err != nil { // the first step also forms the cursor group
		return nil, err
	}
	warmUp := v.messages
	quantiles := make([]int, samples)
	for i := range quantiles {
		quantiles[i] = steps[(2*i+1)*len(steps)/(2*samples)]
	}
	used, err := v.dispatch(ctx, quantiles...)
	if err != nil {
		return nil, err
	}
	start, err := v.dispatch(ctx, 0)
	if err != nil {
		return nil, err
	}
	copies := (v.messages - warmUp) * int64(w.Forwards)
	return &forwardUsage{step: mean, gaps: timing.gaps, steps: used, copies: copies, start: start}, v.checkForwarded(ctx)
}

// dispatch makes each number of produce calls in turn, and runs a dispatcher after each. It returns the dispatchers' usage.
func (v *simulation) dispatch(ctx context.Context, steps ...int) (FunctionUsage, error) {
	f := v.consume
	before := f.meter.Snapshot()
	f.table.extra = ExtraRequests{}
	for _, calls := range steps {
		for range calls {
			if err := v.step(ctx, int(v.messages)/v.callMessages()); err != nil {
				return FunctionUsage{}, err
			}
		}
		if err := f.Triggers.Dispatch(ctx, trigger.Event{TopicID: v.topic.ID(), Topic: v.topic.Name}); err != nil {
			return FunctionUsage{}, err
		}
	}
	return FunctionUsage{Calls: int64(len(steps)), Meter: f.meter.Snapshot().Sub(before), Extra: f.table.extraRequests()}, nil
}

func destinationName(i int) string { return fmt.Sprintf("destination-%d", i) }

// prepareForwards creates the run's topic, and destinations with the same settings to which it forwards.
func (v *simulation) prepareForwards(ctx context.Context) error {
	if err := v.prepare(ctx); err != nil {
		return err
	}
	v.ready = nil // only the dispatcher consumes
	settings := v.topic.Topic.Config
	var config topics.SubscriptionConfig
	if v.API != SQS || v.Keyed { // a standard SNS topic keeps no order
		config.Ordering = record.OrderingKey
	}
	for i := range v.Forwards {
		name := destinationName(i)
		if v.Envelopes {
			// Envelopes name their subscription, so they share no payload. Different retention ages have the same effect.
			settings.Retention.Age -= time.Second
		}
		if _, err := v.createSubscribed(ctx, name, settings, groupName(0), topics.SubscriptionConfig{}); err != nil {
			return err
		}
		sub, _, err := v.unmetered.Topics.CreateSubscription(ctx, v.topic.Name, name, config, topics.Start{})
		if err != nil {
			return err
		}
		if err := v.addTrigger(ctx, sub, trigger.Config{Topic: name}); err != nil {
			return err
		}
	}
	return nil
}

func (v *simulation) checkForwarded(ctx context.Context) error {
	for i := range v.Forwards {
		m, err := v.unmetered.Catalog.Reload(ctx, destinationName(i))
		if err != nil {
			return err
		}
		heads, err := v.unmetered.Catalog.Heads(ctx, m, m.Open)
		if err != nil {
			return err
		}
		if arrived := heads[0].Next; arrived != queue.Offset(v.messages) {
			return fmt.Errorf("%d of %d messages arrived in %s", arrived, v.messages, m.Name)
		}
	}
	return nil
}

// perMessage returns the dispatcher's store requests for one produced message, as weighed by of.
func (u *forwardUsage) perMessage(w Workload, of func(*FunctionUsage) float64) float64 {
	start, read := of(&u.start), of(&FunctionUsage{Extra: ExtraRequests{ReadUnits: 1}})
	perCopy := (of(&u.steps) - float64(u.steps.Calls)*start) / float64(u.copies)
	// A dispatcher that finds another at work only reads the lease.
	perStep := u.step.Starts*start + (u.step.Polls+u.step.Events-u.step.Starts)*read
	return float64(w.Forwards)*perCopy + perStep/u.stepMessages(w)
}

func (u *forwardUsage) stepMessages(w Workload) float64 {
	return u.step.Calls * float64(w.forwardedCallMessages())
}

// part prices the dispatcher, and the time in which producers wake it.
func (u *forwardUsage) part(w Workload) Part {
	a, steps := w.Stack.assumptions(), million/u.stepMessages(w)
	millisecond := a.APIGB * lambdaGBs / 1000
	waking := steps * u.step.Events * a.InvokeMillis * millisecond
	gbSeconds := u.step.Millis / 1000 * float64(u.step.MemoryMiB) / 1024
	running := steps * (gbSeconds*lambdaGBs + u.step.Events*lambdaCall + u.step.Starts*float64(len(dispatcherLine()))/gb*logPrice)
	stores := million * u.perMessage(w, func(f *FunctionUsage) float64 { return f.stores(w.Stack).Total })
	return Part{Name: "forwarding", Produce: waking, Consume: running + stores, Total: waking + running + stores}
}
