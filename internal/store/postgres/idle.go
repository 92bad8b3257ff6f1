package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// pingAfter is how long a connection may have been idle and still be used without a ping.
	pingAfter = time.Second
	// defaultPingTimeout limits a ping, unless the URL sets pool_ping_timeout.
	defaultPingTimeout = time.Second
)

// replaceDeadConnections makes the pool ping an idle connection before using it. A firewall that has silently dropped one
// idle connection has usually dropped them all, and pinging each in turn would take longer than a call may. So after
// one failure, all idle connections are closed.
func (db *DB) replaceDeadConnections(config *pgxpool.Config) {
	if config.PingTimeout <= 0 {
		config.PingTimeout = defaultPingTimeout
	}
	config.ShouldPing = func(ctx context.Context, p pgxpool.ShouldPingParams) bool {
		if p.IdleDuration <= pingAfter {
			return false
		}
		// A caller that leaves says nothing about the connection.
		ctx = context.WithoutCancel(ctx)
		limited, cancel := context.WithTimeout(ctx, config.PingTimeout)
		defer cancel()
		if err := p.Conn.Ping(limited); err == nil {
			return false
		}
		closeConn(ctx, p.Conn)
		for _, idle := range db.pool.AcquireAllIdle(ctx) {
			closeConn(ctx, idle.Hijack())
		}
		return true // the pool's own ping fails at once, and the pool takes another connection
	}
}
