package consume

import (
	"container/list"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// longPollGroup lets only one of each subscription's long polls poll the store. The others sleep until it finds
// messages, so any number of idle consumers cost as much as one. It is safe for concurrent use.
type longPollGroup struct {
	hub *notify.Hub

	mu   sync.Mutex // guards subs and its entries
	subs map[queue.SubscriptionID]*pollWaiters
}

// pollWaiters are the long polls of one subscription.
type pollWaiters struct {
	hasPoller bool
	sleepers  list.List // of chan struct{}, oldest first
}

func newLongPollGroup(hub *notify.Hub) *longPollGroup {
	return &longPollGroup{hub: hub, subs: make(map[queue.SubscriptionID]*pollWaiters)}
}

// join registers a long poll that found nothing. If woken is nil the caller is the subscription's poller; otherwise it
// should sleep until woken is closed. Either way it must call done before it polls again. atInFlightLimit means that
// only the in-flight limit held messages back.
func (g *longPollGroup) join(sub queue.SubscriptionID, atInFlightLimit bool) (woken <-chan struct{}, done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w := g.subs[sub]
	if w == nil {
		w = &pollWaiters{}
		g.subs[sub] = w
	}
	if !w.hasPoller {
		w.hasPoller = true
		stopAwaiting := func() {}
		if atInFlightLimit {
			stopAwaiting = g.hub.AwaitCapacity(sub)
		}
		return nil, func() {
			stopAwaiting()
			g.mu.Lock()
			defer g.mu.Unlock()
			w.hasPoller = false
			g.prune(sub, w)
		}
	}
	ch := make(chan struct{})
	sleeper := w.sleepers.PushBack(ch)
	return ch, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		w.sleepers.Remove(sleeper) // does nothing if wake has removed it
		g.prune(sub, w)
	}
}

// hasWaiters reports whether a long poll of the subscription is asleep.
func (g *longPollGroup) hasWaiters(sub queue.SubscriptionID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.subs[sub] != nil
}

// wake wakes n sleepers, and at least one if the subscription has no poller.
func (g *longPollGroup) wake(sub queue.SubscriptionID, n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w := g.subs[sub]
	if w == nil {
		return
	}
	if !w.hasPoller {
		n = max(n, 1)
	}
	for ; n > 0 && w.sleepers.Len() > 0; n-- {
		ch, _ := w.sleepers.Remove(w.sleepers.Front()).(chan struct{})
		close(ch)
	}
	g.prune(sub, w)
}

// prune removes an entry that is empty. The caller holds g.mu.
func (g *longPollGroup) prune(sub queue.SubscriptionID, w *pollWaiters) {
	if !w.hasPoller && w.sleepers.Len() == 0 && g.subs[sub] == w {
		delete(g.subs, sub)
	}
}

// WakeFanOut is how many sleeping long polls are woken by one that finds messages. If there are messages for all of
// them, all are awake after a few steps. If not, few of them poll for nothing.
const WakeFanOut = 2
