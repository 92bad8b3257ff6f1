package postgres

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// checkInterval is the time between two checks of a database that works, and recheckInterval of one that does not.
	checkInterval   = 500 * time.Millisecond
	recheckInterval = 200 * time.Millisecond
	// checkTimeout is how long the database may be silent, or its tables locked, before that counts as a failure.
	checkTimeout = 3 * time.Second
	// probeInterval is the time between two tests of whether a new connection can be opened.
	probeInterval = 5 * time.Second
	// causeInterval is the minimum time between two log lines about the changing causes of one outage.
	causeInterval = 5 * time.Second
)

var errSilent = errors.New("the server has not responded for " + checkTimeout.String())

// monitor decides whether calls can succeed. It has a connection of its own, so that a busy pool is not taken for an
// outage. Whenever it cannot have one, it uses the pool, so that its own trouble is not taken for an outage either.
type monitor struct {
	db *DB

	// conn is nil while the monitor has no connection. It opens none before nextDial.
	conn     *pgx.Conn
	nextDial time.Time
	// lost is set from a failed check until the next successful one.
	lost bool
	// unwritableSince is the time of the first of consecutive failed checks of the tables, or zero.
	unwritableSince time.Time
	// failures is the DB's count of failed calls at the last check of the tables.
	failures uint64

	// loggedOutage is the cause in the last log line about the current outage, from loggedAt. It is empty without an outage.
	loggedOutage string
	loggedAt     time.Time
	clockWarning warningThrottle
}

// run checks the database until ctx ends.
func (m *monitor) run(ctx context.Context) {
	defer m.disconnect(ctx)
	for {
		err := m.check(ctx)
		if ctx.Err() != nil {
			return
		}
		if err == nil && m.lost {
			m.lost = false
			tasks.Signal(m.db.reconnected)
		}
		err = cmp.Or(err, m.db.clock.check())
		m.db.setHealth(err)
		m.log(err)
		pause(ctx, recheckInterval, nil)
		if err == nil {
			pause(ctx, checkInterval-recheckInterval, m.db.suspect)
		} else {
			m.nextDial = time.Time{} // reconnect as soon as the outage ends
		}
	}
}

// check returns why calls cannot succeed, or nil.
func (m *monitor) check(ctx context.Context) error {
	if m.conn != nil && m.db.Outdated(m.conn) { // the previous database may keep its connections open
		m.disconnect(ctx)
		m.lost = true
	}
	if m.conn != nil {
		// A closed connection is no outage if another one works.
		if err := m.checkOwnConnection(ctx); m.conn != nil || err == nil || errors.Is(err, errSilent) {
			return err
		}
	}
	// During an outage the pool is free, and it needs a connection first.
	if m.db.health.Load().err == nil && !time.Now().Before(m.nextDial) {
		var err error
		if m.conn, err = m.db.Dial(ctx); err == nil {
			return m.checkOwnConnection(ctx)
		}
		m.nextDial = time.Now().Add(probeInterval)
	}
	return m.checkPooledConnection(ctx)
}

// checkOwnConnection checks the database over m.conn, and closes that if it is of no more use.
func (m *monitor) checkOwnConnection(ctx context.Context) error {
	if err := m.checkServer(ctx, m.conn); err != nil {
		outdated := m.db.Outdated(m.conn)
		m.disconnect(ctx)
		if outdated { // the database was replaced during the check, whose result says nothing about the successor
			m.lost = true
			return m.checkPooledConnection(ctx)
		}
		return m.failed(err)
	}
	err := m.checkPool(ctx)
	if isRefusal(err) {
		m.disconnect(ctx) // the pool needs that connection more
	}
	return err
}

// checkPooledConnection checks the database over a connection of the pool.
func (m *monitor) checkPooledConnection(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, 2*checkTimeout) // longer than a connection attempt, to learn its error
	defer cancel()
	conn, err := m.db.pool.acquire(wait)
	if err != nil {
		if wait.Err() == nil {
			m.lost = true
			return err
		}
		return m.failed(errSilent)
	}
	defer m.db.pool.release(conn)
	if err := m.checkServer(ctx, conn.Conn); err != nil {
		return m.failed(err)
	}
	return nil
}

// checkPool returns an error if the pool has no working connection and cannot open one, as after a change of the
// password. The monitor's own connection would not notice that.
func (m *monitor) checkPool(ctx context.Context) error {
	if open, busy, _ := m.db.pool.size(); busy > 0 || open > 0 && m.db.dialError.Load() == nil {
		return nil
	}
	conn, err := m.db.pool.acquire(ctx)
	if err == nil {
		m.db.pool.releaseUnused(conn)
	}
	return err
}

// failed handles a failed check, and returns the outage that it means, if any.
func (m *monitor) failed(err error) error {
	if errors.Is(err, errSilent) && m.db.succeededWithin(checkTimeout/2) {
		return nil // calls still work, so only the monitor's connection was dropped, or it waited in a busy pool
	}
	// After a failover the same address may lead to another server, while the old one keeps its connections open.
	m.db.pool.reset()
	m.lost = true
	return err
}

func (m *monitor) disconnect(ctx context.Context) {
	if m.conn != nil {
		closeConn(ctx, m.conn)
		m.conn = nil
	}
}

// log reports the start and the end of an outage. It also reports a new cause, because the first one is often only a
// lost connection, and a later one says what to do.
func (m *monitor) log(outage error) {
	db := m.db
	switch {
	case outage == nil:
		if m.loggedOutage != "" {
			m.loggedOutage = ""
			db.logger.Info("PostgreSQL is available again", "database", db.name)
		}
		if offset := db.clock.offset(); offset.Abs() > clockWarning && m.clockWarning.due() {
			db.logger.Warn(describeOffset(offset)+": synchronize the clocks of both machines, because requests fail beyond "+
				queue.ClockSlack.String(), "database", db.name)
		}
	case m.loggedOutage == "":
		m.loggedOutage, m.loggedAt = outage.Error(), time.Now()
		db.logger.Warn("PostgreSQL is unavailable; requests fail until it is back", "database", db.name, "error", outage)
	case m.loggedOutage != outage.Error() && time.Since(m.loggedAt) >= causeInterval:
		m.loggedOutage, m.loggedAt = outage.Error(), time.Now()
		db.logger.Warn("PostgreSQL is still unavailable", "database", db.name, "error", outage)
	}
}

// probe opens and closes a connection at intervals, until ctx ends. That reveals a changed password or certificate
// before the open connections expire, and a connection limit that keeps other processes out.
func (db *DB) probe(ctx context.Context) {
	var warning warningThrottle
	for pause(ctx, probeInterval, nil); ctx.Err() == nil; pause(ctx, probeInterval, nil) {
		conn, err := db.Dial(ctx)
		if err == nil {
			closeConn(ctx, conn)
		} else if ctx.Err() == nil && !isRefusal(err) && db.Ready() == nil && warning.due() {
			db.logger.Warn("cannot open new connections to PostgreSQL; requests will fail once the open ones have closed",
				"database", db.name, "error", err)
		}
	}
}
