package trigger

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// horizon is how far ticks and dispatchers look ahead: to the next tick, which may be a little late.
const horizon = 65 * time.Second

// soon reports whether a time, of which 0 is none, comes before the next tick.
func soon(at, now queue.Millis) bool { return at != 0 && at <= now.Add(horizon) }

// holds reports whether a mark, lease or rest lasts. One that ends past the horizon was set by a wrong clock.
func holds(until, now queue.Millis) bool { return now < until && soon(until, now) }

// visit is a topic with triggers, and when its next delayed message is due.
type visit struct {
	m    *topics.Map
	next queue.Millis
}

// OnScanned is for delay.Deps.
func (w *Waker) OnScanned(m *topics.Map, next queue.Millis) {
	if len(m.Triggered()) == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.visits[m.ID()] = visit{m, next}
	ring(w.bell)
}

// swapSettled replaces what the tick knows of a topic.
func (w *Waker) swapSettled(id queue.TopicID, next map[queue.SubscriptionID]queue.Millis) (old map[queue.SubscriptionID]queue.Millis) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t := w.topics[id]; t != nil {
		old, t.settled = t.settled, next
	}
	return old
}

// Tick wakes the triggers that have unfinished messages, or delayed ones that are due before the next tick. It covers the topics
// that the backstop of internal/engine/delay has visited since the last one. After a run of internal/jobs/messageage that found all quiet it makes no
// store call. A trigger that cannot be judged is woken.
func (s *Service) Tick(ctx context.Context) error {
	w := s.Waker
	w.mu.Lock()
	visits := maps.Clone(w.visits)
	clear(w.visits)
	w.mu.Unlock()
	var errs []error
	for _, id := range slices.Sorted(maps.Keys(visits)) {
		v, now := visits[id], s.Clock.Millis()
		known, settled := w.swapSettled(id, nil), make(map[queue.SubscriptionID]queue.Millis)
		for _, sub := range v.m.Triggered() {
			switch since, was := known[sub.ID]; {
			case paused(v.m, sub):
			case soon(v.next, now):
				w.OnChanged(v.m, sub)
			case was && s.Quiet(sub.ID, since):
				settled[sub.ID] = since
			default:
				b, err := s.Consume.TotalBacklog(ctx, v.m, sub)
				if errs = append(errs, err); b.Settled {
					settled[sub.ID] = now
				} else {
					w.OnChanged(v.m, sub)
				}
			}
		}
		w.swapSettled(id, settled)
	}
	return errors.Join(errs...)
}
