package activity

import (
	"context"
	"maps"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Timers holds the times at which topics have delayed messages due. A server promotes those to the second, although it reads
// the index less often. A lost timer only delays a promotion until the next visit, and a wrong one causes a needless read. The
// zero value is ready for concurrent use.
//
// A timer is set after its message is written, and removed before the messages are read, so no interleaving loses a message.
type Timers struct {
	mu  sync.Mutex // guards due
	due map[queue.TopicID]queue.Millis
}

// Listener returns a listener that sets timers for the delayed messages that this process writes.
func (t *Timers) Listener() meta.Listener {
	return meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		for op := range w.Ops() {
			put, _ := op.(meta.Put)
			switch r := put.Record.(type) {
			case *record.Delayed:
				t.Set(r.Topic, r.Visible)
			case *record.Topic:
				t.Set(r.ID, r.TakeOverAt())
			}
		}
	}}
}

// Set sets a topic's timer, unless it has an earlier one. It ignores the time 0.
func (t *Timers) Set(topic queue.TopicID, at queue.Millis) {
	if at == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.due == nil {
		t.due = make(map[queue.TopicID]queue.Millis)
	}
	t.due[topic] = queue.Earlier(t.due[topic], at)
}

// TakeDue removes and returns the timers that are due by the given time.
func (t *Timers) TakeDue(by queue.Millis) map[queue.TopicID]queue.Millis {
	t.mu.Lock()
	defer t.mu.Unlock()
	taken := make(map[queue.TopicID]queue.Millis)
	maps.DeleteFunc(t.due, func(topic queue.TopicID, at queue.Millis) bool {
		if at <= by {
			taken[topic] = at
		}
		return at <= by
	})
	return taken
}

// TakeAll removes and returns all timers, for the process or service set that continues after this one.
func (t *Timers) TakeAll() map[queue.TopicID]queue.Millis {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer clear(t.due)
	return maps.Clone(t.due)
}
