package rest

import (
	"errors"
	"sync"
	"time"

	topicquota "github.com/spillway-mq/spillway/internal/engine/quota"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// refusalLogInterval is how often the same refusal is logged above level Debug.
const refusalLogInterval = time.Minute

// refusalLog keeps a full disk or backlog from flooding the log. Both last until somebody frees space, and every producer
// retries meanwhile. The refusals are not left out altogether, because no other line reports these states.
type refusalLog struct {
	mu sync.Mutex // guards the fields below
	// logged has the refusals of the interval that began at since.
	logged map[refusal]bool
	since  time.Time
}

// refusal is what repeated refusals have in common. topic is empty for a full disk, which affects all topics.
type refusal struct{ route, topic string }

// observe notes the error of a request, and reports whether it repeats a refusal of the current interval.
func (l *refusalLog) observe(route string, err error, clock queue.Clock) (repeated bool) {
	if err == nil || !topicquota.IsFull(err) {
		return false
	}
	key := refusal{route: route}
	if e, ok := errors.AsType[*queue.Error](err); ok && topicquota.IsBacklogFull(e) {
		key.topic = e.Subject
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := clock(); l.logged == nil || now.Sub(l.since) >= refusalLogInterval {
		l.logged = make(map[refusal]bool)
		l.since = now
	}
	repeated = l.logged[key]
	l.logged[key] = true
	return repeated
}
