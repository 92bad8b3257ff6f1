// Package outboxes runs a server's drains of the outboxes in applications' PostgreSQL databases, and reports their state as
// problems and metrics.
//
// The state is read from the database when a request needs it. Every server therefore reports the same state, whichever
// of them drains, and a failed check is never replaced by an older result.
package outboxes

import (
	"context"
	"crypto/rand"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/pgoutbox"
	"github.com/spillway-mq/spillway/internal/system"
)

const (
	// checkTimeout bounds how long a database that does not respond delays a scrape or an overview.
	checkTimeout = 3 * time.Second
	// checkLifetime is how long the result of a check is reused, which bounds the load on the application's database.
	checkLifetime = 2 * time.Second
)

// Set is the outboxes of a server. It implements server.Outboxes.
type Set struct {
	databases    []*pgoutbox.DB
	prefixes     []string
	allowRepeats bool
	// id lets each drain take over the lease of its predecessor after a failover.
	id string
	// started is nil before the first Start.
	started atomic.Pointer[started]

	mu        sync.Mutex // guards the fields below
	checkers  []checker
	reports   []report
	checkedAt time.Time
}

// started has the holds of the system that the outboxes drain into.
type started struct {
	sys   *system.System
	holds []*outbox.Hold
}

// checker reads the status of the outbox in the named database.
type checker struct {
	name   string
	status func(context.Context) (outbox.Status, error)
}

// report is the result of checking one outbox.
type report struct {
	outbox.Status
	name string
	err  error
}

// Open returns the outboxes at the URLs, limited to topics with the given prefixes, if any. It does not connect.
// allowRepeats is that of outbox.Deps.
func Open(ctx context.Context, urls, prefixes []string, allowRepeats bool) (*Set, error) {
	s := &Set{prefixes: prefixes, allowRepeats: allowRepeats, id: rand.Text()}
	for _, url := range urls {
		db, err := pgoutbox.Open(ctx, url)
		if err != nil {
			s.Close()
			return nil, err
		}
		s.databases = append(s.databases, db)
	}
	return s, nil
}

// Len returns the number of outboxes.
func (s *Set) Len() int { return len(s.databases) }

// Close closes the connections of a set that is not draining.
func (s *Set) Close() {
	for _, db := range s.databases {
		db.Close()
	}
}

// Start begins to drain into sys. stop waits for the drains to end.
func (s *Set) Start(sys *system.System) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	records, ids, clock, logger := sys.Shared()
	var running sync.WaitGroup
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkers = nil
	s.checkedAt = time.Time{}
	current, scope := &started{sys: sys}, record.NewScope(s.prefixes)
	for i, db := range s.databases {
		logger := logger.With("outbox", db.Name())
		drain := outbox.New(outbox.Deps{
			Meta: records, Catalog: sys.Catalog, Produce: sys.Produce, Named: sys.Named, IDs: ids, Clock: clock,
			Hold: sys.Hold, Logger: logger, AllowRepeats: s.allowRepeats, LeaseOwner: s.id + "-" + strconv.Itoa(i),
		}, db, scope)
		s.checkers = append(s.checkers, checker{db.Name(), drain.Status})
		running.Go(func() { drain.Run(ctx) })
		hold := outbox.NewHold(db, scope, clock, logger)
		current.holds = append(current.holds, hold)
		running.Go(func() { hold.Run(ctx) })
	}
	s.started.Store(current)
	return func() {
		cancel()
		running.Wait()
	}
}

// Holds reports whether sys must not promote a topic's delayed messages yet. A system that Start has not seen is about to start.
func (s *Set) Holds(sys *system.System, m *catalog.Map) bool {
	if current := s.started.Load(); current != nil && current.sys == sys {
		return slices.ContainsFunc(current.holds, func(h *outbox.Hold) bool { return h.Holds(m) })
	}
	return len(s.databases) > 0 && outbox.Reaches(record.NewScope(s.prefixes), m)
}

// check returns a current report of each outbox. Concurrent callers share one check, so none of them may cancel it.
func (s *Set) check() []report {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checkedAt) < checkLifetime {
		return s.reports
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	reports := make([]report, len(s.checkers))
	var checks sync.WaitGroup
	for i, c := range s.checkers {
		checks.Go(func() {
			status, err := c.status(ctx)
			reports[i] = report{status, c.name, err}
		})
	}
	checks.Wait()
	s.reports, s.checkedAt = reports, time.Now()
	return reports
}
