package pgnotify

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/notify"
)

// heartbeat says that its sender is alive, and has sent its earlier hints; see notify.Peers.
var heartbeat = notify.Hint{Kind: '.'}

// heartbeatLoop sends heartbeats while any process listens, until ctx ends. It does not depend on this process's own
// listening connection, because the process can commit without that.
func (r *Relay) heartbeatLoop(ctx context.Context) {
	for ctx.Err() == nil {
		r.refreshOthersListening(ctx)
		if r.listening.Load() || r.othersListening.Load() {
			r.Publish(heartbeat)
		}
		_ = backoff.Sleep(ctx, notify.HeartbeatInterval)
	}
}

// refreshOthersListening updates r.othersListening while this process does not listen. Otherwise checkPeers does that.
func (r *Relay) refreshOthersListening(ctx context.Context) {
	if r.listening.Load() {
		return
	}
	if listeners, _ := r.countListeners(ctx); !r.listening.Load() {
		r.othersListening.Store(listeners > 0)
	}
}

// maxUnheardHeartbeats is how many heartbeats may be sent without coming back before the listening connection is replaced.
// A process that cannot send keeps the connection, because its lock makes the other processes poll.
const maxUnheardHeartbeats = 3

// checkPeers delivers a gap if hints of other processes may have been lost. Its query also tests the listening connection, which a server that has
// vanished does not close.
func (r *Relay) checkPeers(ctx context.Context, conn *pgx.Conn, peers *notify.Peers, deliver func(notify.Hint)) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	now := time.Now() // heartbeats that arrive during the query are not handled until after it
	var listeners int
	if err := conn.QueryRow(ctx, r.scope.countListenersSQL()).Scan(&listeners); err != nil {
		return err
	}
	if others := listeners > 1; r.othersListening.Swap(others) != others && others {
		r.hurry()
	}
	if h, ok := peers.Check(listeners-1, now); ok {
		deliver(h)
	}
	r.hearsAll.Store(peers.Reliable())
	hearsSelf := peers.HearsSelf(now)
	if !hearsSelf && r.unheardHeartbeats.Load() >= maxUnheardHeartbeats {
		return errors.New("this server's own heartbeats do not reach its listening connection")
	}
	r.logSilence(!peers.Reliable(), hearsSelf)
	return nil
}

// silentChecksBeforeWarning keeps a server that is just starting from causing a warning.
const silentChecksBeforeWarning = 5

// logSilence tells the operator why idle workers have begun to load the database, and when that has ended.
func (r *Relay) logSilence(silent, hearsSelf bool) {
	if !silent {
		if r.silentChecks >= silentChecksBeforeWarning {
			r.logger.Info("all servers send heartbeats again, so waiting consumers have stopped polling")
		}
		r.silentChecks = 0
		return
	}
	r.silentChecks++
	switch {
	case r.silentChecks != silentChecksBeforeWarning:
	case !hearsSelf:
		r.logger.Warn("this server does not receive its own heartbeats; waiting consumers poll the database until notifications work again")
	default:
		r.logger.Warn("another server is connected but sends no heartbeats, because it hangs or is of an earlier version; " +
			"waiting consumers poll the database until it is stopped or upgraded")
	}
}
