package postgres

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// withholdFor is how long the pool stays smaller by one connection after the database has refused one.
	withholdFor = 5 * time.Second
	// limitWarningInterval is the least time between two warnings about refused connections.
	limitWarningInterval = time.Minute
)

// slots limits the concurrent calls to the number of connections that the database grants. The pool alone would dial for
// every call that finds no idle connection, and fail that call if the database refuses.
type slots struct {
	taken    chan struct{}
	withheld atomic.Int32
	// warnedAt is the Unix time of the last warning.
	warnedAt atomic.Int64
}

// acquire returns a connection of the pool, which the caller passes to release. If the database has reached a connection
// limit, acquire waits for one of the connections that this process already has.
func (db *DB) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	for {
		select {
		case db.slots.taken <- struct{}{}:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		conn, err := db.pool.Acquire(ctx)
		if err == nil {
			return conn, nil
		}
		if codeOf(err) != codeTooManyConnections || !db.slots.withhold() {
			<-db.slots.taken
			return nil, err
		}
		db.warnAboutLimit(err)
	}
}

func (db *DB) release(conn *pgxpool.Conn) {
	conn.Release()
	<-db.slots.taken
}

// withhold keeps the caller's slot taken for a while. It refuses the last slot: there is then no connection to wait for.
func (s *slots) withhold() bool {
	if int(s.withheld.Add(1)) >= cap(s.taken) {
		s.withheld.Add(-1)
		return false
	}
	time.AfterFunc(withholdFor, func() {
		s.withheld.Add(-1)
		<-s.taken
	})
	return true
}

func (db *DB) warnAboutLimit(cause error) {
	now, last := time.Now(), db.slots.warnedAt.Load()
	if now.Sub(time.Unix(last, 0)) < limitWarningInterval || !db.slots.warnedAt.CompareAndSwap(last, now.Unix()) {
		return
	}
	db.logger.Warn("PostgreSQL refuses more connections, so requests wait for the open ones: "+
		"raise its connection limit, or lower pool_max_conns in the URL",
		"database", db.name, "pool_max_conns", cap(db.slots.taken), "error", cause)
}
