package postgres

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file verifies that a connection leads to the database that the process opened. An address can start to lead
// elsewhere at any time, and behind a pooler in transaction mode so can an open connection.

// settingDeployment is the random value that identifies a deployment.
const settingDeployment = "deployment"

// restartAdvice ends the errors that a deliberate change of the database can cause. Only a restart is safe then, because a
// process caches records.
const restartAdvice = "if the database was restored, upgraded or replaced on purpose, restart all Spillway servers"

var (
	errNoData          = errors.New("the database no longer has Spillway's data: check where its address leads; " + restartAdvice)
	errOtherDeployment = errors.New("the database is not the one of this process's deployment: check where its address leads; " + restartAdvice)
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

// expectDeployment remembers the first deployment that it sees, and returns an error for any other.
func (db *DB) expectDeployment(id string) error {
	db.deployment.CompareAndSwap(nil, &id)
	if *db.deployment.Load() != id {
		return errOtherDeployment
	}
	return nil
}

// identitySQL is one transaction, so that all values come from one server behind a pooler too.
const identitySQL = `SET LOCAL lock_timeout = '1s'; SELECT
	(SELECT encode(value, 'escape') FROM spillway.settings WHERE name = 'schema_version'),
	(SELECT encode(value, 'hex') FROM spillway.settings WHERE name = '` + settingDeployment + `'),
	(extract(epoch FROM clock_timestamp()) * 1000000)::bigint, ` + startedSQL + `, `

// verifyIdentity returns an error unless the primary behind conn has this process's deployment, a schema that it
// understands, and no older timeline than the newest that it has seen. It also reads the server's clock.
func (db *DB) verifyIdentity(ctx context.Context, conn *pgconn.PgConn) error {
	selectTimeline := timelineSQL
	if db.Timeline() == 0 {
		selectTimeline = "0"
	}
	hadDeployment := db.deployment.Load() != nil // the statement may miss a value that is created while it runs
	sent := time.Now()
	results, err := conn.Exec(ctx, identitySQL+selectTimeline).ReadAll()
	received := time.Now()
	if codeOf(err) == codeUndefinedTable {
		return errNoData
	}
	if err != nil {
		return err
	}
	row := results[len(results)-1].Rows[0]
	version, deployment, clock, started, timeline := row[0], row[1], row[2], row[3], row[4]
	if deployment != nil || hadDeployment {
		if err := db.expectDeployment(string(deployment)); err != nil {
			return err
		}
	}
	if err := verifyVersion(string(version)); err != nil {
		return err
	}
	// The primary comes last, so that the newer timeline of a foreign database cannot lock out the right database.
	if err := db.acceptPrimary(conn, string(timeline), string(started)); err != nil {
		return err
	}
	micros, err := strconv.ParseInt(string(clock), 10, 64)
	if err != nil {
		return fmt.Errorf("parse the server's time: %w", err)
	}
	db.clock.record(time.UnixMicro(micros), sent, received)
	return nil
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
