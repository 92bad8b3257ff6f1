package scale

import (
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// leaderLease is the name of the leader's lease.
	leaderLease = "leader"
	// LeaderTTL is how long others wait for a leader that does not renew its lease. A change takes much less.
	LeaderTTL = 10 * time.Second
	// maxCommitAttempts bounds the attempts of a change while the store rejects it, which takes some seconds in all.
	// The change competes with the many writers of the very segment that it is meant to relieve.
	maxCommitAttempts = 50
	// closeTimeout bounds the cleanup of a run whose context has ended.
	closeTimeout = 3 * time.Second
	// reportLifetime is how long a report of throttling or contention stays relevant. It outlasts the takeover of a lease.
	reportLifetime = 30 * time.Second
	// requeryInterval is how long a run works on other topics before it checks for newly throttled ones.
	requeryInterval = time.Second
	// minWatchTime is how long a topic is watched at least, because rates take a while to show.
	minWatchTime = 5 * time.Minute
)

// Deps are the dependencies of a Service. All except Logger are required.
type Deps struct {
	Meta    meta.Store
	Log     *segment.Log
	Catalog *catalog.Service
	Lease   *lease.Keeper
	IDs     *queue.IDs
	Clock   queue.Clock
	// Logger receives each change and its reason; nil discards them.
	Logger *slog.Logger
}

// Service splits and merges segments, as the leader (Run) or on request (Split, Merge). It is safe for concurrent use,
// also by any number of processes.
type Service struct {
	Deps
}

// New creates a Service.
func New(d Deps) *Service {
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	return &Service{d}
}
