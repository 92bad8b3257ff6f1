package cursors

import (
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are the dependencies of a Store. All but Locker are required.
type Deps struct {
	Meta   meta.Store
	Locker Locker
	Views  *logview.Reader
	IDs    *queue.IDs
	Clock  queue.Clock
	Logger *slog.Logger

	// MaxCursorBytes is the approximate size above which a cursor record is split.
	MaxCursorBytes int
	// LargeRecords says that an update costs about the same whatever the size of its record.
	LargeRecords bool
	// TuneForDynamoDB is the field of system.Profile, which lists its effects.
	TuneForDynamoDB bool
}

// Store reads, splits and prunes cursor records. It is safe for concurrent use.
type Store struct {
	Deps

	// drained holds the cursors of sealed segments that have nothing left. They are never read again.
	drained lru.Cache[drainedID, struct{}]
	// contended counts, for each record, the updates that will still lock it without waiting for a conflict.
	contended lru.Cache[meta.Key, int]
	// sweeps has the last sweep of each cursor's leaves, by the key of its first record.
	sweeps lru.Cache[meta.Key, sweep]
	// chainCounts has what scans of long backlogs have found in chains.
	chainCounts *chainCounts
	// cancels coalesces concurrent cancels, by the key of their marks.
	cancels keylock.Group[meta.Key, *cancelRequest]
}

// New returns a Store.
func New(d Deps) *Store {
	drained := lru.New[drainedID, struct{}](logview.MaxCacheEntries)
	sweeps := lru.New[meta.Key, sweep](logview.MaxCacheEntries)
	contended := lru.New[meta.Key, int](logview.MaxCacheEntries)
	return &Store{Deps: d, drained: drained, contended: contended, sweeps: sweeps, chainCounts: newChainCounts(), cancels: newCancelGroup()}
}
