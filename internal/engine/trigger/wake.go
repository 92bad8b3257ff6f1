package trigger

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// forgetAfter is how long a Waker knows a topic that its process does not read: it may have been deleted.
const forgetAfter = time.Hour

// Waker sends the events of one process. It makes no store call: it hears what the other use cases read and write. Safe for
// concurrent use.
type Waker struct {
	wake  func(Event)
	clock queue.Clock
	// used is set from the first trigger on, so that commits take no lock where there are none.
	used atomic.Bool
	// bell tells Run of events and visits.
	bell    chan struct{}
	changes topicChanges

	mu       sync.Mutex // guards what follows, and what that points to
	topics   map[queue.TopicID]*watched
	segments map[queue.SegmentID]*watched
	swept    time.Time
	// events wait for Run, visits for Tick.
	events map[Event]struct{}
	visits map[queue.TopicID]visit
}

// watched is a topic that has or had triggers.
type watched struct {
	m    *topics.Map
	read time.Time
	subs []*record.Subscription
	// stays is when a delayed message is due for which the dispatchers were woken: until then they find others by themselves.
	stays queue.Millis
	// settled is when the tick found that a subscription had nothing left.
	settled map[queue.SubscriptionID]queue.Millis
}

// NewWaker makes a Waker; wake is Hooks.Wake.
func NewWaker(wake func(Event), clock queue.Clock) *Waker {
	w := &Waker{
		wake: wake, clock: clock, bell: make(chan struct{}, 1), topics: make(map[queue.TopicID]*watched),
		segments: make(map[queue.SegmentID]*watched), events: make(map[Event]struct{}), visits: make(map[queue.TopicID]visit),
	}
	w.changes.counters = make(map[string]*changeCounter)
	if wake == nil {
		w.wake = w.enqueue
	}
	return w
}

func eventOf(m *topics.Map, sub *record.Subscription) Event {
	return Event{TopicID: m.ID(), Topic: m.Name, Subscription: sub.Name}
}

// OnChanged is for topics.Deps.
func (w *Waker) OnChanged(m *topics.Map, sub *record.Subscription) {
	if sub.Trigger != nil {
		w.wake(eventOf(m, sub))
	}
}

// OnLoaded is for topics.Deps.
func (w *Waker) OnLoaded(m *topics.Map, at time.Time) {
	subs := m.Triggered()
	if len(subs) == 0 && !w.used.Load() {
		return
	}
	w.used.Store(true)
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.topics[m.ID()]
	switch {
	case t == nil && len(subs) == 0:
		return
	case t == nil:
		t = &watched{}
	case at.Before(t.read) && t.read.Sub(at) < queue.CommitTimeout: // overtaken; further back, the clock was set
		return
	default:
		w.forget(t)
	}
	t.m, t.read, t.subs, w.topics[m.ID()] = m, at, subs, t
	for _, seg := range m.Segments {
		w.segments[seg.ID] = t
	}
	if at.Sub(w.swept) > forgetAfter {
		w.swept = at
		for _, old := range w.topics {
			if at.Sub(old.read) > forgetAfter {
				w.forget(old)
			}
		}
	}
}

func (w *Waker) forget(t *watched) {
	delete(w.topics, t.m.ID())
	for _, seg := range t.m.Segments {
		delete(w.segments, seg.ID)
	}
}

// Listener returns the listener that wakes dispatchers after commits. It must observe every write of the process.
func (w *Waker) Listener() meta.Listener {
	return meta.Listener{AfterWrite: func(write meta.Write) {
		for op := range write.Ops() {
			w.changes.note(op)
		}
		if w.used.Load() {
			w.hear(write)
		}
	}}
}

// mayHaveCommitted counts the refusals that the second copy of an append gets.
func mayHaveCommitted(err error) bool {
	return err == nil || queue.Is(err, queue.KindOutcomeUnknown) ||
		meta.IsConditionFailed(err, meta.ReasonDuplicate) || meta.IsConditionFailed(err, meta.ReasonSequence)
}

// hear sends the events that a write calls for.
func (w *Waker) hear(write meta.Write) {
	if !mayHaveCommitted(write.Err) {
		return
	}
	var events []Event
	now := w.clock.Millis()
	w.mu.Lock()
	for op, result := range write.Ops() {
		t := w.concerned(op, now)
		if t == nil {
			continue
		}
		head, _ := result.Item.Record.(*record.Head) // nil unless the write succeeded
		for _, sub := range t.subs {
			awake := head != nil && holds(head.AwakeUntil[sub.Trigger.ID], now)
			if e := eventOf(t.m, sub); !awake && !paused(t.m, sub) && !slices.Contains(events, e) {
				events = append(events, e)
			}
		}
	}
	w.mu.Unlock()
	for _, e := range events {
		w.wake(e)
	}
}

// concerned is the topic to which op adds messages that the next tick would be too late for; nil if there is none.
func (w *Waker) concerned(op meta.Op, now queue.Millis) *watched {
	switch op := op.(type) {
	case record.Append:
		return w.segments[op.Segment]
	case meta.Put:
		if entry, ok := op.Record.(*record.Delayed); ok && soon(entry.Visible, now) {
			if t := w.topics[entry.Topic]; t != nil && !holds(t.stays, now.Add(lookEvery)) {
				t.stays = entry.Visible
				return t
			}
		}
	}
	return nil
}

func ring(bell chan struct{}) {
	select {
	case bell <- struct{}{}:
	default:
	}
}

func rung(bell <-chan struct{}) bool {
	select {
	case <-bell:
		return true
	default:
		return false
	}
}
