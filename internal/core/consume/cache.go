package consume

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorCache caches facts about cursors that stay true. It is safe for concurrent use.
type cursorCache struct {
	// leaves holds the Leaves with the highest End seen for each cursor. Messages that have moved to leaves stay there.
	leaves lru.Cache[cursorID, record.Leaves]
	// leafCounts holds the last count of the messages in flight in each cursor's leaves.
	leafCounts lru.Cache[cursorID, leafCount]
	// leavesFirst holds the cursors at which the next FIFO claim starts with the leaves. It is a hint for fairness, not
	// a fact.
	leavesFirst lru.Cache[cursorID, struct{}]
	// behind holds the cursors that a commit interval does not apply to for now. It is a hint too.
	behind lru.Cache[cursorID, struct{}]
	// emptyAt holds when a trigger's claim last got nothing from each cursor. It is a hint too.
	emptyAt lru.Cache[cursorID, queue.Millis]
	// remoteWrites holds the time at which another process last reported a write to each topic.
	remoteWrites lru.Cache[queue.TopicID, time.Time]
	// callGroups has the group that the next forwarded claim of each subscription joins.
	callGroups lru.Cache[queue.SubscriptionID, *callGroup]
	// kept has the messages of each subscription that a seek has kept in their claims. They only become fewer.
	kept lru.Cache[queue.SubscriptionID, []keptMessage]
	// turns counts the turns of each choice, with Deps.Repeatable.
	turns lru.Cache[turnKey, int]
}

func newCursorCache() *cursorCache {
	leaves := lru.New[cursorID, record.Leaves](logview.MaxCacheEntries)
	leafCounts := lru.New[cursorID, leafCount](logview.MaxCacheEntries)
	leavesFirst := lru.New[cursorID, struct{}](logview.MaxCacheEntries)
	behind := lru.New[cursorID, struct{}](logview.MaxCacheEntries)
	emptyAt := lru.New[cursorID, queue.Millis](logview.MaxCacheEntries)
	remoteWrites := lru.New[queue.TopicID, time.Time](logview.MaxCacheEntries)
	turns := lru.New[turnKey, int](logview.MaxCacheEntries)
	callGroups := lru.New[queue.SubscriptionID, *callGroup](maxCallGroups)
	kept := lru.New[queue.SubscriptionID, []keptMessage](logview.MaxCacheEntries)
	return &cursorCache{leaves, leafCounts, leavesFirst, behind, emptyAt, remoteWrites, callGroups, kept, turns}
}

// noteLeaves records the Leaves of a cursor's first record, and returns the latest known value with the highest End.
func (c *cursorCache) noteLeaves(id cursorID, l record.Leaves) record.Leaves {
	if known, _ := c.leaves.Get(id); l.End == 0 || cmp.Or(cmp.Compare(known.End, l.End), cmp.Compare(known.Version, l.Version)) >= 0 {
		return known
	}
	c.leaves.Add(id, l)
	return l
}

// cursorID identifies a cursor.
type cursorID struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}
