package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// MaxWeight is the highest Source.Weight.
const MaxWeight = 1000

// Source is one of the subscriptions of a priority consumer. See NewPriorityConsumer.
type Source struct {
	Topic, Subscription string
	// Weight is the source's share of handler starts, 1 to MaxWeight. Set it for all sources, or for none.
	Weight int
	// MaxParallelism limits how many of the consumer's handlers this source may occupy, so that the others stay free for more urgent
	// messages. 0 means no limit.
	MaxParallelism int
	// OnPause, if set, replaces ConsumerOptions.OnPause for this source.
	OnPause func(paused bool)
}

// SourceError names the source of an error that a priority consumer returns from Run or passes to OnError.
type SourceError struct {
	Topic, Subscription string
	Err                 error
}

// Error implements error.
func (e *SourceError) Error() string {
	return fmt.Sprintf("consume %s/%s: %v", e.Topic, e.Subscription, e.Err)
}

// Unwrap returns the cause.
func (e *SourceError) Unwrap() error { return e.Err }

// NewPriorityConsumer returns a consumer that serves several subscriptions with one pool of Parallelism handlers. Without
// weights, a free handler gets a message of the first source that has one. With weights, the sources that have messages
// share the handler starts in proportion. Running handlers are never interrupted. Received.Topic and
// Received.Subscription identify the source of a message.
//
// If it is the turn of a source with a backlog, free handlers wait up to a second for its next claim. They do not wait for a
// source whose last claim failed, or returned fewer messages than requested. A message that has waited for a handler for
// about a second is released without counting the delivery. If the source has a rate limit, the message may wait for up to three
// seconds. A source whose limit allows less than one delivery in that time claims only while a handler is free.
//
// Parallelism, Limit and StopWhenEmpty apply to all sources together, and the other options to each source. Prefetch is only
// an upper limit, and even without it a source may claim Parallelism messages while all handlers are busy.
//
// An error that ends one source shuts down all of them, and Run returns it in a *SourceError. Run returns ErrEndOfTopic
// once every source has finished a sealed topic.
func NewPriorityConsumer(c *Client, sources []Source, o ConsumerOptions) (*Consumer, error) {
	if err := validateSources(sources); err != nil {
		return nil, err
	}
	parent := &Consumer{runs: newRunRegistry()}
	for _, s := range sources {
		options := o
		if s.OnPause != nil {
			options.OnPause = s.OnPause
		}
		if o.OnError != nil {
			options.OnError = func(err error) { o.OnError(&SourceError{Topic: s.Topic, Subscription: s.Subscription, Err: err}) }
		}
		child, err := NewConsumer(c, s.Topic, s.Subscription, options)
		if err != nil {
			return nil, err
		}
		child.weight, child.maxParallelism, child.adaptivePrefetch = s.Weight, s.MaxParallelism, true
		parent.sources = append(parent.sources, child)
	}
	return parent, nil
}

func validateSources(sources []Source) error {
	if len(sources) == 0 {
		return queue.Invalid("sources", nil, "must not be empty")
	}
	for i, s := range sources {
		if slices.ContainsFunc(sources[:i], func(other Source) bool { return other.Topic == s.Topic && other.Subscription == s.Subscription }) {
			return queue.Invalid("sources", nil, "must not contain %s/%s twice", s.Topic, s.Subscription)
		}
		if (s.Weight == 0) != (sources[0].Weight == 0) {
			return queue.Invalid("weight", nil, "must be set for all sources or for none")
		}
		if s.MaxParallelism < 0 {
			return queue.Invalid("max_parallelism", nil, "must not be negative")
		}
		if err := queue.Whole("weight", cmp.Or(s.Weight, 1), 1, MaxWeight); err != nil {
			return err
		}
	}
	return nil
}

// runSources implements Run for a priority consumer. Each source has a consumerRun of its own, and they share a slotPool.
func (c *Consumer) runSources(ctx context.Context, handler Handler) error {
	pool, ctx := newSlotPool(ctx, c.sources)
	defer pool.stop()
	type result struct {
		source *Consumer
		health *runHealth
		err    error
	}
	results := make(chan result)
	for i, source := range c.sources {
		health, member := c.runs.add(), pool.members[i]
		go func() {
			err := source.connectAndRun(ctx, handler, health, member)
			member.markEmpty()
			results <- result{source, health, err}
		}()
	}
	var failure error
	finished := 0
	for range c.sources {
		r := <-results
		if errors.Is(r.err, ErrEndOfTopic) {
			finished++
		} else if r.err != nil && failure == nil {
			failure = &SourceError{Topic: r.source.topic, Subscription: r.source.subscription, Err: r.err}
			pool.stop()
		}
		c.runs.remove(r.health, failure)
	}
	if finished == len(c.sources) {
		return ErrEndOfTopic
	}
	return failure
}
