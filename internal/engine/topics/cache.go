package topics

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cache holds Maps for a short time. A Map is not stored if any entry was invalidated since its load began. Otherwise a
// slow load could hide a change until the entry expires.
type cache struct {
	clock queue.Clock
	ttl   time.Duration
	limit int

	mu      sync.Mutex // guards entries, names and generation
	entries map[string]cacheEntry
	// names has the keys of entries by their topic's own name, so that an invalidation does not scan all entries.
	names      map[string][]string
	generation uint64 // incremented by each invalidation

	loads singleflight.Group
	// reloads are separate from loads, so that a reload never shares a read that began before it.
	reloads singleflight.Group
	locks   *keylock.Mutex[string]
}

type cacheEntry struct {
	m       *Map
	expires time.Time
}

// loadTimeout bounds a load. Callers share a load, so it does not end with the context of any one of them.
const loadTimeout = queue.CommitTimeout

type loadFunc func(ctx context.Context, name string) (*Map, error)

func newCache(clock queue.Clock, ttl time.Duration, limit int) *cache {
	return &cache{
		clock: clock, ttl: ttl, limit: limit,
		entries: make(map[string]cacheEntry), names: make(map[string][]string), locks: keylock.New[string](),
	}
}

// get returns a cached Map, or nil.
func (c *cache) get(name string) *Map {
	now := c.clock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if found := c.entries[name]; now.Before(found.expires) {
		return found.m
	}
	return nil
}

// LastKnown returns the cached Map of a topic even if it has expired, or nil. It reads nothing, and is only for hints.
func (s *Service) LastKnown(name string) *Map {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	return s.cache.entries[name].m
}

// invalidate removes a name and all other names of its topic, and prevents loads in progress from being cached.
func (c *cache) invalidate(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
	if e, ok := c.entries[name]; ok {
		c.removeTopic(e.m.Name)
	}
	c.removeTopic(name)
}

// removeTopic removes all entries of the topic with the given own name. The caller holds mu.
func (c *cache) removeTopic(own string) {
	for _, name := range c.names[own] {
		delete(c.entries, name)
	}
	delete(c.names, own)
}

// remove removes one entry, if it exists. The caller holds mu.
func (c *cache) remove(name string) {
	e, ok := c.entries[name]
	if !ok {
		return
	}
	delete(c.entries, name)
	own := e.m.Name
	c.names[own] = slices.DeleteFunc(c.names[own], func(other string) bool { return other == name })
	if len(c.names[own]) == 0 {
		delete(c.names, own)
	}
}

// removeIf removes the entries that match. The caller holds mu.
func (c *cache) removeIf(match func(cacheEntry) bool) {
	for name, e := range c.entries {
		if match(e) {
			c.remove(name)
		}
	}
}

// invalidateIf is like invalidate for all Maps that match.
func (c *cache) invalidateIf(match func(*Map) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
	c.removeIf(func(e cacheEntry) bool { return match(e.m) })
}

func (c *cache) currentGeneration() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.generation
}

// put caches a Map whose load began at the given generation and time.
func (c *cache) put(name string, m *Map, generation uint64, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.generation != generation {
		return
	}
	c.remove(name)
	if len(c.entries) >= c.limit {
		c.removeIf(func(e cacheEntry) bool { return !at.Before(e.expires) })
	}
	for name := range c.entries {
		if len(c.entries) < c.limit {
			break
		}
		c.remove(name) // evict an arbitrary entry: all are recent
	}
	c.entries[name] = cacheEntry{m, at.Add(c.ttl)}
	c.names[m.Name] = append(c.names[m.Name], name)
}

// loadResult is the result of a shared load, with the time and the cache generation at which the load began.
type loadResult struct {
	m          *Map
	at         time.Time
	generation uint64
}

// loadShared loads a name, sharing the load with concurrent callers. A slow load may have read the topic before a
// change that completed before this call began. Its result is therefore used only if it would still have been valid in
// the cache when this call began. Otherwise the call waits for the next load.
func (c *cache) loadShared(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, canceledError(ctx, name)
	}
	generation, calledAt := c.currentGeneration(), c.clock()
	fill := func() (any, error) { return c.fill(ctx, name, load) }
	got, err := await(ctx, name, c.loads.DoChan(name, fill))
	if old := got.generation < generation || calledAt.Sub(got.at) >= c.ttl; old && (err == nil || queue.Is(err, queue.KindNotFound)) {
		if ctx.Err() != nil {
			return nil, canceledError(ctx, name)
		}
		got, err = await(ctx, name, c.loads.DoChan(name, fill))
	}
	return got.m, err
}

// reloadShared is like loadShared, but the load begins after the call. It waits for any reload in progress; then one
// load serves all callers that arrived in the meantime.
func (c *cache) reloadShared(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, canceledError(ctx, name)
	}
	got, err := await(ctx, name, c.reloads.DoChan(name, func() (any, error) {
		unlock, err := c.locks.Lock(context.WithoutCancel(ctx), name) // not canceled with ctx: other callers share this load
		if err != nil {
			return nil, err
		}
		defer unlock()
		c.reloads.Forget(name)
		return c.fill(ctx, name, load)
	}))
	return got.m, err
}

func (c *cache) fill(ctx context.Context, name string, load loadFunc) (loadResult, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), loadTimeout)
	defer cancel()
	generation, at := c.currentGeneration(), c.clock()
	m, err := load(ctx, name)
	if err != nil {
		if queue.Is(err, queue.KindNotFound) {
			c.invalidate(name)
		}
		if queue.Is(err, queue.KindCanceled) && ctx.Err() != nil {
			// The load timed out, but its callers have not canceled.
			err = &queue.Error{
				Op: "load topic", Subject: name, Kind: queue.KindUnavailable,
				Message: fmt.Sprintf("the metadata store did not respond within %v", loadTimeout), Err: err,
			}
		}
		return loadResult{nil, at, generation}, err
	}
	c.put(name, m, generation, at)
	return loadResult{m, at, generation}, nil
}

func await(ctx context.Context, name string, done <-chan singleflight.Result) (loadResult, error) {
	defer keylock.Yield(ctx)
	select {
	case res := <-done:
		got, _ := res.Val.(loadResult)
		return got, res.Err
	case <-ctx.Done():
		return loadResult{}, canceledError(ctx, name)
	}
}
