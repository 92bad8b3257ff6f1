package postgres

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file verifies that a connection leads to the database that the process opened. An address can start to lead
// elsewhere at any time, and behind a pooler in transaction mode so can an open connection.

const (
	// settingDeployment is the random value that identifies a deployment.
	settingDeployment = "deployment"
	// SettingIncarnation is the primary.Incarnation of restored data, in decimal.
	SettingIncarnation = "incarnation"
	// settingLocation is the location at which a server last saw the data. A dump carries it to another location, which
	// reveals the restore even if no server was running.
	settingLocation = "location"
)

// restartAdvice ends the errors that a deliberate change of the database can cause. A new process accepts any database.
const restartAdvice = "restart all Spillway servers"

var (
	errNoData = errors.New("the database no longer has Spillway's data: unless a restore is running, check where its address leads; " +
		"to start with an empty database, " + restartAdvice)
	errOtherDeployment = errors.New("the database is not the one of this process's deployment: check where its address leads; " +
		`after "spillway restore" or another deliberate change, ` + restartAdvice)
	errLoading = errors.New("the data is incomplete, because a table lacks its primary key or is still being copied: " +
		"wait for the restore or the logical replication, or repeat it if it has failed")
)

// Deployment returns the random value that identifies the deployment, and creates it if necessary. From then on, the DB
// refuses a database with another value.
func (db *DB) Deployment(ctx context.Context) ([]byte, error) {
	value, err := db.Setting(ctx, settingDeployment, []byte(rand.Text()))
	if err != nil {
		return nil, err
	}
	if err := db.expectDeployment(hex.EncodeToString(value)); err != nil {
		return nil, unavailable("read the deployment", err)
	}
	return value, nil
}

// RenewDeployment replaces a setting that processes read only when they start. The same transaction gives the deployment a
// new value, so every process that has the database open refuses it from then on. It is for a DB from Connect.
func (db *DB) RenewDeployment(ctx context.Context, setting string, value []byte) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	return db.Write(ctx, "change setting", func(ctx context.Context, tx *Tx) error {
		var b pgx.Batch
		b.Queue(`INSERT INTO spillway.settings (name, value) VALUES ($1, $2), ($3, $4) ON CONFLICT (name) DO UPDATE SET value = excluded.value`,
			setting, value, settingDeployment, []byte(rand.Text()))
		return tx.Commit(ctx, &b)
	})
}

// expectDeployment remembers the first deployment that it sees, and returns an error for any other.
func (db *DB) expectDeployment(id string) error {
	db.deployment.CompareAndSwap(nil, &id)
	if *db.deployment.Load() != id {
		return errOtherDeployment
	}
	return nil
}

// verifyIdentity returns an error unless conn leads to the current database, or to one that may succeed it and then becomes
// the current one. It also reads the server's clock.
func (db *DB) verifyIdentity(ctx context.Context, conn *pgconn.PgConn) error {
	fields := timelineField
	if db.Timeline() == 0 {
		fields = ""
	}
	o, err := db.observe(ctx, conn, fields)
	if err != nil && !isUnsupported(err) { // another cluster may hide its timeline
		return err
	}
	if err == nil && db.confirmCurrent(conn, o) {
		return nil
	}
	return db.withSuccession(ctx, func() error {
		if err == nil && db.confirmCurrent(conn, o) { // another connection has just accepted the same change
			return nil
		}
		return db.identify(ctx, conn)
	})
}

// confirmCurrent reports whether o shows the current database. If so, it assigns conn to that, and records the clock.
func (db *DB) confirmCurrent(conn *pgconn.PgConn, o *observation) bool {
	current := db.current.Load()
	// A missing table is no other copy of the data. Statements fail meanwhile, and the monitor's check of the tables reports it.
	sameFile := current.file != "" && (o.file == current.file || o.file == "")
	if o.run != current.run || !sameFile || o.incarnation != current.incarnation {
		return false
	}
	conn.CustomData()[primaryKey] = current.primary
	db.clock.record(o.serverTime, o.sent, o.received)
	return true
}

// identify examines a database that differs from the current one, and accepts it if it may succeed that. The caller is in
// withSuccession, so a delayed response cannot replace a later one.
func (db *DB) identify(ctx context.Context, conn *pgconn.PgConn) error {
	for recorded := false; ; recorded = true {
		o, err := db.observeDetails(ctx, conn)
		if err != nil {
			return err
		}
		if err := db.succession.validate(&o.identity); err != nil {
			return refuseOutdated(err)
		}
		if o.loading {
			return errLoading
		}
		if db.serving && o.empty && db.succession.replacedBy(o) { // data that a server has used always has records
			return errNoData
		}
		renew := db.succession.needsIncarnation(o)
		if !db.serving || !renew && (recorded || o.recorded == o.location) {
			db.clock.record(o.serverTime, o.sent, o.received)
			return db.accept(conn, o)
		}
		// The location alone is optional, so that a server can start on a full disk.
		if err := recordLocation(ctx, conn, o, renew); err != nil && (renew || !isRejection(err)) {
			return err
		}
	}
}

// recordLocation stores o's location, and with renew a new incarnation. It does nothing if the database has changed since o,
// so all servers that notice one restore agree on one incarnation.
//
// It does not wait for the standby, which receives it before any write that depends on it.
func recordLocation(ctx context.Context, conn *pgconn.PgConn, o *observation, renew bool) error {
	rows := fmt.Sprintf(`('%s', decode('%x', 'hex'))`, settingLocation, o.setting())
	if o.needsRenewal { // the new location hides the restore from later observations
		rows += fmt.Sprintf(`, ('%s', '%s')`, settingRenewal, renewalDue)
	}
	if renew {
		rows += fmt.Sprintf(`, ('%s', '%d')`, SettingIncarnation, primary.NewIncarnation())
	}
	unchanged := fmt.Sprintf(`%s = %d AND convert_to(%s, 'UTF8') = decode('%x', 'hex') AND coalesce((%s'%s')::bigint, 0) = %d`,
		startedSQL, o.run.Started, fileSQL, o.file, settingSQL, SettingIncarnation, o.incarnation)
	if o.recorded != o.location {
		unchanged += fmt.Sprintf(` AND NOT EXISTS (%s'%s' AND value = decode('%x', 'hex'))`, settingSQL, settingLocation, o.setting())
	}
	return conn.Exec(ctx, `SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s'; SET LOCAL synchronous_commit = local;
		SELECT FROM spillway.settings WHERE name = 'schema_version' FOR NO KEY UPDATE;
		INSERT INTO spillway.settings (name, value) SELECT * FROM (VALUES `+rows+`) AS given WHERE `+unchanged+`
		ON CONFLICT (name) DO UPDATE SET value = excluded.value`).Close()
}

func verifyVersion(stored string) error {
	version, err := strconv.Atoi(stored)
	switch {
	case err != nil:
		return errNoData
	case version > SchemaVersion:
		return fmt.Errorf("the schema now has version %d, and this program knows only versions up to %d: upgrade Spillway", version, SchemaVersion)
	}
	return nil
}
