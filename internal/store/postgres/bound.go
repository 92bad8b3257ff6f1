package postgres

import (
	"context"
	"errors"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Bound runs statements on one primary, and never on its successor. The drivers reach the database only through a Bound.
type Bound struct {
	db      *DB
	primary *primary.Primary
	// identity is what the primary held at Bind.
	identity *identity
}

// Bind returns a Bound for the newest primary that the DB has seen. It makes no call to the database.
func (db *DB) Bind() *Bound {
	db.acceptLock.Lock()
	defer db.acceptLock.Unlock()
	current := db.current.Load()
	return &Bound{db: db, primary: current.primary, identity: current.identity}
}

// Primary returns the primary that b is bound to.
func (b *Bound) Primary() *primary.Primary { return b.primary }

// Identity identifies the data and the server for the deletion gate. It makes no call to the database, and needs a DB from Open.
// The values are stored, so all versions of Spillway must compute the same ones.
//
// name has the database's name, the schema, and the OIDs of the database and the table. Physical replicas, restarts and
// pg_upgrade keep it. Loading a dump changes it, unless another cluster happens to assign the same OIDs.
//
// run is the server's start time. It also changes with a promotion, because a standby is another process than its primary.
// The timeline is left out, because not every role may read it.
func (b *Bound) Identity() (name, run string) {
	return pgx.Identifier{b.identity.database, b.db.Schema()}.Sanitize() + " " + b.identity.table, strconv.FormatInt(b.identity.run.Started, 10)
}

// Query runs one SELECT in one round trip, and passes its rows to read. Repetitions and errors are as for DB.Read, and
// the error is Unavailable once the primary has been replaced.
func (b *Bound) Query(ctx context.Context, op string, read func(pgx.Rows) error, sql string, args ...any) error {
	if done, err := b.queryHeld(ctx, op, read, sql, args); done {
		return err
	}
	return b.call(ctx, op, func(ctx context.Context, conn *pgx.Conn, g *guard) error {
		// PostgreSQL evaluates the condition once, before the subquery, whose plan and order it leaves alone.
		sql, args := g.extend(`SELECT * FROM (`+sql+`) AS guarded WHERE true`, args)
		rows, err := conn.Query(ctx, sql, args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		if err := read(rows); err != nil {
			return err
		}
		rows.Close()
		return rows.Err()
	})
}

// Write is like DB.Write, and returns Unavailable once the primary has been replaced.
func (b *Bound) Write(ctx context.Context, op string, f func(context.Context, *Tx) error) error {
	done, err := b.callHeld(ctx, op, false, f)
	if !done {
		err = b.call(ctx, op, func(ctx context.Context, conn *pgx.Conn, g *guard) error {
			defer rollBack(ctx, conn)
			return f(ctx, &Tx{db: b.db, op: op, conn: conn, guard: g})
		})
	}
	if err == nil && b.primary.Admit(op) != nil {
		// An old primary that still runs can confirm a commit which its successor never receives.
		return &queue.Error{Op: op, Kind: queue.KindOutcomeUnknown, Message: "the database failed over during the commit", Err: primary.ErrReplaced}
	}
	return err
}

// call calls f only with connections to b's primary. f must apply the guard to its transaction.
func (b *Bound) call(ctx context.Context, op string, f func(context.Context, *pgx.Conn, *guard) error) error {
	return b.db.call(ctx, op, func(ctx context.Context, conn *pgx.Conn) error {
		if err := b.primary.Admit(op); err != nil {
			return err
		}
		current := b.db.current.Load()
		if primaryOf(conn) != b.primary || current.primary != b.primary {
			return ErrRestart // the pool discards an outdated connection
		}
		err := f(ctx, conn, current.guard)
		if !isGuardFailure(err) || queue.Is(err, queue.KindOutcomeUnknown) {
			return err
		}
		// After VACUUM FULL the next attempt succeeds. After any other change, it finds the primary replaced.
		if b.db.opened.Load() {
			if err := b.db.verifyIdentity(ctx, conn.PgConn()); err == nil || isConflict(err) {
				return ErrRestart
			}
		}
		tasks.Signal(b.db.suspect)
		return unavailable(op, errOtherServer)
	})
}

var errOtherServer = errors.New("the connection leads to another server or other tables than before")
