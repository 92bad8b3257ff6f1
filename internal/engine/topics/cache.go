package topics

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cache holds Maps for a short time. A Map is not stored if anything was dropped since its load began: a slow load could
// otherwise hide a change until the entry expires.
type cache struct {
	clock queue.Clock
	ttl   time.Duration
	limit int

	mu      sync.Mutex // guards what follows
	entries map[string]cached
	drops   uint64 // how often anything was dropped

	loads singleflight.Group
	// reloads are separate from loads, so that a reload never shares a read that began before it.
	reloads singleflight.Group
	locks   *keylock.Mutex[string]
}

type cached struct {
	m       *Map
	expires time.Time
}

// loadTimeout bounds a load: callers share it, so it does not end with the context of any of them.
const loadTimeout = queue.CommitTimeout

type loadFunc func(ctx context.Context, name string) (*Map, error)

func newCache(clock queue.Clock, ttl time.Duration, limit int) *cache {
	return &cache{
		clock: clock, ttl: ttl, limit: limit,
		entries: make(map[string]cached), locks: keylock.New[string](),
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

// drop removes a name and all others of its topic, and keeps loads in progress from being cached.
func (c *cache) drop(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drops++
	own := name
	if e, ok := c.entries[name]; ok {
		own = e.m.Name
	}
	maps.DeleteFunc(c.entries, func(_ string, e cached) bool { return e.m.Name == own || e.m.Name == name })
}

func (c *cache) dropped() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.drops
}

// put caches a Map whose load began at the time at, when c.drops was drops.
func (c *cache) put(name string, m *Map, drops uint64, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.drops != drops {
		return
	}
	delete(c.entries, name)
	if len(c.entries) >= c.limit {
		maps.DeleteFunc(c.entries, func(_ string, e cached) bool { return !at.Before(e.expires) })
	}
	for name := range c.entries {
		if len(c.entries) < c.limit {
			break
		}
		delete(c.entries, name) // any one: all of them are recent
	}
	c.entries[name] = cached{m, at.Add(c.ttl)}
}

// loaded is the result of a shared load that began at the time at, when cache.drops was drops.
type loaded struct {
	m     *Map
	at    time.Time
	drops uint64
}

// join loads a name; concurrent callers share the load. A slow one may have read before a change that was answered before this
// call began. So it counts only if the cache would have had its result by then; otherwise the next one does.
func (c *cache) join(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, gone(ctx, name)
	}
	drops, asked := c.dropped(), c.clock()
	fill := func() (any, error) { return c.fill(ctx, name, load) }
	got, err := await(ctx, name, c.loads.DoChan(name, fill))
	if old := got.drops < drops || asked.Sub(got.at) >= c.ttl; old && (err == nil || queue.Is(err, queue.KindNotFound)) {
		if ctx.Err() != nil {
			return nil, gone(ctx, name)
		}
		got, err = await(ctx, name, c.loads.DoChan(name, fill))
	}
	return got.m, err
}

// joinFresh is join with a load that begins after the call: it waits for a load in progress, and then one load serves all
// callers that have come in the meantime.
func (c *cache) joinFresh(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, gone(ctx, name)
	}
	got, err := await(ctx, name, c.reloads.DoChan(name, func() (any, error) {
		end, err := c.locks.Lock(context.WithoutCancel(ctx), name) // others wait for this load
		if err != nil {
			return nil, err
		}
		defer end()
		c.reloads.Forget(name)
		return c.fill(ctx, name, load)
	}))
	return got.m, err
}

func (c *cache) fill(ctx context.Context, name string, load loadFunc) (loaded, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), loadTimeout)
	defer cancel()
	drops, at := c.dropped(), c.clock()
	m, err := load(ctx, name)
	if err != nil {
		if queue.Is(err, queue.KindNotFound) {
			c.drop(name)
		}
		if queue.Is(err, queue.KindCanceled) && ctx.Err() != nil {
			// The load has timed out; the callers are still there.
			err = &queue.Error{Op: "load topic", Subject: name, Kind: queue.KindUnavailable, Message: fmt.Sprintf("the metadata store did not respond within %v", loadTimeout), Err: err}
		}
		return loaded{nil, at, drops}, err
	}
	c.put(name, m, drops, at)
	return loaded{m, at, drops}, nil
}

func await(ctx context.Context, name string, done <-chan singleflight.Result) (loaded, error) {
	select {
	case res := <-done:
		got, _ := res.Val.(loaded)
		return got, res.Err
	case <-ctx.Done():
		return loaded{}, gone(ctx, name)
	}
}

func gone(ctx context.Context, name string) error {
	return &queue.Error{Op: "load topic", Subject: name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}
