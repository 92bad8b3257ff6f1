package catalog

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cache holds Maps for a short time, within a memory limit.
//
// An invalidation does not search for the entries that it affects. It increments the revision and records it for its
// name or topic ID. A Map is invalid if its key, its own name or its ID was invalidated after its load began. The same
// rule covers cached Maps, whatever links lead to them, and slow loads, which could otherwise hide a change until their
// entry expires.
type cache struct {
	clock    queue.Clock
	ttl      time.Duration
	maxBytes int
	// lifetime is how long an entry is used: ttl, or maxEntryAge if every change invalidates its entries.
	lifetime          time.Duration
	alwaysInvalidated bool

	mu       sync.Mutex // guards entries, revision, invalidations and minRevision
	entries  lru.Sized[string, loadResult]
	revision uint64
	// invalidations has the revision of each subject's latest invalidation, oldest first. Evicting one raises
	// minRevision, below which all Maps are invalid.
	invalidations lru.Unsynchronized[invalidationSubject, uint64]
	minRevision   uint64

	loads singleflight.Group
	// reloads are separate from loads, so that a reload never shares a read that began before it.
	reloads singleflight.Group
	locks   *keylock.Mutex[string]
}

// invalidationSubject is either a name or a topic ID.
type invalidationSubject struct {
	name string
	id   queue.TopicID
}

// loadResult is a Map with the time and the cache revision at which its load began.
type loadResult struct {
	m        *Map
	at       time.Time
	revision uint64
}

const (
	// loadTimeout bounds a load. Callers share a load, so it does not end with the context of any one of them.
	loadTimeout = queue.CommitTimeout
	// maxInvalidations is how many other names and IDs can be invalidated before an unchanged Map is loaded again.
	maxInvalidations = 4096
	// maxEntryAge is the age from which an entry may be evicted although the cache is not full. It spans several long polls.
	maxEntryAge = 2 * time.Minute
)

type loadFunc func(ctx context.Context, name string) (*Map, error)

func newCache(clock queue.Clock, ttl time.Duration, maxBytes int) *cache {
	c := &cache{
		clock: clock, ttl: ttl, lifetime: ttl, maxBytes: maxBytes,
		entries: lru.NewSized[string, loadResult](maxBytes), locks: keylock.New[string](),
	}
	c.invalidations = lru.NewUnsynchronized(maxInvalidations, func(_ invalidationSubject, revision uint64) {
		c.minRevision = max(c.minRevision, revision)
	})
	return c
}

// get returns a cached Map that has not expired, or nil.
func (c *cache) get(name string) *Map {
	if found := c.lookup(name); c.clock().Before(found.at.Add(c.lifetime)) {
		return found.m
	}
	return nil
}

// peek returns the cached Map even if it is invalid, or nil.
func (c *cache) peek(name string) *Map {
	c.mu.Lock()
	defer c.mu.Unlock()
	found, _ := c.entries.Get(name)
	return found.m
}

// lookup returns a valid entry, which may have expired, or the zero value.
func (c *cache) lookup(name string) loadResult {
	c.mu.Lock()
	defer c.mu.Unlock()
	if found, ok := c.entries.Get(name); ok && c.isValid(name, found) {
		return found
	}
	return loadResult{}
}

// isValid reports whether nothing that a result depends on was invalidated after its load began. The caller holds mu.
func (c *cache) isValid(name string, r loadResult) bool {
	if r.revision == c.revision {
		return true
	}
	if r.revision < c.minRevision {
		return false
	}
	for _, subject := range [...]invalidationSubject{{name: name}, {name: r.m.Name}, {id: r.m.ID()}} {
		if revision, _ := c.invalidations.Peek(subject); revision > r.revision {
			return false
		}
	}
	return true
}

// put caches the result of a load, unless it is already invalid.
func (c *cache) put(name string, r loadResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isValid(name, r) {
		c.entries.Add(name, r, r.m.memoryBytes())
	}
	for range 2 { // more than was added, so that the cache shrinks to the topics in use
		c.entries.RemoveOldestIf(func(name string, old loadResult) bool {
			return r.at.Sub(old.at) >= maxEntryAge || !c.isValid(name, old)
		})
	}
}

// invalidate invalidates a name and all other names of its topic, including their loads in progress.
func (c *cache) invalidate(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision++
	c.invalidations.Add(invalidationSubject{name: name}, c.revision)
	if found, ok := c.entries.Get(name); ok {
		c.invalidations.Add(invalidationSubject{name: found.m.Name}, c.revision)
		c.entries.Remove(name)
	}
}

func (c *cache) invalidateID(id queue.TopicID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision++
	c.invalidations.Add(invalidationSubject{id: id}, c.revision)
}

func (c *cache) invalidateAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision++
	c.minRevision = c.revision
	c.entries = lru.NewSized[string, loadResult](c.maxBytes)
}

func (c *cache) currentRevision() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.revision
}

// isTooOld reports whether a shared load may have missed a change that a call with this revision and time must see.
func (c *cache) isTooOld(name string, r loadResult, revision uint64, calledAt time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return calledAt.Sub(r.at) >= c.ttl || r.revision < revision && !c.isValid(name, r)
}

// loadShared loads a name, sharing the load with concurrent callers. A slow load may have read the topic before a
// change that completed before this call began. Its result is therefore used only if it would still have been valid in
// the cache when this call began. Otherwise the call waits for the next load.
//
// NotFound is never valid in the cache, because a creation does not wait for the invalidations in other processes. A call
// returns it only from a load that began after the call: its own, or the next one.
func (c *cache) loadShared(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, CanceledError(ctx, name)
	}
	revision, calledAt := c.currentRevision(), c.clock()
	ownLoad := false
	fill := func() (any, error) {
		ownLoad = true
		return c.fill(ctx, name, load)
	}
	got, err := await(ctx, name, c.loads.DoChan(name, fill))
	if err == nil && c.isTooOld(name, got, revision, calledAt) || queue.Is(err, queue.KindNotFound) && !ownLoad {
		if ctx.Err() != nil {
			return nil, CanceledError(ctx, name)
		}
		got, err = await(ctx, name, c.loads.DoChan(name, fill))
	}
	return got.m, err
}

// reloadShared is like loadShared, but the load begins after the call. It waits for any reload in progress; then one
// load serves all callers that arrived in the meantime.
func (c *cache) reloadShared(ctx context.Context, name string, load loadFunc) (*Map, error) {
	if ctx.Err() != nil {
		return nil, CanceledError(ctx, name)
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
	revision, at := c.currentRevision(), c.clock()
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
		return loadResult{}, err
	}
	result := loadResult{m, at, revision}
	c.put(name, result)
	return result, nil
}

func await(ctx context.Context, name string, done <-chan singleflight.Result) (loadResult, error) {
	defer keylock.Yield(ctx)
	select {
	case res := <-done:
		got, _ := res.Val.(loadResult)
		return got, res.Err
	case <-ctx.Done():
		return loadResult{}, CanceledError(ctx, name)
	}
}
