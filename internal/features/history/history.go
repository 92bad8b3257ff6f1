// Package history keeps the positions of readers valid across failovers of the database and restores from a backup. Both
// can take back the end of a segment and give its offsets to other messages, so a reader that continued from its offset would
// skip those. The package sees a restore as a failover: restored storage has another primary.ID (see primary.Incarnation).
//
// Invariants:
//   - A reader moves only past messages that a synchronous standby has (AwaitDurable). That protects bare offsets.
//   - An asynchronous standby or a restore can still lose them. So every append records its
//     primary in the head (RecordPrimary), and every position comes with a Token. An offset with the token of another primary
//     is used only as far as both primaries have the same messages.
//
// Pitfall: a restart of the database, or of the server of a data folder, is a new primary too, so a stale token does not mean
// that anything was lost.
//
// On a store without a primary.ID, such as DynamoDB, the package makes no store calls, issues no tokens and ignores those that it gets.
package history

import (
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxCachedSegments bounds Service.durable. A miss costs one barrier.
const maxCachedSegments = lru.FleetSize

// Service works with one primary. It is safe for concurrent use.
type Service struct {
	meta    meta.Store
	primary primary.ID
	intact  primary.Set
	// durable has, for each segment, an offset below which all messages are known to be replicated.
	durable lru.Cache[queue.SegmentID, queue.Offset]
	// waits lets the readers that one commit has woken share one barrier.
	waits *keylock.Mutex[queue.SegmentID]
}

// New returns a Service for a store that is bound to the given primary. The ID is zero if the store has none. intact has
// the earlier primaries of which the store is known to have every write, and may be nil.
func New(store meta.Store, id primary.ID, intact primary.Set) *Service {
	durable := lru.New[queue.SegmentID, queue.Offset](maxCachedSegments)
	return &Service{meta: store, primary: id, intact: intact, durable: durable, waits: keylock.New[queue.SegmentID]()}
}

// CanFailOver reports whether the store has a primary that another one can replace, in a failover or a restore.
func (s *Service) CanFailOver() bool { return s.primary != primary.ID{} }

// MayHaveFailedOver reports whether the primary can be a promoted standby. A database is on timeline 1 until its first
// promotion, and a hidden timeline rules nothing out.
func (s *Service) MayHaveFailedOver() bool { return s.CanFailOver() && s.primary.Timeline != 1 }
