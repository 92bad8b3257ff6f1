// Package notify wakes long polls as soon as their topic has claimable messages, so that they need not poll the store.
//
// Signals carry no payload and are best effort. A Hub delivers them within one process, and a Relay, if the store has
// one, carries them to other processes. Waiters also poll periodically (internal/engine/consume), so a missed signal
// delays a message but never loses it.
package notify

import (
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Hub delivers signals within one process. Create it with NewHub; the zero value is not usable. It is safe for
// concurrent use.
type Hub struct {
	// Relay, if set before the first Signal, passes signals on to other processes.
	Relay Relay

	mu     sync.Mutex // guards topics
	topics map[queue.TopicID]*waiters
	closed chan struct{}
	once   sync.Once
}

type waiters struct {
	ch    chan struct{}
	count int
}

// NewHub returns a Hub with no waiters.
func NewHub() *Hub {
	return &Hub{topics: make(map[queue.TopicID]*waiters), closed: make(chan struct{})}
}

// Close ends all current and future waits. A stopping server calls it so that long polls return before the server
// drains its requests.
func (h *Hub) Close() { h.once.Do(func() { close(h.closed) }) }

// Closed returns a channel that Close closes. Callers that wait on a channel from Wait must also select on this one.
func (h *Hub) Closed() <-chan struct{} { return h.closed }

// Wait returns a channel that the topic's next Signal closes, and a function that the caller must call when it stops
// waiting. To avoid missing a signal, call Wait, then check for messages, then receive from the channel.
func (h *Hub) Wait(topic queue.TopicID) (<-chan struct{}, func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := h.topics[topic]
	if w == nil {
		w = &waiters{ch: make(chan struct{})}
		h.topics[topic] = w
	}
	w.count++
	var once sync.Once
	return w.ch, func() { once.Do(func() { h.leave(topic, w) }) }
}

func (h *Hub) leave(topic queue.TopicID, w *waiters) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w.count--
	if w.count == 0 && h.topics[topic] == w {
		delete(h.topics, topic)
	}
}

// Signal wakes all waiters of the topic, in other processes too if there is a Relay. It is cheap and never blocks.
func (h *Hub) Signal(topic queue.TopicID) {
	h.SignalLocal(topic)
	h.SignalRemote(topic)
}

// SignalRemote wakes the waiters of the topic in other processes, if there is a Relay.
func (h *Hub) SignalRemote(topic queue.TopicID) {
	if h.Relay != nil {
		h.Relay.Publish(Hint{Kind: KindMessages, Subject: string(topic)})
	}
}

// SignalAllLocal wakes the waiters of every topic in this process.
func (h *Hub) SignalAllLocal() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range h.topics {
		close(w.ch)
	}
	clear(h.topics)
}

// SignalLocal wakes the topic's waiters in this process.
func (h *Hub) SignalLocal(topic queue.TopicID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if w := h.topics[topic]; w != nil {
		close(w.ch)
		delete(h.topics, topic)
	}
}
