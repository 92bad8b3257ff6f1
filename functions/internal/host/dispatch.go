package host

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// Dispatch runs a dispatcher, which hands over to a new invocation before its deadline.
func (h *Host) Dispatch(ctx context.Context, e event.Dispatch) error {
	ctx, cancel := Budget(ctx)
	defer cancel()
	var monitors sync.WaitGroup
	monitors.Go(func() {
		for last := false; !last; h.metrics.flushTrigger() {
			select {
			case <-ctx.Done():
				last = true
			case <-time.After(time.Minute):
			}
		}
	})
	var err error
	switch {
	case e.Takeover == nil:
		if e.Trigger.Subscription == "" {
			monitors.Go(func() { h.fanOut.requestWhenBusy(ctx, *e.Trigger) })
		}
		err = h.System.Triggers.Dispatch(ctx, *e.Trigger)
	case e.Takeover.MemoryMiB < h.fanOut.memoryMiB: // otherwise the dispatcher is faster where it is
		h.Logger.InfoContext(ctx, "fan-out moves to the function with more memory", "topic", e.Trigger.Topic)
		h.waker.dispatcher.Store(&e.Takeover.From)
		lowLoad := make(chan struct{})
		monitors.Go(func() {
			defer close(lowLoad)
			h.fanOut.awaitLowLoad(ctx, e.Takeover)
		})
		err = h.System.Triggers.TakeOver(ctx, *e.Trigger, lowLoad)
	}
	cancel()
	monitors.Wait()
	return h.metrics.failed("the dispatcher of a trigger", err)
}

// recordCall aggregates the calls to a target, because logging a line for each would cost as much as the call.
func (m *metrics) recordCall(c trigger.Call) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.trigger.Calls++
	m.trigger.Handled += c.Messages - c.Failed
	m.trigger.Failed += c.Failed
	name := c.Topic + "/" + c.Subscription
	if m.trigger.Calls > 1 && m.trigger.Subscription != name {
		name = c.Topic + "/*"
	}
	m.trigger.Subscription = name
}

func (m *metrics) flushTrigger() {
	m.mu.Lock()
	sum := m.trigger
	m.trigger = emf.Trigger{}
	m.mu.Unlock()
	if sum.Calls > 0 {
		m.write(sum.Line(m.clock(), m.table, m.function))
	}
}
