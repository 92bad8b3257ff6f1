package boltmeta

import (
	"math"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// cache is an LRU cache of decoded heads and cursors with a memory limit. It contains only published records.
//
// After a miss, a reader may add what it read from the file, but only if nothing was published since it began to read.
// The revision detects this race:
//
//	reader reads head v1 from the file … committer publishes v2 … reader adds v1: lost update
//
// In the other order, the publication overwrites the reader's entry.
type cache struct {
	mu       sync.Mutex // guards all fields
	limit    int
	used     int
	items    lru.Unsynchronized[meta.Key, meta.Item]
	revision uint64
	hits     uint64
	misses   uint64
}

func newCache(limit int) *cache {
	c := &cache{limit: limit}
	// The real limit is on memory, not on entries.
	c.items = lru.NewUnsynchronized(math.MaxInt, func(_ meta.Key, item meta.Item) { c.used -= costOf(&item) })
	return c
}

// cacheable reports whether key belongs to a head or a cursor's root record, which change constantly.
func cacheable(key meta.Key) bool {
	return key.SK == "head" && strings.HasPrefix(key.PK, "s/") || key.SK == "cursor" && strings.HasPrefix(key.PK, "c/")
}

// costOf estimates the memory of a decoded record. A ref takes about four times its encoded size.
func costOf(item *meta.Item) int { return 256 + 4*item.Size }

// get also returns the revision to pass to fill.
func (c *cache) get(key meta.Key) (item meta.Item, revision uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if item, ok = c.items.Get(key); ok {
		c.hits++
	} else {
		c.misses++
	}
	return item, c.revision, ok
}

// fill adds an item that was read from the file, unless something was published since get returned revision.
func (c *cache) fill(key meta.Key, item meta.Item, revision uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.revision == revision {
		c.put(key, item)
	}
}

// publish applies the changes of a durable commit. A nil item is a deleted record.
func (c *cache) publish(o *overlay) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision++
	for key, sl := range o.slots {
		switch {
		case !cacheable(key):
		case sl.item == nil:
			c.items.Remove(key)
		default:
			c.put(key, *sl.item)
		}
	}
}

// reset removes everything.
func (c *cache) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision++
	c.items.Purge()
}

func (c *cache) counts() (hits, misses uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hits, c.misses
}

func (c *cache) put(key meta.Key, item meta.Item) {
	if old, ok := c.items.Peek(key); ok {
		c.used -= costOf(&old)
	}
	c.items.Add(key, item)
	for c.used += costOf(&item); c.used > max(c.limit, 0); {
		c.items.RemoveOldest()
	}
}
