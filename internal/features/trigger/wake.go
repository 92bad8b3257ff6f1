package trigger

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// forgetAfter is how long a Waker remembers a topic that its process no longer reads, and that may have been deleted.
const forgetAfter = time.Hour

// Waker sends the events of one process. It makes no store call, but observes what the other services read and write.
// It is safe for concurrent use.
type Waker struct {
	wake  func(Event)
	clock queue.Clock
	// seenTrigger is set once a trigger has been seen, so that commits take no lock in a process without triggers.
	seenTrigger atomic.Bool
	// workReady signals to Run that there are new events.
	workReady chan struct{}
	changes   topicChanges
	// writes counts the successful writes since a trigger was first seen. While it grows, the store works.
	writes atomic.Uint64

	mu sync.Mutex // guards the fields below and the values they point to
	// topics is ordered by the last read. It has no capacity, because a commit to a forgotten topic wakes nothing.
	topics   lru.Unsynchronized[queue.TopicID, *watchedTopic]
	segments map[queue.SegmentID]*watchedTopic
	// events holds the events that are queued for Run.
	events map[Event]struct{}
	// successor, unless nil, queues the events instead.
	successor *Waker
}

// watchedTopic is a topic that has or had triggers.
type watchedTopic struct {
	m      *catalog.Map
	readAt time.Time
	// dispatchers are those that a commit wakes.
	dispatchers []wakeTarget
	// awakeUntil is the due time of a delayed message for which the dispatchers were woken. Until then they find other
	// delayed messages by themselves.
	awakeUntil queue.Millis
}

// NewWaker returns a Waker. wake is Hooks.Wake.
func NewWaker(wake func(Event), clock queue.Clock) *Waker {
	w := &Waker{
		wake: wake, clock: clock, workReady: make(chan struct{}, 1), topics: lru.NewUnsynchronized[queue.TopicID, *watchedTopic](math.MaxInt, nil),
		segments: make(map[queue.SegmentID]*watchedTopic), events: make(map[Event]struct{}),
	}
	w.changes.counters = make(map[string]*changeCounter)
	if wake == nil {
		w.wake = w.Enqueue
	}
	return w
}

// wakeTarget is a dispatcher's event with the ID of its awake mark.
type wakeTarget struct {
	event Event
	mark  string
}

// wakeTargets returns the dispatchers of the subscriptions that are not paused.
func wakeTargets(m *catalog.Map, subs []*record.Subscription) (targets []wakeTarget) {
	fansOut := false
	for _, sub := range subs {
		switch {
		case paused(m, sub):
		case !isSubscriber(sub):
			targets = append(targets, wakeTarget{eventOf(m, sub), sub.Trigger.ID})
		case !fansOut:
			targets, fansOut = append(targets, wakeTarget{eventOf(m, sub), fanOutMark}), true
		}
	}
	return targets
}

// eventOf returns the event for the dispatcher that serves a subscription.
func eventOf(m *catalog.Map, sub *record.Subscription) Event {
	if isSubscriber(sub) {
		return Event{TopicID: m.ID(), Topic: m.Name}
	}
	return Event{TopicID: m.ID(), Topic: m.Name, Subscription: sub.Name}
}

// OnChanged wakes the triggers of those subscriptions that have one. It implements topics.Deps.Changed.
func (w *Waker) OnChanged(m *catalog.Map, subs ...*record.Subscription) {
	woken := make(map[Event]bool)
	for _, sub := range subs {
		if event := eventOf(m, sub); sub.Trigger != nil && !woken[event] {
			woken[event] = true
			w.wake(event)
		}
	}
}

// OnLoaded records a topic's triggers and segments as read at the given time. It implements topics.Deps.Loaded.
func (w *Waker) OnLoaded(m *catalog.Map, at time.Time) {
	subs := m.Triggered()
	if len(subs) == 0 && !w.seenTrigger.Load() {
		return
	}
	w.seenTrigger.Store(true)
	w.mu.Lock()
	defer w.mu.Unlock()
	t, _ := w.topics.Peek(m.ID())
	switch {
	case t == nil && len(subs) == 0:
		return
	case t == nil:
		t = &watchedTopic{}
	case at.Before(t.readAt) && t.readAt.Sub(at) < queue.CommitTimeout: // an outdated read, unless the clock was set far back
		return
	default:
		w.forget(t)
	}
	t.m, t.readAt, t.dispatchers = m, at, wakeTargets(m, subs)
	w.topics.Add(m.ID(), t)
	for _, seg := range m.Segments {
		w.segments[seg.ID] = t
	}
	for {
		_, oldest, _ := w.topics.GetOldest() // at the latest, t ends the loop
		if at.Sub(oldest.readAt) <= forgetAfter {
			return
		}
		w.forget(oldest)
	}
}

func (w *Waker) forget(t *watchedTopic) {
	w.topics.Remove(t.m.ID())
	for _, seg := range t.m.Segments {
		delete(w.segments, seg.ID)
	}
}

// Listener returns the listener that wakes dispatchers after commits. It must observe every write of the process.
func (w *Waker) Listener() meta.Listener {
	return meta.Listener{AfterWrite: func(_ context.Context, write meta.Write) {
		for op := range write.Ops() {
			w.changes.record(op)
		}
		if w.seenTrigger.Load() {
			if write.Err == nil {
				w.writes.Add(1)
			}
			w.wakeAfter(write)
		}
	}}
}

// mayHaveNewMessages reports whether a write may have added messages that no dispatcher knows of. That includes an
// append that fails as a duplicate: its earlier attempt may have arrived late, or its process may have stopped before
// it sent the event.
func mayHaveNewMessages(write meta.Write) bool {
	return write.MayHaveCommitted() ||
		meta.IsConditionFailed(write.Err, meta.ReasonDuplicate) || meta.IsConditionFailed(write.Err, meta.ReasonSequence)
}

// wakeAfter sends the events that a write requires.
func (w *Waker) wakeAfter(write meta.Write) {
	if !mayHaveNewMessages(write) {
		return
	}
	var events []Event
	now := w.clock.Millis()
	w.mu.Lock()
	for op, result := range write.Ops() {
		t := w.topicToWake(op, now)
		if t == nil {
			continue
		}
		head, _ := result.Item.Record.(*record.Head) // nil unless the write succeeded
		for _, d := range t.dispatchers {
			awake := head != nil && unexpired(head.AwakeUntil[d.mark], now)
			if !awake && !slices.Contains(events, d.event) {
				events = append(events, d.event)
			}
		}
	}
	w.mu.Unlock()
	for _, e := range events {
		w.wake(e)
	}
}

// topicToWake returns the topic to which op adds messages that cannot wait for the next tick, or nil.
func (w *Waker) topicToWake(op meta.Op, now queue.Millis) *watchedTopic {
	switch op := op.(type) {
	case record.Append:
		return w.segments[op.Segment]
	case meta.Put:
		if entry, ok := op.Record.(*record.Delayed); ok && beforeNextTick(entry.Visible, now) {
			if t, ok := w.topics.Peek(entry.Topic); ok && !unexpired(t.awakeUntil, now.Add(recheckInterval)) {
				t.awakeUntil = entry.Visible
				return t
			}
		}
	}
	return nil
}

// notify signals a channel of capacity 1 without blocking.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// signaled reports whether ch is closed or holds a signal, which it consumes. It returns false for a nil channel.
func signaled(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// horizon is how far ticks and dispatchers look ahead: to the next tick, which may be a little late.
const horizon = 65 * time.Second

// Lookahead is how long before a delayed message or a retry is due WakeWaiting must be called for its topic.
const Lookahead = horizon

// beforeNextTick reports whether at is set and comes before the next tick.
func beforeNextTick(at, now queue.Millis) bool { return at != 0 && at <= now.Add(horizon) }

// lookaheadOf returns how long a subscription's dispatcher waits for a retry, or for a claim to expire.
func lookaheadOf(sub *record.Subscription) time.Duration {
	if sub.Trigger.IsAsync() && !sub.HasRateLimit() { // the tokens of a rate limit would be wasted without a dispatcher
		return consume.JobEndWait
	}
	return horizon
}

// unexpired reports whether a mark, lease or cooldown is still in effect. One that ends beyond the horizon was set by a
// process with a wrong clock, and is ignored.
func unexpired(until, now queue.Millis) bool { return now < until && beforeNextTick(until, now) }

// WakeWaiting wakes those of a topic's triggers that have work before the next tick. The leader calls it for retries and delayed
// messages, and to make up for lost events. nextDelayed is when the topic's first delayed message is due, or 0.
//
// It returns when the unfinished messages need another call, or 0 if there are none. A trigger whose backlog cannot be read is woken.
func (s *Service) WakeWaiting(ctx context.Context, m *catalog.Map, nextDelayed queue.Millis) (next queue.Millis, err error) {
	now, woken := s.Clock.Millis(), make(map[Event]bool)
	for _, sub := range m.Triggered() {
		event := eventOf(m, sub)
		if paused(m, sub) || woken[event] {
			continue
		}
		if !beforeNextTick(nextDelayed, now) {
			soon := now.Add(horizon)
			if s.Wake != nil { // in Run, a dispatcher sets a timer instead of waiting
				soon = now.Add(lookaheadOf(sub))
			}
			f, readErr := s.forecast(ctx, m, sub, now, soon)
			err = cmp.Or(err, readErr)
			if readErr == nil && (f.Due == 0 || f.Due > soon) {
				if f.Due != 0 {
					next = queue.Earlier(next, queue.Earlier(f.Due.Add(-Lookahead), f.RecheckAt))
				}
				continue
			}
		}
		woken[event], next = true, now
		s.Waker.wake(event)
	}
	return next, err
}

// forecast returns when a trigger has work. During a Retry-After it has none, whatever is waiting.
func (s *Service) forecast(ctx context.Context, m *catalog.Map, sub *record.Subscription, now, soon queue.Millis) (consume.Forecast, error) {
	f, err := s.Consume.Forecast(ctx, m, sub, soon)
	if err != nil || f.Due == 0 || f.Due > soon {
		return f, err
	}
	st, err := s.readState(ctx, sub.Trigger.ID)
	if err != nil {
		return f, err
	}
	if health := st.healthOf(sub.Trigger); retryAfterActive(&health, now) {
		return consume.Forecast{Due: health.DeferredUntil}, nil
	}
	return f, nil
}
