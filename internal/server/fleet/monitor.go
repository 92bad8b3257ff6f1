package fleet

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// inspectInterval is the time between two readings of the database's status.
const inspectInterval = 15 * time.Second

// database is the part of postgres.DB that a monitor uses.
type database interface {
	Inspect(context.Context) (postgres.Status, error)
	Stats() postgres.Stats
	Ready() error
}

// monitor reads the status of a database in the background, warns when a failover could lose messages, and exports the
// database's metrics. A scrape makes no call to the database.
type monitor struct {
	db     database
	logger *slog.Logger
	// status is nil if the last reading failed.
	status atomic.Pointer[postgres.Status]
	// warned is set while the last successful reading found no synchronous standby.
	warned bool
	vacuum vacuumMonitor
	close  func()
}

// startMonitor takes the first reading before it returns, so that the warning appears when the server starts.
func startMonitor(ctx context.Context, db database, logger *slog.Logger) *monitor {
	m := &monitor{db: db, logger: logger}
	m.inspect(ctx)
	m.close = tasks.Start(ctx, func(ctx context.Context) {
		tasks.Every(ctx, inspectInterval, func() { m.inspect(ctx) })
	})
	return m
}

func (m *monitor) inspect(ctx context.Context) {
	status, err := m.db.Inspect(ctx)
	if err != nil {
		m.status.Store(nil)
		if ctx.Err() == nil && m.db.Ready() == nil { // the DB logs an outage itself
			m.logger.Warn("read the status of PostgreSQL", "error", err)
		}
		return
	}
	m.vacuum.observe(&status, m.logger)
	m.status.Store(&status)
	switch {
	case !status.Synchronous() && !m.warned:
		m.logger.Warn("PostgreSQL has no synchronous standby, so a failover can lose acknowledged messages: "+
			"set synchronous_standby_names, unless the database's storage is replicated", "standbys", status.Standbys)
	case status.Synchronous() && m.warned:
		m.logger.Info("PostgreSQL now has a synchronous standby")
	}
	m.warned = !status.Synchronous()
}

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (m *monitor) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (m *monitor) Collect(out chan<- prometheus.Metric) {
	const counter, gauge = prometheus.CounterValue, prometheus.GaugeValue
	export := func(name string, kind prometheus.ValueType, value float64, help string) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), kind, value)
	}
	stats := m.db.Stats()
	export("spillway_postgres_up", gauge, oneIf(m.db.Ready() == nil), "1 unless this process knows that its calls to the database fail.")
	export("spillway_postgres_can_connect", gauge, oneIf(!stats.CannotConnect), "0 if the last attempt to open a connection failed.")
	export("spillway_postgres_clock_offset_seconds", gauge, stats.ClockOffset.Seconds(), "How far this process's clock is ahead of the database's.")
	export("spillway_postgres_commits_total", counter, float64(stats.Commits), "Transactions that this process committed.")
	export("spillway_postgres_restarts_total", counter, float64(stats.Restarts), "Transactions that were repeated after a conflict.")
	export("spillway_postgres_failures_total", counter, float64(stats.Failures), "Calls that failed because of the database.")
	export("spillway_postgres_disk_full_failures_total", counter, float64(stats.DiskFull), "Calls that failed because the database's disk is full.")
	export("spillway_postgres_refused_connections_total", counter, float64(stats.Refusals), "Connections that a connection limit prevented.")
	export("spillway_postgres_pool_connections", gauge, float64(stats.Connections), "Open connections in this process's pool.")
	export("spillway_postgres_pool_connections_in_use", gauge, float64(stats.InUse), "Busy connections in this process's pool.")
	export("spillway_postgres_pool_max_connections", gauge, float64(stats.MaxConnections), "Size limit of this process's pool.")
	export("spillway_postgres_pool_allowed_connections", gauge, float64(stats.AllowedConnections),
		"Current size limit of this process's pool, which is lower after a refused connection.")
	status := m.status.Load()
	if status == nil {
		return // old values could hide a change
	}
	export("spillway_postgres_synchronous_replication", gauge, oneIf(status.Synchronous()), "1 if every commit waits for a standby.")
	export("spillway_postgres_standbys", gauge, float64(status.Standbys), "Replication clients that are connected to the primary.")
	m.vacuum.collect(out)
	export("spillway_postgres_database_bytes", gauge, float64(status.Bytes), "Size of the database.")
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}
