package consume

import (
	"container/list"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// wakes is how many others a long poll wakes that found messages. All who wait are awake after a few steps if there is
// something for all, and few of them look in vain if there is not.
const wakes = 2

// watch has one of a subscription's long polls look for messages; the others sleep until it finds some. So those that
// wait cost what one costs, however many there are. Safe for concurrent use.
type watch struct {
	mu   sync.Mutex // guards subs, and all in it
	subs map[queue.SubscriptionID]*watched
}

type watched struct {
	by     bool // somebody looks from time to time
	full   bool // the one who looks waits for others to end their claims
	asleep list.List
}

func newWatch() *watch { return &watch{subs: make(map[queue.SubscriptionID]*watched)} }

// begin is called with a long poll that found nothing. If woken is nil it is the one to look; otherwise it sleeps
// until woken is closed. end must be called when it looks again. full says that only the limit of messages in flight kept
// messages back.
func (w *watch) begin(sub queue.SubscriptionID, full bool) (woken <-chan struct{}, end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	of := w.subs[sub]
	if of == nil {
		of = &watched{}
		w.subs[sub] = of
	}
	if !of.by {
		of.by, of.full = true, full
		return nil, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			of.by = false
			w.tidy(sub, of)
		}
	}
	ch := make(chan struct{})
	e := of.asleep.PushBack(ch)
	return ch, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		of.asleep.Remove(e) // unless it was woken
		w.tidy(sub, of)
	}
}

// full reports whether somebody waits for claims of a subscription to end.
func (w *watch) full(sub queue.SubscriptionID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	of := w.subs[sub]
	return of != nil && of.by && of.full
}

// leave is called with a long poll that waits no longer. It wakes so many others, and one at least if nobody looks.
func (w *watch) leave(sub queue.SubscriptionID, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	of := w.subs[sub]
	if of == nil {
		return
	}
	if !of.by {
		n = max(n, 1)
	}
	for ; n > 0 && of.asleep.Len() > 0; n-- {
		ch, _ := of.asleep.Remove(of.asleep.Front()).(chan struct{})
		close(ch)
	}
	w.tidy(sub, of)
}

func (w *watch) tidy(sub queue.SubscriptionID, of *watched) {
	if !of.by && of.asleep.Len() == 0 && w.subs[sub] == of {
		delete(w.subs, sub)
	}
}
