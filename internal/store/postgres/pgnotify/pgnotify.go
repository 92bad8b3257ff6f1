// Package pgnotify implements notify.Relay with PostgreSQL's LISTEN and NOTIFY.
//
// Invariants:
//   - A notification is a transaction of its own, and waits for neither the disk nor a standby. PostgreSQL commits
//     notifying transactions one at a time, so a NOTIFY inside a write would serialize all writes.
//   - A process sends at most one notification of hints per sendInterval, however many it has. While no other process
//     listens, it sends one per aloneInterval.
//   - A hint about messages that no other process awaits may be delayed by deferInterval. It is never dropped, and no
//     heartbeat or confirmation overtakes it.
//   - Wherever a hint may have been lost, the receiver gets a gap instead. Heartbeats reveal a sender that has stopped.
//   - The relay is reliable only while its own heartbeats, which it sends through the pool, reach its listening connection.
//   - Through a pooler, a connection subscribes to hints only after a probe has reached it.
package pgnotify

import (
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

const (
	// retryInterval is the pause after a failure to send or to listen.
	retryInterval = 250 * time.Millisecond
	// responseTimeout is how long the server may take to answer a statement.
	responseTimeout = 3 * time.Second
)

// Relay implements notify.Relay. Run must be called at most once.
type Relay struct {
	db     *postgres.DB
	logger *slog.Logger
	scope  scope
	// origin starts each notification of this process, so that it can ignore its own.
	origin        string
	outbox        *outbox
	confirmations confirmations
	// urgent has a value if another process has joined, or a caller waits for a delivery.
	urgent        chan struct{}
	aloneInterval time.Duration
	// listening is set while this process listens, and othersListening if another one did at the last check.
	listening, othersListening atomic.Bool
	// cannotListen is set from a lost probe until this process listens.
	cannotListen atomic.Bool
	// unheardHeartbeats counts the heartbeats that were sent since one last came back.
	unheardHeartbeats atomic.Int64
	// hearsAll is set while this process listens, and has heartbeats from all listeners.
	hearsAll atomic.Bool
	// awaited has the time of the last notify.KindAwaited for each topic.
	awaited lru.Cache[string, time.Time]
	// silentChecks counts the consecutive checks that found a listener without heartbeats. Only listenLoop uses it.
	silentChecks int
}

var _ notify.Relay = (*Relay)(nil)

// New returns a Relay, which does nothing until Run is called. logger may be nil.
func New(db *postgres.DB, logger *slog.Logger) *Relay {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	return &Relay{
		db: db, logger: logger, scope: scopeOf(db), origin: rand.Text(), outbox: newOutbox(),
		confirmations: confirmations{pending: make(map[string]*confirmation)},
		urgent:        make(chan struct{}, 1), aloneInterval: aloneInterval,
		awaited: lru.New[string, time.Time](lru.FleetSize),
	}
}

// Delivered implements notify.Relay.
func (r *Relay) Delivered() <-chan struct{} {
	defer r.hurry()
	return r.outbox.delivered()
}

// Run implements notify.Relay. Where notifications do not arrive, it only delivers a gap after each outage. It still sends
// hints if other processes listen, because those rely on them.
func (r *Relay) Run(ctx context.Context, deliver func(notify.Hint)) {
	var senders sync.WaitGroup
	defer senders.Wait()
	senders.Go(func() { r.sendLoop(ctx) })
	senders.Go(func() { r.heartbeatLoop(ctx) })
	r.listenLoop(ctx, deliver)
}
