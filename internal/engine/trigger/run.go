package trigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// retryAfter is when Run starts a dispatcher again that has failed.
const retryAfter = 5 * time.Second

func (s *Service) stopGrace() time.Duration { return cmp.Or(s.StopGrace, 3*time.Second) }

func (w *Waker) enqueue(e Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events[e] = struct{}{}
	ring(w.bell)
}

func (w *Waker) dequeue() []Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer clear(w.events)
	return slices.Collect(maps.Keys(w.events))
}

// Run dispatches the events of a process without Hooks.Wake, and ticks whenever the backstop has visited a topic. When ctx ends it
// gives back what its targets do not finish within a few seconds, and returns.
func (s *Service) Run(ctx context.Context) {
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	var all sync.WaitGroup
	bells, ended := make(map[Event]chan struct{}), make(chan Event)
	for {
		select {
		case <-ctx.Done():
			timer := time.AfterFunc(2*s.stopGrace(), cancel)
			all.Wait()
			timer.Stop()
			return
		case e := <-ended:
			if rung(bells[e]) {
				s.Waker.enqueue(e)
			}
			delete(bells, e)
		case <-s.Waker.bell:
		}
		if err := s.Tick(ctx); err != nil && ctx.Err() == nil {
			s.Logger.Warn("look for triggers with messages", "error", err)
		}
		for _, e := range s.Waker.dequeue() {
			if bells[e] != nil {
				ring(bells[e])
				continue
			}
			bell := make(chan struct{}, 1)
			bells[e] = bell
			all.Go(func() {
				s.attend(work, e, bell, ctx.Done())
				select {
				case ended <- e:
				case <-ctx.Done():
				}
			})
		}
	}
}

// attend runs one dispatcher after another, until nothing is known to come. So a process that finds the lease held takes over if its
// holder dies.
func (s *Service) attend(ctx context.Context, e Event, bell, stop <-chan struct{}) {
	for !rung(stop) {
		d := s.newDispatcher(e)
		d.stop, d.woken = stop, bell
		if err := d.run(ctx); err != nil {
			s.Logger.Warn("dispatch", "topic", e.Topic, "subscription", e.Subscription, "error", err)
			d.due = s.Clock.Millis().Add(retryAfter)
		}
		if d.due == 0 {
			return
		}
		select {
		case <-time.After(d.due.Sub(s.Clock.Millis())):
		case <-bell:
		case <-stop:
		}
	}
}
