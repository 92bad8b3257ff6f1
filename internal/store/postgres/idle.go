package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// pingAfterIdle is the idle time after which a connection is pinged before it is used.
	pingAfterIdle = time.Second
	// defaultPingTimeout limits a ping, unless the URL sets pool_ping_timeout.
	defaultPingTimeout = time.Second
)

// configureIdlePing makes the pool ping an idle connection before using it. If a ping fails, all idle connections are
// closed: a firewall that has silently dropped one of them has usually dropped all, and pinging each in turn would
// exceed the timeout of a store call.
func (db *DB) configureIdlePing(config *pgxpool.Config) {
	if config.PingTimeout <= 0 {
		config.PingTimeout = defaultPingTimeout
	}
	config.ShouldPing = func(ctx context.Context, p pgxpool.ShouldPingParams) bool {
		if p.IdleDuration <= pingAfterIdle {
			return false
		}
		// A canceled caller must not make a healthy connection fail its ping.
		ctx = context.WithoutCancel(ctx)
		pingCtx, cancel := context.WithTimeout(ctx, config.PingTimeout)
		defer cancel()
		if err := p.Conn.Ping(pingCtx); err == nil {
			return false
		}
		closeConn(ctx, p.Conn)
		for _, idle := range db.pool.AcquireAllIdle(ctx) {
			closeConn(ctx, idle.Hijack())
		}
		return true // the pool pings the closed connection, discards it and takes another
	}
}
