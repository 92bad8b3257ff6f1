package pgnotify

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/notify"
)

// To learn that its hints were delivered, a process sends a request after them, and counts the listeners. Notifications
// arrive in order, so a listener that replies has delivered the hints. The subject of both is a random token.
const (
	kindRequest notify.Kind = '?'
	kindReply   notify.Kind = '!'
)

// confirmTimeout is when a request that lacks replies is forgotten. Its callers have stopped waiting long before.
const confirmTimeout = time.Minute

// confirmations are the requests that wait for replies, by token.
type confirmations struct {
	mu      sync.Mutex // guards pending and its values
	pending map[string]*confirmation
}

type confirmation struct {
	// missing is the number of listeners that have not replied.
	missing int
	done    chan struct{}
}

// confirm asks all listeners, this process's included, to reply, and has done closed when they have. It does not wait for
// that. It reports false if ctx ends.
func (r *Relay) confirm(ctx context.Context, done chan struct{}) bool {
	listeners, ok := r.countListeners(ctx)
	if !ok {
		return false
	}
	token := rand.Text()
	r.confirmations.add(token, &confirmation{missing: max(listeners, 1), done: done})
	return r.send(ctx, r.origin+" "+string(kindRequest)+token)
}

// countListeners returns the number of processes that listen, including this one. It reports false if ctx ends.
func (r *Relay) countListeners(ctx context.Context) (listeners int, ok bool) {
	ok = r.retry(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, r.scope.countListenersSQL()).Scan(&listeners)
	})
	return listeners, ok
}

func (c *confirmations) add(token string, request *confirmation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending[token] = request
	time.AfterFunc(confirmTimeout, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pending, token)
	})
}

// countReply counts a reply, unless it answers another process's request.
func (c *confirmations) countReply(token string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if request := c.pending[token]; request != nil {
		request.missing--
		if request.missing == 0 {
			close(request.done)
			delete(c.pending, token)
		}
	}
}
