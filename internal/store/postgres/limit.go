package postgres

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file shares a connection limit among processes. A process cannot see that another one is being refused, and a
// pooler does not reveal its limit. So each process that is refused gives up some of its own connections, and takes them
// back slowly. The probe makes sure that a process is also refused if it already has all the connections that it needs.
// Larger pools give up more, so the shares converge.

const (
	// limitHold is how long a pool keeps its reduced size, which gives other processes time to connect.
	limitHold = 5 * time.Second
	// limitGrowthInterval is the time in which a reduced pool then regains one connection.
	limitGrowthInterval = 500 * time.Millisecond
	// warningInterval is the minimum time between two warnings about the same condition.
	warningInterval = time.Minute
)

// errNoSession is how a full pooler in session mode appears: it accepts a client, and queues its first statement.
var errNoSession = errors.New("the server accepted a connection but did not respond on it in time; " +
	"if it is a pooler, it has no free connection")

// isRefusal reports whether a connection attempt failed because of a connection limit.
func isRefusal(err error) bool {
	const codeProtocolViolation = "08P01" // PgBouncer uses it for all its errors
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == codeProtocolViolation {
		return strings.Contains(e.Message, "connections") || strings.Contains(e.Message, "query_wait_timeout")
	}
	return codeOf(err) == codeTooManyConnections || errors.Is(err, errNoSession)
}

// poolLimit is the number of connections that a pool may have.
type poolLimit struct {
	max int
	// reduced is the limit that the last refusal set, at reducedAt.
	reduced   int
	reducedAt time.Time
}

func (l *poolLimit) at(now time.Time) int {
	if l.reducedAt.IsZero() {
		return l.max
	}
	regained := max(now.Sub(l.reducedAt)-limitHold, 0) / limitGrowthInterval
	return int(min(int64(l.max), int64(l.reduced)+int64(regained)))
}

// reduce takes a third from a pool of the given size after a refused attempt. An attempt that started before the last
// reduction says nothing new.
func (l *poolLimit) reduce(size int, started, now time.Time) {
	if started.Before(l.reducedAt) {
		return
	}
	size = min(size, l.at(now))
	if size > 1 {
		l.reduced = size - (size+1)/3
	} else {
		l.reduced = 2 // the pool has nothing to give, and must keep asking to get what the others give up
	}
	l.reducedAt = now
}

// shrink gives up connections after an attempt that began at started was refused. Busy ones close when they are released.
func (p *pool) shrink(started time.Time) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	// Of the attempts in progress, one is usually the refused one, and the others may still succeed.
	p.limit.reduce(p.open+max(p.dialing-1, 0), started, now)
	p.discardIdle(func(conn *pooledConn) bool { return !p.reusable(conn, now) })
}

// noteRefusal handles a refused connection attempt of the pool, the monitor or a caller of Dial.
func (db *DB) noteRefusal(cause error, started time.Time) {
	db.refusals.Add(1)
	if db.pool == nil {
		return // Connect returns the error
	}
	db.pool.shrink(started)
	if db.limitWarning.due() {
		db.logger.Warn("PostgreSQL or its pooler refuses more connections, so requests wait for the open ones: "+
			"raise its connection limit, or lower pool_max_conns in the URL",
			"database", db.name, "pool_max_conns", db.pool.config.MaxConns, "error", cause)
	}
}

// warningThrottle limits a repeated warning to one per warningInterval.
type warningThrottle struct{ last atomic.Pointer[time.Time] }

func (w *warningThrottle) due() bool {
	now, last := time.Now(), w.last.Load()
	return (last == nil || now.Sub(*last) >= warningInterval) && w.last.CompareAndSwap(last, &now)
}
