package background

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// successorWait is how long a running server on PostgreSQL may take to acquire a lease that is free or has expired.
	successorWait = 2 * time.Second
	watchInterval = 100 * time.Millisecond
)

// Leader is what WatchLeader has seen of the leader's lease.
type Leader struct {
	// Alive means that a process has renewed or acquired the lease. A lease that is Held without that was left by a process
	// that has died, or was copied with the database.
	Alive, Held bool
	// Version is the last version of the lease, or 0 if there is none.
	Version meta.Version
}

// WatchLeader reads the leader's lease of a fleet on PostgreSQL until a process renews or acquires it, or should have done so.
// A lease has no timestamp, so only a change shows that its holder is alive.
func WatchLeader(ctx context.Context, records meta.Store) (Leader, error) {
	began := time.Now()
	var first meta.Version
	for reads := 0; ; reads++ {
		lease, version, err := meta.Fetch[*record.Lease](ctx, records, record.LeaseKey(LeaseName))
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return Leader{}, err
		}
		if reads == 0 {
			first = version
		}
		leader, limit := Leader{Held: err == nil && !lease.Free, Version: version}, successorWait
		if leader.Held {
			leader.Alive = version != first
			limit += lease.TTL
		}
		if leader.Alive || time.Since(began) > limit {
			return leader, nil
		}
		if err := backoff.Sleep(ctx, watchInterval); err != nil {
			return Leader{}, err
		}
	}
}
