package consume

import (
	"container/list"
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/engine/longpoll"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// longPoll is the waiting of one claim request.
type longPoll struct {
	longpoll.Timer
	s *Service
	// group is the subscription in whose longPollGroup entry the claim last slept; empty before its first sleep.
	group queue.SubscriptionID
}

// sleepInGroup returns when a claim whose pass found nothing should poll again. If another long poll is already polling
// the subscription, this one sleeps until that one wakes it or its own time is up. If a producer has claimed messages
// for the poll meanwhile, it returns the pass that holds them.
func (p *longPoll) sleepInGroup(ctx context.Context, pass *claimPass, signal <-chan struct{}, atInFlightLimit bool) *claimPass {
	p.group, p.Signaled = pass.sub.ID, false
	woken, done := p.s.polls.join(p.group, atInFlightLimit)
	defer done()
	if woken != nil {
		p.SleepUntilWoken(ctx, woken)
		return nil
	}
	idle := p.s.registerIdle(ctx, pass, signal)
	if pass.atRateLimit {
		signal = nil // new messages and acks bring no tokens
	}
	due := pass.nextDue
	if due != 0 && pass.sub.HasRateLimit() {
		due = max(due, p.s.Clock.Millis()+1) // a token may have arrived during the pass
	}
	p.Sleep(ctx, signal, due, len(pass.m.Open))
	return p.s.collectHandoff(ctx, idle)
}

// leaveGroup is called when a claim stops waiting. It wakes n other long polls, and at least one if none is polling.
func (p *longPoll) leaveGroup(n int) { p.s.polls.wake(p.group, n) }

// pollOrigin is when a long poll began, and the subscription that it found then.
type pollOrigin struct {
	began queue.Millis
	sub   *record.Subscription
}

// replacedBy reports whether sub differs from the first subscription passed to it, and was created since the poll
// began. An older subscription does not count: it means that the first came from a stale cache, or that a link was
// switched. Subscriptions are compared by creation time, because a seek changes their ID.
func (o *pollOrigin) replacedBy(sub *record.Subscription) bool {
	if o.sub == nil {
		o.sub = sub
	}
	return (sub.Topic != o.sub.Topic || sub.Created != o.sub.Created) && sub.Created >= o.began
}

// longPollGroup lets only one of each subscription's long polls poll the store. The others sleep until it finds
// messages, so any number of idle consumers cost as much as one. It is safe for concurrent use.
type longPollGroup struct {
	mu   sync.Mutex // guards subs and its entries
	subs map[queue.SubscriptionID]*pollWaiters
}

// pollWaiters are the long polls of one subscription.
type pollWaiters struct {
	hasPoller       bool
	atInFlightLimit bool      // the poller is waiting for claims to end
	sleepers        list.List // of chan struct{}, oldest first
}

func newLongPollGroup() *longPollGroup {
	return &longPollGroup{subs: make(map[queue.SubscriptionID]*pollWaiters)}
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
		w.hasPoller, w.atInFlightLimit = true, atInFlightLimit
		return nil, func() {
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

// waitsForCapacity reports whether a long poll is waiting for claims of the subscription to end.
func (g *longPollGroup) waitsForCapacity(sub queue.SubscriptionID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	w := g.subs[sub]
	return w != nil && w.hasPoller && w.atInFlightLimit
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
