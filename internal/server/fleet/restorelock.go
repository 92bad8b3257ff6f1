package fleet

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// restoreLockID identifies the advisory lock of a running restore into the default schema. It spells "restore" in ASCII.
const restoreLockID int64 = 0x726573746f7265

// usageSQL returns whether a restore is unfinished, and whether the database has been used. Every server records where
// its bodies are before it serves, so a database that is in use counts even if it has no topics yet.
const usageSQL = `SELECT EXISTS (SELECT FROM spillway.settings WHERE name = '` + settingRestore + `'),
	EXISTS (SELECT FROM spillway.settings WHERE name = '` + settingBodies + `')
	OR EXISTS (SELECT FROM spillway.records) OR EXISTS (SELECT FROM spillway.objects)`

// restoreLock gives one restore the exclusive use of a database. An advisory lock excludes other restores while this
// process lives, and settingRestore excludes servers until the restore has finished.
type restoreLock struct {
	db *postgres.DB
	// conn holds the advisory lock in an open transaction, which also works through a pooler.
	conn *pgx.Conn
}

// lockForRestore opens the database, and returns Conflict if another restore into it is running.
func lockForRestore(ctx context.Context, storage Storage) (_ *restoreLock, err error) {
	l := new(restoreLock)
	if l.db, err = postgres.Open(ctx, storage.Postgres, storage.PostgresOptions()); err != nil {
		return nil, err
	}
	if err := l.acquire(ctx); err != nil {
		l.close(ctx)
		return nil, err
	}
	return l, nil
}

func (l *restoreLock) acquire(ctx context.Context) (err error) {
	if l.conn, err = l.db.Dial(ctx); err != nil {
		return l.failure(ctx, err)
	}
	// The keepalives release the lock within a minute if this machine disappears.
	err = l.exec(ctx, `BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = on; SET LOCAL idle_in_transaction_session_timeout = 0;
		SET LOCAL tcp_keepalives_idle = 30; SET LOCAL tcp_keepalives_interval = 10; SET LOCAL tcp_keepalives_count = 3`)
	if err != nil {
		return err
	}
	var locked bool
	id := restoreLockID ^ int64(l.db.SchemaKey())
	if err := l.conn.QueryRow(ctx, `SELECT pg_try_advisory_xact_lock($1)`, pgx.QueryExecModeSimpleProtocol, id).Scan(&locked); err != nil {
		return l.failure(ctx, err)
	}
	if !locked {
		return l.refusal(queue.KindConflict, "another restore into it is running")
	}
	return nil
}

// checkUnused returns Exists if the database has been used, other than by an unfinished restore, which again reports.
func (l *restoreLock) checkUnused(ctx context.Context) (again bool, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	err = l.db.Read(ctx, "check the database", func(ctx context.Context, conn *pgx.Conn) (err error) {
		again, err = l.scanUsage(conn.QueryRow(ctx, usageSQL))
		return err
	})
	return again, err
}

func (l *restoreLock) scanUsage(row pgx.Row) (again bool, err error) {
	var used bool
	if err := row.Scan(&again, &used); err != nil || again || !used {
		return again, err
	}
	return false, l.refusal(queue.KindExists, "it has data or a server has been started on it, and nothing is overwritten: use a new database")
}

// begin marks the restore as unfinished, unless a server has started since checkUnused. It removes what an earlier
// restore has copied, but keeps the records that tie the database to its bucket.
func (l *restoreLock) begin(ctx context.Context) error {
	if err := l.verify(ctx); err != nil {
		return err
	}
	// There is no timeout, because the removal takes as long as the data is large.
	return l.db.Write(ctx, "begin the restore", func(ctx context.Context, tx *postgres.Tx) error {
		var check, change pgx.Batch
		// A server that starts now has either recorded its bodies already, or will see the setting afterwards.
		check.Queue(`LOCK TABLE spillway.settings IN EXCLUSIVE MODE`)
		check.Queue(usageSQL).QueryRow(func(row pgx.Row) error {
			_, err := l.scanUsage(row)
			return err
		})
		if err := tx.Send(ctx, &check); err != nil {
			return err
		}
		change.Queue(`INSERT INTO spillway.settings (name, value) VALUES ($1, 'unfinished') ON CONFLICT DO NOTHING`, settingRestore)
		change.Queue(`DELETE FROM spillway.settings WHERE name = $1`, settingURLKey)
		change.Queue(`UPDATE spillway.settings SET value = $1 WHERE name = 'schema_version'`, []byte(strconv.Itoa(postgres.InitialSchemaVersion)))
		change.Queue(`TRUNCATE spillway.objects, spillway.chunks, spillway.unpublished`)
		pgmeta.QueueClear(&change, bucketRecordKeys()...)
		return tx.Commit(ctx, &change)
	})
}

// verify returns an error if the lock has been lost.
func (l *restoreLock) verify(ctx context.Context) error { return l.exec(ctx, `SELECT`) }

// finish lets servers start. It commits the transaction that holds the lock, so it cannot succeed without the lock.
//
// The new incarnation tells readers of the restore even if the backup was made on the same run of the same database server.
func (l *restoreLock) finish(ctx context.Context) error {
	incarnation := strconv.FormatInt(int64(primary.NewIncarnation()), 10)
	return l.exec(ctx, `DELETE FROM spillway.settings WHERE name IN ('`+settingRestore+`', '`+postgres.SettingIncarnation+`');
		INSERT INTO spillway.settings (name, value) VALUES ('`+postgres.SettingIncarnation+`', '`+incarnation+`'); COMMIT`)
}

func (l *restoreLock) exec(ctx context.Context, sql string) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if _, err := l.conn.Exec(ctx, sql); err != nil {
		return l.failure(ctx, err)
	}
	return nil
}

func (l *restoreLock) close(ctx context.Context) {
	if l.conn != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		// Unlike closing the connection, this releases the lock before it returns.
		_, _ = l.conn.Exec(ctx, `ROLLBACK`)
		_ = l.conn.Close(ctx)
	}
	l.db.Close()
}

func (l *restoreLock) refusal(kind queue.Kind, message string) *queue.Error {
	return &queue.Error{Op: "restore into database", Subject: l.db.String(), Kind: kind, Message: message}
}

func (l *restoreLock) failure(ctx context.Context, cause error) error {
	e := l.refusal(queue.KindUnavailable, "the connection that locks it has failed")
	e.Err = cause
	if ctx.Err() != nil {
		e.Kind, e.Message = queue.KindCanceled, ""
	}
	return e
}
