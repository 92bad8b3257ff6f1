package pgnotify

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/notify"
)

// kindJoined announces a new listener, so that a process that was alone sends its hints promptly again.
const kindJoined notify.Kind = '+'

// keepalives make the server close the listening session if this process's machine vanishes. Otherwise it would count as
// a listener for hours, and keep old notifications from being removed.
const keepalives = `SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3;
	SET tcp_user_timeout = 30000; `

// The pause after a lost probe doubles from minProbePause, in case the notification was only late, to maxProbePause.
const (
	minProbePause = time.Second
	maxProbePause = 5 * time.Minute
)

// listenLoop delivers the hints of other processes until ctx ends, and reconnects whenever that fails.
func (r *Relay) listenLoop(ctx context.Context, deliver func(notify.Hint)) {
	warned, probePause := false, minProbePause
	for ctx.Err() == nil {
		err := r.listen(ctx, deliver, func() {
			if warned {
				r.logger.Info("listening for notifications again")
			}
			warned, probePause = false, minProbePause
		})
		if errors.Is(err, errProbeLost) {
			r.pauseListening(ctx, probePause, deliver)
			probePause = min(2*probePause, maxProbePause)
		} else if !warned && ctx.Err() == nil {
			r.logger.Warn("not listening for notifications; consumers poll until the connection is back", "error", err)
		}
		warned = true
		_ = backoff.Sleep(ctx, retryInterval)
	}
}

// pauseListening waits after a lost probe. An outage ends the pause, because the address may lead elsewhere afterwards.
func (r *Relay) pauseListening(ctx context.Context, pause time.Duration, deliver func(notify.Hint)) {
	if !r.cannotListen.Swap(true) {
		r.logger.Warn("notifications do not arrive, as behind a pooler in transaction mode: consumers poll for the messages " +
			"of other processes, and changes of settings take 2 seconds; connect directly or in session mode to avoid that")
	}
	select {
	case <-r.db.Reconnected():
		deliver(gap)
	case <-time.After(pause):
	case <-ctx.Done():
	}
}

// listen receives notifications on one connection until it fails. It calls onListening once it has subscribed.
func (r *Relay) listen(ctx context.Context, deliver func(notify.Hint), onListening func()) error {
	conn, err := r.db.Dial(ctx)
	if err != nil {
		return err
	}
	defer closeConn(ctx, conn)
	if err := r.verifySession(ctx, conn); err != nil {
		return err
	}
	if err := exec(ctx, conn, keepalives+r.scope.subscribeSQL()); err != nil {
		return err
	}
	r.cannotListen.Store(false)
	r.unheardHeartbeats.Store(0)
	r.listening.Store(true)
	defer r.listening.Store(false)
	defer r.hearsAll.Store(false)
	r.Publish(notify.Hint{Kind: kindJoined})
	r.Publish(heartbeat)
	onListening()
	deliver(gap)
	defer deliver(notify.Hint{Kind: notify.KindUnreliable})
	var peers notify.Peers
	for !r.db.Outdated(conn) { // an old primary may keep its connections open
		if err := r.checkPeers(ctx, conn, &peers, deliver); err != nil {
			return err
		}
		if err := r.receive(ctx, conn, &peers, deliver); err != nil {
			return err
		}
	}
	return errors.New("another server has become the primary")
}

// receive handles notifications until it is time for the next check, which is at once when this process begins to hear
// itself.
func (r *Relay) receive(ctx context.Context, conn *pgx.Conn, peers *notify.Peers, deliver func(notify.Hint)) error {
	wait, cancel := context.WithTimeout(ctx, notify.CheckInterval)
	defer cancel()
	heardSelf := peers.HearsSelf(time.Now())
	for {
		n, err := conn.WaitForNotification(wait)
		switch {
		case err == nil:
			r.decode(n.Payload, peers, deliver)
			if !heardSelf && peers.HearsSelf(time.Now()) {
				return nil
			}
		case wait.Err() != nil:
			return ctx.Err()
		default:
			return err
		}
	}
}

// decode handles the hints in a payload of encode. Of its own notifications, a process handles only the heartbeats, and
// the requests, which count as its own replies.
func (r *Relay) decode(payload string, peers *notify.Peers, deliver func(notify.Hint)) {
	origin, hints, _ := strings.Cut(payload, " ")
	own := origin == r.origin
	for field := range strings.FieldsSeq(hints) {
		switch h := (notify.Hint{Kind: notify.Kind(field[0]), Subject: field[1:]}); {
		case h.Kind == kindRequest && own, h.Kind == kindReply:
			r.confirmations.countReply(h.Subject)
		case h.Kind == kindRequest:
			r.Publish(notify.Hint{Kind: kindReply, Subject: h.Subject})
		case own && h == heartbeat:
			peers.HeardSelf(time.Now())
			r.unheardHeartbeats.Store(0)
		case own:
		case h == heartbeat:
			peers.Heard(origin, time.Now())
		case h.Kind == notify.KindAwaited:
			r.awaited.Add(h.Subject, time.Now())
			r.outbox.signal() // a hint for the topic may have been deferred
		case h.Kind == kindJoined:
			r.othersListening.Store(true)
			r.Publish(heartbeat)
			r.hurry()
		default:
			deliver(h)
		}
	}
}

func exec(ctx context.Context, conn *pgx.Conn, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	return conn.PgConn().Exec(ctx, sql).Close()
}

func closeConn(ctx context.Context, conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), retryInterval)
	defer cancel()
	_ = conn.Close(ctx) // the socket is closed in any case
}
