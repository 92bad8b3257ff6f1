package pgnotify

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

const (
	// sendInterval is the pause after a notification, in which further hints are coalesced.
	sendInterval = 4 * time.Millisecond
	// aloneInterval is the longer pause of a process that nobody listens to.
	aloneInterval = time.Second
	// maxPayload is PostgreSQL's limit on the payload of a notification.
	maxPayload = 7999
	// maxPending bounds the hints that wait to be sent. Any more are replaced by one gap.
	maxPending = 4096
)

// outbox holds the hints that have not been sent yet, without duplicates.
type outbox struct {
	// ready has a value if there may be something to take.
	ready chan struct{}

	mu      sync.Mutex // guards the fields below
	pending map[notify.Hint]struct{}
	// done is closed when the pending hints have been delivered. It is nil until somebody waits for that.
	done chan struct{}
	// deferred signals ready at deferUntil. It is nil unless a deferrable hint is pending.
	deferred   *time.Timer
	deferUntil time.Time
}

func newOutbox() *outbox {
	return &outbox{ready: make(chan struct{}, 1), pending: make(map[notify.Hint]struct{})}
}

var gap = notify.Hint{Kind: notify.KindGap}

func (o *outbox) add(h notify.Hint) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.insert(h)
	o.signal()
}

// addDeferrable adds a hint that may wait until deferInterval after the last such hint was sent.
func (o *outbox) addDeferrable(h notify.Hint) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.insert(h)
	if o.deferred == nil {
		o.deferred = time.AfterFunc(time.Until(o.deferUntil), o.signal)
	}
}

// insert adds a hint to the pending ones. The caller holds mu.
func (o *outbox) insert(h notify.Hint) {
	if len(o.pending) >= maxPending {
		clear(o.pending)
		h = gap
	}
	o.pending[h] = struct{}{}
}

func (o *outbox) delivered() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.done == nil {
		o.done = make(chan struct{})
	}
	o.signal()
	return o.done
}

func (o *outbox) signal() { tasks.Signal(o.ready) }

// take empties the outbox. Unless done is nil, somebody waits for the delivery of the hints.
func (o *outbox) take() (hints map[notify.Hint]struct{}, done chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.deferred != nil {
		o.deferred.Stop()
		o.deferred = nil
		o.deferUntil = time.Now().Add(deferInterval)
	}
	hints, done = o.pending, o.done
	o.pending, o.done = make(map[notify.Hint]struct{}), nil
	return hints, done
}

// sendLoop sends hints as soon as they are due, until ctx ends.
func (r *Relay) sendLoop(ctx context.Context) {
	for {
		select {
		case <-r.outbox.ready:
		case <-ctx.Done():
			return
		}
		hints, done := r.outbox.take()
		if r.cannotListen.Load() {
			if !r.othersListening.Load() {
				continue // usually all processes are behind the pooler
			}
			done = nil // the replies would not arrive
		}
		payloads := encode(r.origin, hints)
		for i, payload := range payloads {
			if i > 0 && backoff.Sleep(ctx, sendInterval) != nil || !r.send(ctx, payload) {
				return
			}
		}
		if _, sent := hints[heartbeat]; sent {
			r.unheardHeartbeats.Add(1)
		}
		if done != nil && !r.confirm(ctx, done) {
			return
		}
		if len(payloads) == 0 || backoff.Sleep(ctx, sendInterval) != nil || r.othersListening.Load() {
			continue // the next count notices when the others have left
		}
		r.refreshOthersListening(ctx)
		if r.othersListening.Load() {
			continue
		}
		// Notifications would cost a busy process several percent of its throughput, and reach nobody.
		select {
		case <-r.urgent:
		case <-time.After(r.aloneInterval):
		case <-ctx.Done():
		}
	}
}

// hurry ends the pause of a process that was alone.
func (r *Relay) hurry() { tasks.Signal(r.urgent) }

// send sends one notification. It reports false if ctx ends first.
func (r *Relay) send(ctx context.Context, payload string) bool {
	return r.retry(ctx, notifyStatement(r.scope.channel, payload))
}

func notifyStatement(channel, payload string) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, $2)`, channel, payload)
		return err
	}
}

// retry repeats a statement until it succeeds, and reports false if ctx ends first. It logs no failures, because package
// postgres reports an outage.
func (r *Relay) retry(ctx context.Context, statement func(context.Context, *pgx.Conn) error) bool {
	retry := backoff.Retry{Delay: backoff.Fixed(retryInterval)}
	for range retry.Attempts(ctx) {
		if attempt(ctx, r.db, statement) == nil {
			return true
		}
	}
	return false
}

// attempt runs a statement on a connection of the pool.
func attempt(ctx context.Context, db *postgres.DB, statement func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	return db.Read(ctx, "notify", statement)
}

// encode packs hints into as few payloads as it can. A payload is the origin followed by the hints, separated by spaces.
// A hint is its kind followed by its subject.
func encode(origin string, hints map[notify.Hint]struct{}) (payloads []string) {
	payload := []byte(origin)
	for h := range hints {
		if len(payload)+2+len(h.Subject) > maxPayload {
			payloads, payload = append(payloads, string(payload)), payload[:len(origin)]
		}
		payload = append(append(payload, ' ', byte(h.Kind)), h.Subject...)
	}
	if len(payload) > len(origin) {
		payloads = append(payloads, string(payload))
	}
	return payloads
}
