package fleet

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/lib/promexport"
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
	w := promexport.Writer{Out: out}
	stats := m.db.Stats()
	w.Gauge("spillway_postgres_up", "1 unless this process knows that its calls to the database fail.", promexport.OneIf(m.db.Ready() == nil))
	w.Gauge("spillway_postgres_can_connect", "0 if the last attempt to open a connection failed.", promexport.OneIf(!stats.CannotConnect))
	w.Gauge("spillway_postgres_clock_offset_seconds", "How far this process's clock is ahead of the database's.", stats.ClockOffset.Seconds())
	w.Counter("spillway_postgres_commits_total", "Transactions that this process committed.", float64(stats.Commits))
	w.Counter("spillway_postgres_restarts_total", "Transactions that were repeated after a conflict.", float64(stats.Restarts))
	w.Counter("spillway_postgres_failures_total", "Calls that failed because of the database.", float64(stats.Failures))
	w.Counter("spillway_postgres_disk_full_failures_total", "Calls that failed because the database's disk is full.", float64(stats.DiskFull))
	w.Counter("spillway_postgres_refused_connections_total", "Connections that a connection limit prevented.", float64(stats.Refusals))
	w.Gauge("spillway_postgres_pool_connections", "Open connections in this process's pool.", float64(stats.Connections))
	w.Gauge("spillway_postgres_pool_connections_in_use", "Busy connections in this process's pool.", float64(stats.InUse))
	w.Gauge("spillway_postgres_pool_max_connections", "Size limit of this process's pool.", float64(stats.MaxConnections))
	w.Gauge("spillway_postgres_pool_allowed_connections",
		"Current size limit of this process's pool, which is lower after a refused connection.", float64(stats.AllowedConnections))
	status := m.status.Load()
	if status == nil {
		return // old values could hide a change
	}
	w.Gauge("spillway_postgres_synchronous_replication", "1 if every commit waits for a standby.", promexport.OneIf(status.Synchronous()))
	w.Gauge("spillway_postgres_standbys", "Replication clients that are connected to the primary.", float64(status.Standbys))
	m.vacuum.collect(out)
	w.Gauge("spillway_postgres_database_bytes", "Size of the database.", float64(status.Bytes))
}
