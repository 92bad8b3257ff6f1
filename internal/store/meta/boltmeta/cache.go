package boltmeta

import (
	"math"
	"strings"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// cache keeps decoded heads and cursors within a bound of memory; the least recently used go first. What is in it is
// published.
//
// A reader that missed may add what it read from the file, but not if anything was published after it began to read
// (generation):
//
//	reader reads head v1 from the file … committer publishes v2 … reader puts v1 in: lost update
//
// In the other order (put, then publish) the publication overwrites the entry.
type cache struct {
	mu         sync.Mutex // guards all of it
	limit      int
	used       int
	items      *simplelru.LRU[meta.Key, meta.Item]
	generation uint64
	hits       uint64
	misses     uint64
}

func newCache(limit int) *cache {
	c := &cache{limit: limit}
	// The error is of a length that is not positive; it is the memory that is bounded.
	c.items, _ = simplelru.NewLRU(math.MaxInt, func(_ meta.Key, item meta.Item) { c.used -= costOf(&item) })
	return c
}

// cacheable reports whether the record under key is of a kind that is changed over and over.
func cacheable(key meta.Key) bool {
	return key.SK == "head" && strings.HasPrefix(key.PK, "s/") || key.SK == "cursor" && strings.HasPrefix(key.PK, "c/")
}

// costOf estimates the memory of a decoded record: a ref takes about four times its stored form.
func costOf(item *meta.Item) int { return 256 + 4*item.Size }

// get also gives the generation, for fill.
func (c *cache) get(key meta.Key) (item meta.Item, generation uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if item, ok = c.items.Get(key); ok {
		c.hits++
	} else {
		c.misses++
	}
	return item, c.generation, ok
}

// fill adds what was read from the file after get gave that generation.
func (c *cache) fill(key meta.Key, item meta.Item, generation uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.generation == generation {
		c.put(key, item)
	}
}

// publish takes over what a commit made durable; a nil item is a record that it removed.
func (c *cache) publish(o *overlay) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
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
	c.generation++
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
