package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/primary"
)

// accepted is the identity that the process works with.
type accepted struct {
	*identity
	primary *primary.Primary
	guard   *guard
}

// primaryKey is the key under which a connection remembers its *primary.Primary.
const primaryKey = "primary"

func primaryOf(conn *pgx.Conn) *primary.Primary {
	p, _ := conn.PgConn().CustomData()[primaryKey].(*primary.Primary)
	return p
}

// Timeline returns the timeline of the newest primary. It is updated before a new connection is
// used, and makes no call to the database. It is 0 if the server cannot evaluate timelineSQL.
func (db *DB) Timeline() uint32 {
	if newest := db.primaries.Newest(); newest != nil {
		return newest.ID.Timeline
	}
	return 0
}

// Outdated reports whether a connection from Dial leads to a primary that another one has replaced since. It makes no call
// to the database.
func (db *DB) Outdated(conn *pgx.Conn) bool { return primaryOf(conn) != db.primaries.Newest() }

// verifyPrimary replaces verifyIdentity until the schema is known to exist. It identifies only the server behind conn.
func (db *DB) verifyPrimary(ctx context.Context, conn *pgconn.PgConn) error {
	results, err := conn.Exec(ctx, `SELECT `+timelineSQL+`, `+startedSQL).ReadAll()
	if isUnsupported(err) && db.Timeline() == 0 {
		results, err = conn.Exec(ctx, `SELECT 0, `+startedSQL).ReadAll()
	}
	if err != nil {
		return err
	}
	row := results[0].Rows[0]
	var o observation
	if _, err := fmt.Sscan(string(row[0])+" "+string(row[1]), &o.run.Timeline, &o.run.Started); err != nil {
		return fmt.Errorf("parse the server's timeline and start time: %w", err)
	}
	return db.withSuccession(ctx, func() error {
		if db.opened.Load() { // Open has advanced during the statement
			return db.identify(ctx, conn)
		}
		return db.accept(conn, &o)
	})
}

// withSuccession calls f with the exclusive use of db.succession.
func (db *DB) withSuccession(ctx context.Context, f func() error) error {
	select {
	case db.successionLock <- struct{}{}:
		defer func() { <-db.successionLock }()
		return f()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// accept makes the database behind conn the current one. The caller is in withSuccession.
func (db *DB) accept(conn *pgconn.PgConn, o *observation) (err error) {
	db.acceptLock.Lock()
	defer db.acceptLock.Unlock()
	next := &accepted{identity: &o.identity, guard: guardOf(&o.identity)}
	if db.succession.replacedBy(o) {
		next.primary = db.primaries.ObserveCopy(o.id())
	} else if next.primary, err = db.primaries.Observe(o.id()); err != nil {
		return refuseOutdated(err)
	}
	db.succession = db.succession.with(next.identity)
	db.current.Store(next)
	conn.CustomData()[primaryKey] = next.primary
	return nil
}

func refuseOutdated(reason error) error {
	return fmt.Errorf("%w: if it is an old primary, stop it; if you went back to it on purpose, %s", reason, restartAdvice)
}
