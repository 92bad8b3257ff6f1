package pgnotify

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// probeTimeout is how long a probe waits for its notification after that was committed.
const probeTimeout = 2 * time.Second

var errProbeLost = errors.New("a test notification did not arrive")

// verifySession returns errProbeLost if conn leads through a pooler that does not pass notifications on.
//
// A pooler in transaction mode accepts a subscription, but then returns the session to its pool, where nobody can undo it.
// Other clients would get all hints, and the session's lock would count as a listener that never replies.
func (r *Relay) verifySession(ctx context.Context, conn *pgx.Conn) error {
	query, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	var pid uint32
	if err := conn.QueryRow(query, `SELECT pg_backend_pid()`, pgx.QueryExecModeExec).Scan(&pid); err != nil {
		return err
	}
	if pid == conn.PgConn().PID() {
		return nil // a pooler would have announced a process ID of its own
	}
	arrived, err := Probe(ctx, r.db, conn)
	if err == nil && !arrived {
		return errProbeLost
	}
	return err
}

// Probe reports whether a notification that is sent through db's pool reaches listener while that is idle. The channel is
// used only once, so a pooled session that misses the UNLISTEN receives nothing more.
func Probe(ctx context.Context, db *postgres.DB, listener *pgx.Conn) (arrived bool, err error) {
	channel := "spillway_probe_" + rand.Text()
	quoted := pgx.Identifier{channel}.Sanitize()
	if err := exec(ctx, listener, "LISTEN "+quoted); err != nil {
		return false, err
	}
	// This also tells a broken connection from one that only gets no notifications.
	defer func() { err = errors.Join(err, exec(ctx, listener, "UNLISTEN "+quoted)) }()
	if err := attempt(ctx, db, notifyStatement(channel, "")); err != nil {
		return false, err
	}
	wait, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for {
		switch n, err := listener.WaitForNotification(wait); {
		case err != nil && wait.Err() != nil:
			return false, ctx.Err()
		case err != nil:
			return false, err
		case n.Channel == channel: // a pooled session may still listen for another client
			return true, nil
		}
	}
}
