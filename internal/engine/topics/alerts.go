package topics

import (
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// alertEvery is the minimum time between two alerts of a process for a topic; alertPressed if the store is throttling.
	alertEvery   = 20 * time.Second
	alertPressed = 5 * time.Second
	// alertTimeout bounds the write: a commit waits for it.
	alertTimeout = 2 * time.Second
	// maxAlerts bounds the topics that are remembered; forgetting one costs a write.
	maxAlerts = 10_000
)

// alerts has the time of the last alert for each topic. Safe for concurrent use.
type alerts struct {
	mu   sync.Mutex // guards last
	last map[queue.TopicID]time.Time
}

// due reports whether to send an alert now, and records it.
func (a *alerts) due(id queue.TopicID, now time.Time, pressed bool) bool {
	wait := alertEvery
	if pressed {
		wait = alertPressed
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if last, ok := a.last[id]; ok && now.Sub(last) < wait {
		return false
	}
	if a.last == nil || len(a.last) >= maxAlerts {
		a.last = make(map[queue.TopicID]time.Time)
	}
	a.last[id] = now
	return true
}
