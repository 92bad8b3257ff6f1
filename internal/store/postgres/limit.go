package postgres

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// refusalBackoff is how long the limiter allows one call fewer after PostgreSQL has refused a connection.
	refusalBackoff = 5 * time.Second
	// limitWarningInterval is the minimum time between two warnings about refused connections.
	limitWarningInterval = time.Minute
)

// limiter limits the concurrent calls to the number of connections that PostgreSQL allows. Without it, the pool would
// dial for every call that finds no idle connection, and that call would fail if PostgreSQL refused the connection.
type limiter struct {
	// permits is a semaphore of the pool's size. A send takes a permit, and a receive returns it.
	permits chan struct{}
	// suspended counts the permits that are in their backoff, and belong to no call.
	suspended atomic.Int32
	// warnedAt is the Unix time of the last warning.
	warnedAt atomic.Int64
}

// acquire returns a connection of the pool, which the caller must pass to release. If PostgreSQL has reached a
// connection limit, acquire waits for one of the connections that this process already has.
func (db *DB) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	for {
		select {
		case db.limiter.permits <- struct{}{}:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		conn, err := db.pool.Acquire(ctx)
		if err == nil {
			return conn, nil
		}
		if codeOf(err) != codeTooManyConnections || !db.limiter.trySuspend() {
			<-db.limiter.permits
			return nil, err
		}
		db.warnAboutLimit(err)
	}
}

func (db *DB) release(conn *pgxpool.Conn) {
	conn.Release()
	<-db.limiter.permits
}

// trySuspend takes over the caller's permit and returns it after refusalBackoff. It reports false if all other permits
// are already suspended, because the process then has no connection that the caller could wait for.
func (l *limiter) trySuspend() bool {
	if int(l.suspended.Add(1)) >= cap(l.permits) {
		l.suspended.Add(-1)
		return false
	}
	time.AfterFunc(refusalBackoff, func() {
		l.suspended.Add(-1)
		<-l.permits
	})
	return true
}

func (db *DB) warnAboutLimit(cause error) {
	now, last := time.Now(), db.limiter.warnedAt.Load()
	if now.Sub(time.Unix(last, 0)) < limitWarningInterval || !db.limiter.warnedAt.CompareAndSwap(last, now.Unix()) {
		return
	}
	db.logger.Warn("PostgreSQL refuses more connections, so requests wait for the open ones: "+
		"raise its connection limit, or lower pool_max_conns in the URL",
		"database", db.name, "pool_max_conns", cap(db.limiter.permits), "error", cause)
}
