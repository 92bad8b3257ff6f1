// Package pgsurvey collects the facts about a deployment on PostgreSQL that package doctor examines. It writes nothing
// to the database or the bucket.
package pgsurvey

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/postgres/pgnotify"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

// connectionsOutsidePool are those of a server's health check and listener.
const connectionsOutsidePool = 2

// Survey collects the facts about the storage. A lookup that fails is recorded in its fact.
func Survey(ctx context.Context, storage fleet.Storage) *doctor.PostgresFacts {
	f := &doctor.PostgresFacts{Database: postgres.Describe(storage.Postgres)}
	f.Deployment.Failure = &doctor.LookupError{Kind: doctor.NotLookedUp}
	db, err := postgres.Connect(ctx, storage.Postgres, storage.PostgresOptions())
	f.ConnectError = err
	if err != nil {
		return f
	}
	defer db.Close()
	f.Database = db.String() // with the schema
	f.SchemaWarning, f.AllowFsyncOff = db.SchemaWarning(), storage.PostgresAllowFsyncOff
	conn, err := db.Dial(ctx)
	f.ConnectError = err
	if err != nil {
		return f
	}
	defer func() { _ = conn.Close(ctx) }()

	f.Pooled, f.ServerConnections = db.Pooled(), db.Stats().MaxConnections+connectionsOutsidePool
	f.Transport = doctor.FactOf(transportOf(ctx, conn))
	f.Hosts = doctor.FactOf(surveyHosts(ctx, conn.Config()))
	f.Status = doctor.FactOf(db.Inspect(ctx))
	f.Replication = doctor.FactOf(replication(ctx, db))
	f.Autovacuum = doctor.FactOf(autovacuum(ctx, db))
	f.ConnectionLimits = doctor.FactOf(connectionLimits(ctx, db))
	f.Skew = doctor.FactOf(measureSkew(ctx, conn))
	f.Notifications = doctor.FactOf(pgnotify.Probe(ctx, db, conn))
	f.Schema = doctor.FactOf(db.StoredVersion(ctx))
	if !f.KnownSchema() {
		if f.Schema.Failure == nil && f.Schema.Value == 0 {
			f.Deployment.Failure = nil // no server can be using this database
		}
		return f
	}
	f.Deployment = doctor.FactOf(deploymentID(ctx, db))
	f.Restoring = doctor.FactOf(fleet.Restoring(ctx, db))
	f.Format = doctor.FactOf(formatNumber(ctx, db))
	surveyBodies(ctx, storage, f)
	f.Leader = doctor.FactOf(watchLeader(ctx, db))
	return f
}

// measureSkew assumes that the database reads its clock in the middle of a round trip.
func measureSkew(ctx context.Context, conn *pgx.Conn) (doctor.Skew, error) {
	var database time.Time
	sent := time.Now()
	err := conn.QueryRow(ctx, `SELECT clock_timestamp()`, pgx.QueryExecModeExec).Scan(&database)
	half := time.Since(sent) / 2
	return doctor.Skew{Offset: database.Sub(sent.Add(half)), Error: half}, err
}

func formatNumber(ctx context.Context, db *postgres.DB) (record.FormatNumber, error) {
	records := pgmeta.New(db.Bind(), pgmeta.Options{SweepEvery: -1})
	defer records.Close()
	return storeformat.Read(ctx, records)
}

func deploymentID(ctx context.Context, db *postgres.DB) (string, error) {
	value, err := db.StoredDeployment(ctx)
	if value == nil {
		return "", err
	}
	return server.DeploymentID(value), nil
}

// surveyBodies opens the storage as fsck does, which verifies where the bodies are and that a bucket belongs to the database. It
// then checks that bucket's deletion gate.
func surveyBodies(ctx context.Context, storage fleet.Storage, f *doctor.PostgresFacts) {
	if f.Restoring.Value || f.Status.Failure == nil && !f.Status.Value.Durable && !f.AllowFsyncOff {
		f.Bodies.Failure = &doctor.LookupError{Kind: doctor.NotLookedUp, Text: "fix the failures above first"}
		return
	}
	stores, err := fleet.Open(ctx, storage, fleet.OpenOptions{Mode: fleet.ModeRead})
	f.Bodies = doctor.FactOf(doctor.Bodies{Bucket: storage.Bucket.Name, Problem: err}, ctx.Err())
	if err != nil {
		return
	}
	defer stores.Close()
	if stores.Owner != nil {
		f.Gate = new(doctor.FactOf(doctor.ReadGate(ctx, stores.Owner)))
	}
}

func watchLeader(ctx context.Context, db *postgres.DB) (doctor.LeaderState, error) {
	records := pgmeta.New(db.Bind(), pgmeta.Options{SweepEvery: -1})
	defer records.Close()
	switch leader, err := background.WatchLeader(ctx, records); {
	case err != nil && ctx.Err() != nil:
		return 0, errors.New("the lease was not renewed before --timeout")
	case err != nil:
		return 0, err
	case leader.Alive:
		return doctor.LeaderAlive, nil
	case leader.Held:
		return doctor.LeaderDead, nil
	}
	return doctor.NoLeader, nil
}
