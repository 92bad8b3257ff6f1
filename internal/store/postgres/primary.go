package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/primary"
)

// timelineSQL is an SQL expression of type bigint for the timeline that a primary writes to. Every promotion increases
// it. Any role may evaluate it, and it is correct immediately after a promotion, unlike pg_control_checkpoint. It fails
// on a standby, and on services that hide their write-ahead log: see DB.Timeline.
const timelineSQL = `('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint`

// startedSQL is an SQL expression for primary.ID.Started.
const startedSQL = `(extract(epoch FROM date_trunc('second', pg_postmaster_start_time()))::bigint * 1000000
	+ extract(microseconds FROM pg_postmaster_start_time())::bigint % 1000000)`

// primaryKey is the key under which a connection remembers its *primary.Primary.
const primaryKey = "primary"

func primaryOf(conn *pgx.Conn) *primary.Primary {
	p, _ := conn.PgConn().CustomData()[primaryKey].(*primary.Primary)
	return p
}

// Timeline returns the newest timeline that any connection of this DB has seen. It is updated before a new connection is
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

// verifyPrimary identifies the primary behind conn, and passes it to acceptPrimary.
func (db *DB) verifyPrimary(ctx context.Context, conn *pgconn.PgConn) error {
	results, err := conn.Exec(ctx, `SELECT `+timelineSQL+`, `+startedSQL).ReadAll()
	if isUnsupported(err) && db.Timeline() == 0 {
		results, err = conn.Exec(ctx, `SELECT 0, `+startedSQL).ReadAll()
	}
	if err != nil {
		return err
	}
	row := results[0].Rows[0]
	return db.acceptPrimary(conn, string(row[0]), string(row[1]))
}

// acceptPrimary records the primary behind conn. It returns an error if one with a newer timeline has been seen.
func (db *DB) acceptPrimary(conn *pgconn.PgConn, timeline, started string) error {
	var id primary.ID
	if _, err := fmt.Sscan(timeline+" "+started, &id.Timeline, &id.Started); err != nil {
		return fmt.Errorf("parse the server's timeline and start time: %w", err)
	}
	p, err := db.primaries.Observe(id)
	if err != nil {
		return fmt.Errorf("%w: if it is an old primary, stop it; %s", err, restartAdvice)
	}
	conn.CustomData()[primaryKey] = p
	return nil
}

// isUnsupported reports whether the server does not offer a function to this role.
func isUnsupported(err error) bool {
	const notSupported, undefinedFunction, wrongState = "0A000", "42883", "55000"
	return slices.Contains([]string{notSupported, undefinedFunction, wrongState, codeNoPrivilege}, codeOf(err))
}
