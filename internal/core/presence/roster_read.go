package presence

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// sharedCacheAge is how long the stored rosters are cached while other processes may write them. exclusiveCacheAge applies
	// otherwise, when they add only what earlier runs of the server have seen.
	sharedCacheAge    = 3 * time.Second
	exclusiveCacheAge = time.Hour
)

// rosterCache lets the statuses of all subscriptions share one query of the rosters.
type rosterCache struct {
	maxAge time.Duration

	lock   *keylock.Mutex[struct{}] // guards the fields below, and is held during the query
	bySub  rosterIndex
	readAt queue.Millis
}

// consumersOf returns what the stored rosters say about a subscription. The caller must not modify the result.
func (c *rosterCache) consumersOf(ctx context.Context, store meta.Store, clock queue.Clock, sub queue.SubscriptionID) ([]record.Consumer, error) {
	unlock, err := c.lock.Lock(ctx, struct{}{})
	if err != nil {
		return nil, err
	}
	defer unlock()
	if now := clock.Millis(); now.Sub(c.readAt).Abs() >= c.maxAge {
		rosters, err := readRosters(ctx, store)
		if err != nil {
			return nil, err
		}
		c.bySub, c.readAt = indexRosters(rosters), now
	}
	return c.bySub[sub], nil
}

// storedRoster is a roster of any server, joined with its times.
type storedRoster struct {
	entries      []entry
	times        *record.RosterTimes
	timesVersion meta.Version
}

// readRosters returns the rosters of all servers. It skips a damaged or incomplete one, which must not hide the others.
func readRosters(ctx context.Context, store meta.Store) (rosters []storedRoster, _ error) {
	var names *record.Roster
	for item, err := range meta.Items(ctx, store, meta.Range{PK: record.RostersPK, IncludeDamaged: true}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.Roster:
			names = r
		case *record.RosterTimes:
			if r.Matches(names) {
				rosters = append(rosters, storedRoster{entries: join(names, r), times: r, timesVersion: item.Version})
			}
		}
	}
	return rosters, nil
}

func join(names *record.Roster, times *record.RosterTimes) []entry {
	entries := make([]entry, len(names.Members))
	for i, m := range names.Members {
		at := times.Times[i]
		entries[i] = entry{sub: m.Subscription, Consumer: record.Consumer{Name: m.Name, Seen: at.Seen, EmptyPoll: at.EmptyPoll}}
	}
	return entries
}

// rosterIndex has the entries of rosters by subscription. A name appears once for each roster that has it.
type rosterIndex map[queue.SubscriptionID][]record.Consumer

func indexRosters(rosters []storedRoster) rosterIndex {
	index := rosterIndex{}
	for _, r := range rosters {
		for _, e := range r.entries {
			index[e.sub] = append(index[e.sub], e.Consumer)
		}
	}
	return index
}
