package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Dial returns a connection to the primary that does not belong to the pool. The caller closes it. Errors are those of pgx.
//
// Dial skips a host that is not the database that the DB has opened, or is an outdated primary of it.
func (db *DB) Dial(ctx context.Context) (*pgx.Conn, error) {
	started := time.Now()
	conn, err := db.dialWithCurrentFiles(ctx)
	switch {
	case err == nil:
		db.dialError.Store(nil)
	case isRefusal(err):
		db.noteRefusal(err, started)
	case ctx.Err() == nil:
		db.dialError.Store(&err)
	}
	return conn, err
}

// dialWithCurrentFiles connects with the credentials that the files have now, or else with those that worked last.
func (db *DB) dialWithCurrentFiles(ctx context.Context) (*pgx.Conn, error) {
	versions, unreadable := db.credentials.candidates(time.Now())
	conn, err := db.dialWith(ctx, versions[0])
	switch {
	case err == nil && unreadable != nil:
		db.warnAboutFiles(unreadable)
	case err == nil:
		db.credentials.accept(versions[0])
	case len(versions) > 1 && ctx.Err() == nil && !isRefusal(err):
		conn, previousErr := db.dialWith(ctx, versions[1])
		if previousErr == nil {
			db.warnAboutFiles(err)
			return conn, nil
		}
		if isRefusal(previousErr) {
			err = previousErr
		}
	}
	if err != nil {
		return nil, errors.Join(err, unreadable)
	}
	return conn, nil
}

func (db *DB) warnAboutFiles(cause error) {
	if db.filesWarning.due() {
		db.logger.Warn("the current password file or certificate files do not work, so new connections to PostgreSQL use "+
			"their previous contents; a restart would fail", "database", db.name, "error", cause)
	}
}

func (db *DB) dialWith(ctx context.Context, credentials *pgx.ConnConfig) (*pgx.Conn, error) {
	config := db.config.Copy()
	useCredentials(config, credentials)
	db.configureConnection(config)
	return pgx.ConnectConfig(ctx, config)
}

// configureConnection adapts a copy of the configuration for one new connection.
func (db *DB) configureConnection(c *pgx.ConnConfig) {
	forbidCancelRequests(c)
	db.hosts.apply(c)
	requirePrimary := c.ValidateConnect
	c.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error { // after an error, pgx tries the next host
		verify := db.verifyPrimary
		if db.opened.Load() {
			verify = db.verifyIdentity
		}
		err := requirePrimary(ctx, conn)
		if err == nil {
			err = verify(ctx, conn)
		}
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return errNoSession
		}
		return err
	}
}

// dialForPool returns a new connection with the session settings of the pool.
func (db *DB) dialForPool(ctx context.Context) (*pgx.Conn, error) {
	conn, err := db.Dial(ctx)
	if err != nil || db.pool.config.AfterConnect == nil {
		return conn, err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := db.pool.config.AfterConnect(ctx, conn); err != nil {
		closeConn(ctx, conn)
		return nil, err
	}
	return conn, nil
}

func closeConn(ctx context.Context, conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelGrace)
	defer cancel()
	_ = conn.Close(ctx) // the socket is closed in any case
}
