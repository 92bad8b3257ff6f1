package postgres

import (
	"container/list"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// maxDials limits the connections that a pool opens concurrently.
	maxDials = 4
	// redialInterval is the pause after a failed connection attempt, and the period of the pool's maintenance.
	redialInterval = 250 * time.Millisecond
	// growthRetryInterval is the longer pause of a pool that has other connections.
	growthRetryInterval = time.Second
	// starvationTimeout is how long calls wait while a connection limit leaves the pool without any connection.
	starvationTimeout = 3 * time.Second
)

var errPoolClosed = errors.New("the database has been closed")

// pool lends connections to calls, in the order of their arrival.
//
// It connects in the background, and a waiting call takes whichever connection comes first: a new one or a released one.
// pgxpool instead ties a call to its own connection attempt, so the call fails if that attempt is refused, and hangs if a
// pooler queues it, although other connections work.
type pool struct {
	// config supplies the sizes and lifetimes that the URL's pool_ parameters set.
	config *pgxpool.Config
	dial   func(context.Context) (*pgx.Conn, error)
	// outdated reports whether a connection leads to a server that must no longer be used.
	outdated func(*pgx.Conn) bool

	background context.Context //nolint:containedctx // the lifetime of the pool, not the context of a call
	stop       context.CancelFunc
	// running counts the maintenance, the connection attempts and the connections that are not closed yet.
	running sync.WaitGroup

	mu sync.Mutex // guards the fields below
	// idle holds the most recently used connection last. It is empty while there are waiters.
	idle []*pooledConn
	// waiters holds a chan grant with a buffer of one for each waiting call.
	waiters list.List
	// open counts idle and busy connections. Those that are being opened or closed also count against the limit.
	open, dialing, closing int
	limit                  poolLimit
	// resets counts how often the pool was reset.
	resets int
	// failingSince is the start of the first of consecutive failed connection attempts, or zero.
	failingSince time.Time
	nextDial     time.Time
}

type pooledConn struct {
	*pgx.Conn
	resets             int
	expires, idleSince time.Time
	// pinged is the time of the last successful ping.
	pinged time.Time
}

// grant ends the wait of a call.
type grant struct {
	conn *pooledConn
	err  error
}

func newPool(config *pgxpool.Config, dial func(context.Context) (*pgx.Conn, error), outdated func(*pgx.Conn) bool) *pool {
	p := &pool{config: config, dial: dial, outdated: outdated, limit: poolLimit{max: int(config.MaxConns)}}
	p.background, p.stop = context.WithCancel(context.Background())
	return p
}

// start begins the maintenance, which may connect at any time.
func (p *pool) start() { p.running.Go(p.maintain) }

// acquire returns a connection, which the caller must pass to release. It returns the error of a connection attempt only
// if the pool has no connection that the caller could wait for.
func (p *pool) acquire(ctx context.Context) (*pooledConn, error) {
	for {
		conn, err := p.take(ctx)
		if err != nil || p.pingIfIdle(ctx, conn) {
			return conn, err
		}
	}
}

func (p *pool) take(ctx context.Context) (*pooledConn, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	now := time.Now()
	p.mu.Lock()
	for len(p.idle) > 0 {
		conn := p.idle[len(p.idle)-1]
		p.idle = p.idle[:len(p.idle)-1]
		if p.reusable(conn, now) {
			p.mu.Unlock()
			return conn, nil
		}
		p.discard(conn)
	}
	if p.background.Err() != nil {
		p.mu.Unlock()
		return nil, errPoolClosed
	}
	granted := make(chan grant, 1)
	waiter := p.waiters.PushBack(granted)
	p.grow(now)
	p.mu.Unlock()

	select {
	case g := <-granted:
		return g.conn, g.err
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiters.Remove(waiter)
	if len(granted) > 0 { // the grant raced with the end of ctx
		if g := <-granted; g.conn != nil {
			p.put(g.conn, time.Now())
		}
	}
	return nil, context.Cause(ctx)
}

func (p *pool) release(conn *pooledConn) {
	conn.idleSince = time.Now()
	p.releaseUnused(conn)
}

// releaseUnused is release for a connection that has stayed idle.
func (p *pool) releaseUnused(conn *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.put(conn, time.Now())
}

// put passes a connection to the first waiter, keeps it, or closes it. The caller holds mu.
func (p *pool) put(conn *pooledConn, now time.Time) {
	switch {
	case conn.IsClosed() || conn.PgConn().IsBusy() || conn.PgConn().TxStatus() != 'I' || !p.reusable(conn, now):
		p.discard(conn)
	case p.waiters.Len() > 0:
		p.wakeFirst(grant{conn: conn})
	default:
		p.idle = append(p.idle, conn)
	}
}

// reusable reports whether the pool keeps a connection. The caller holds mu.
func (p *pool) reusable(conn *pooledConn, now time.Time) bool {
	expired := p.config.MaxConnLifetime > 0 && now.After(conn.expires)
	return !expired && conn.resets == p.resets && p.open <= p.limit.at(now) && !p.outdated(conn.Conn)
}

// wakeFirst ends the wait of the call that has waited longest. The caller holds mu.
func (p *pool) wakeFirst(g grant) {
	granted, _ := p.waiters.Remove(p.waiters.Front()).(chan grant)
	granted <- g
}

// discard closes an open connection that is not in idle. The caller holds mu.
func (p *pool) discard(conn *pooledConn) {
	p.open--
	p.closing++
	go func() {
		defer p.running.Done()
		closeConn(p.background, conn.Conn)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.closing--
		p.grow(time.Now())
	}()
}

// discardIdle closes the idle connections that match, the least recently used first. The caller holds mu.
func (p *pool) discardIdle(match func(*pooledConn) bool) {
	p.idle = slices.DeleteFunc(p.idle, func(conn *pooledConn) bool {
		matches := match(conn)
		if matches {
			p.discard(conn)
		}
		return matches
	})
}

// grow starts the connection attempts that are needed and allowed. The caller holds mu.
func (p *pool) grow(now time.Time) {
	if p.background.Err() != nil || now.Before(p.nextDial) {
		return
	}
	wanted := min(maxDials, max(p.waiters.Len(), int(p.config.MinConns)-p.open, int(p.config.MinIdleConns)-len(p.idle)))
	if !p.failingSince.IsZero() {
		wanted = min(wanted, 1)
	}
	for p.dialing < wanted && p.open+p.dialing+p.closing < p.limit.at(now) {
		p.dialing++
		p.running.Go(p.connect)
	}
}

// connect makes one connection attempt that grow has counted.
func (p *pool) connect() {
	started := time.Now()
	conn, err := p.dial(p.background)
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialing--
	if err != nil {
		p.dialFailed(err, started, now)
		return
	}
	p.failingSince, p.nextDial = time.Time{}, time.Time{}
	p.open++
	p.running.Add(1)                                                                  // until discard has closed it
	jitter := time.Duration(rand.Float64() * float64(p.config.MaxConnLifetimeJitter)) //nolint:gosec // not a secret
	pooled := &pooledConn{Conn: conn, resets: p.resets, expires: now.Add(p.config.MaxConnLifetime + jitter), idleSince: now}
	if p.background.Err() != nil {
		p.discard(pooled)
		return
	}
	p.put(pooled, now)
	p.grow(now)
}

// dialFailed fails the waiters if they have no connection to wait for. The caller holds mu.
func (p *pool) dialFailed(err error, started, now time.Time) {
	if p.failingSince.IsZero() {
		p.failingSince = started
	}
	p.nextDial = now.Add(redialInterval)
	if p.open > 0 {
		p.nextDial = now.Add(growthRetryInterval)
	}
	if p.open+p.dialing > 0 || isRefusal(err) && now.Sub(p.failingSince) < starvationTimeout {
		return
	}
	p.failWaiters(err)
	if !isRefusal(err) {
		p.nextDial = time.Time{} // the next call learns its own result without a delay
	}
}

// failWaiters ends the wait of all calls. The caller holds mu.
func (p *pool) failWaiters(err error) {
	for p.waiters.Len() > 0 {
		p.wakeFirst(grant{err: err})
	}
}

// maintain closes expired connections, and connects when a pause has ended or the limit has grown.
func (p *pool) maintain() {
	for pause(p.background, redialInterval, nil); p.background.Err() == nil; pause(p.background, redialInterval, nil) {
		now := time.Now()
		p.mu.Lock()
		p.discardIdle(func(conn *pooledConn) bool {
			unused := now.Sub(conn.idleSince) > p.config.MaxConnIdleTime && p.open > int(p.config.MinConns)
			return unused || !p.reusable(conn, now)
		})
		p.grow(now)
		p.mu.Unlock()
	}
}

// reset closes the idle connections, and the busy ones when they are released.
func (p *pool) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resets++
	p.discardIdle(func(*pooledConn) bool { return true })
}

// close closes all connections, after the busy ones have been released.
func (p *pool) close() {
	p.mu.Lock()
	p.stop()
	p.failWaiters(errPoolClosed)
	p.mu.Unlock()
	p.reset()
	p.running.Wait()
}

// size returns the numbers of open and of busy connections, and the current limit.
func (p *pool) size() (open, busy, limit int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open, p.open - len(p.idle), p.limit.at(time.Now())
}
