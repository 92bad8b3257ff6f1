package notify

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// repeatInterval is the pause between the repetitions of a hint.
const repeatInterval = 2 * time.Second

// Repeater announces writes whose outcome is unknown. Such a write may take effect after its call has returned, when
// nobody is left to send a signal, so its hints are repeated for queue.CommitTimeout. It is safe for concurrent use.
type Repeater struct {
	announce func(Hint)
	stop     <-chan struct{}

	mu sync.Mutex // guards left
	// left counts the remaining repetitions. A timer is pending exactly while it is not empty.
	left map[Hint]int
}

// NewRepeater returns a Repeater that calls announce until stop is closed.
func NewRepeater(announce func(Hint), stop <-chan struct{}) *Repeater {
	return &Repeater{announce: announce, stop: stop, left: make(map[Hint]int)}
}

// Add schedules the repetitions of a hint.
func (r *Repeater) Add(h Hint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.left) == 0 {
		time.AfterFunc(repeatInterval, r.repeat)
	}
	r.left[h] = int(queue.CommitTimeout/repeatInterval) + 1
}

func (r *Repeater) repeat() {
	select {
	case <-r.stop:
		return
	default:
	}
	for _, h := range r.nextRound() {
		r.announce(h)
	}
}

// nextRound returns the hints to repeat now. They are sorted, because the simulator needs the same order in each run.
func (r *Repeater) nextRound() []Hint {
	r.mu.Lock()
	defer r.mu.Unlock()
	hints := slices.SortedFunc(maps.Keys(r.left), func(a, b Hint) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Subject, b.Subject))
	})
	for _, h := range hints {
		r.left[h]--
		if r.left[h] == 0 {
			delete(r.left, h)
		}
	}
	if len(r.left) > 0 {
		time.AfterFunc(repeatInterval, r.repeat)
	}
	return hints
}
