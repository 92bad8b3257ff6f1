package trigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// restartDelay is how long Run waits before it restarts a dispatcher that has failed, unless the store is unavailable.
const restartDelay = 5 * time.Second

// maxSettleGrace limits how long a store that does not respond delays a stop, after the last calls have been canceled.
const maxSettleGrace = 5 * time.Second

func (s *Service) stopGrace() time.Duration { return cmp.Or(s.StopGrace, 3*time.Second) }

// runState is what the dispatchers of one call of Run share.
type runState struct {
	// calls is the context of calls and settlements, which outlast the replacement of the Service.
	calls context.Context //nolint:containedctx // the lifetime of Run
	// shutdown is closed when Run's context ends.
	shutdown <-chan struct{}
}

// Run dispatches the events of a process that has no Hooks.Wake.
// When ctx ends, Run releases the messages that the targets do not finish within StopGrace, and returns. The events of
// unfinished work remain for Waker.Dequeue. ReplaceWith also ends Run.
func (s *Service) Run(ctx context.Context) {
	calls, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(s.stopGrace() + min(s.stopGrace(), maxSettleGrace)):
			abort()
		case <-calls.Done():
		}
	})()
	run := &runState{calls: calls, shutdown: ctx.Done()}
	work, cancelWork := s.untilReplaced(calls)
	defer cancelWork()
	accepting, stop := s.untilReplaced(ctx)
	defer stop()

	var running sync.WaitGroup
	defer running.Wait()
	wakeups, ended := make(map[Event]chan struct{}), make(chan Event)
	for {
		select {
		case <-accepting.Done():
			for e := range wakeups {
				s.Waker.Enqueue(e)
			}
			return
		case e := <-ended:
			if signaled(wakeups[e]) || accepting.Err() != nil {
				s.Waker.Enqueue(e)
			}
			delete(wakeups, e)
		case <-s.Waker.workReady:
		}
		for _, e := range s.Waker.Dequeue() {
			if wakeups[e] != nil {
				notify(wakeups[e])
				continue
			}
			wakeup := make(chan struct{}, 1)
			wakeups[e] = wakeup
			running.Go(func() {
				s.supervise(work, e, lifetime{run: run, stop: accepting.Done(), woken: wakeup})
				select {
				case ended <- e:
				case <-accepting.Done():
					s.Waker.Enqueue(e) // the last calls may have released messages
				}
			})
		}
	}
}

// supervise runs one dispatcher after another until no further work is due. A process that finds the lease taken
// therefore takes over if the holder dies.
func (s *Service) supervise(ctx context.Context, e Event, life lifetime) {
	var restarts restartPolicy
	for !signaled(life.stop) {
		due, err := s.dispatch(ctx, e, life)
		if err != nil {
			due = restarts.afterFailure(s, e, err)
		}
		if due == 0 {
			return
		}
		select {
		case <-time.After(due.Sub(s.Clock.Millis())):
		case <-life.woken:
		case <-life.stop:
		}
	}
}

// restartPolicy handles the failures of one trigger's dispatchers in Run.
type restartPolicy struct{ loggedAt queue.Millis }

// afterFailure logs a dispatcher's error, at most once per restartDelay, and returns when to start the next dispatcher.
func (p *restartPolicy) afterFailure(s *Service, e Event, err error) queue.Millis {
	now := s.Clock.Millis()
	if !s.replaced() && elapsed(p.loggedAt, restartDelay, now) {
		p.loggedAt = now
		s.Logger.Warn("dispatch", "topic", e.Topic, "subscription", e.Subscription, "error", err)
	}
	if isOutage(err) {
		return now.Add(outageRetryInterval)
	}
	return now.Add(restartDelay)
}

// Enqueue queues an event for Run.
func (w *Waker) Enqueue(e Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.successor != nil {
		w.successor.Enqueue(e)
		return
	}
	w.events[e] = struct{}{}
	notify(w.workReady)
}

// Dequeue removes and returns the queued events. Once Run's context has ended, they are for another process to dispatch.
func (w *Waker) Dequeue() []Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer clear(w.events)
	return slices.Collect(maps.Keys(w.events))
}

// redirect passes all queued and later events to next. A commit that was in progress during a failover may still cause one.
func (w *Waker) redirect(next *Waker) {
	w.mu.Lock()
	w.successor = next
	w.mu.Unlock()
	for _, e := range w.Dequeue() {
		next.Enqueue(e)
	}
}
