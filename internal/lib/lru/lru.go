// Package lru provides caches that evict the least recently used entry. They are those of hashicorp/golang-lru.
//
// The caches are interfaces to keep builds fast. If a struct has a field of a concrete generic type, even an unexported
// field, Go compiles all methods of that type again in every package that can reach the struct. For the caches of the
// engine's services, that takes seconds per package.
package lru

import (
	hashicorp "github.com/hashicorp/golang-lru/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// FleetSize is the capacity for a cache with one small entry per topic, segment or subscription. It is several times
// the 10,000 queues that a server is tested with, because a cache that is slightly too small for keys that are used in
// turn misses every time. Unused capacity takes no memory.
const FleetSize = 50_000

// Cache is a cache that is safe for concurrent use. Only adding a key and Get count as a use of that key.
type Cache[K comparable, V any] interface {
	Add(key K, value V) (evicted bool)
	Get(key K) (value V, ok bool)
	Contains(key K) bool
	// PeekOrAdd returns the key's value if it has one, and otherwise adds the given value.
	PeekOrAdd(key K, value V) (previous V, ok, evicted bool)
	Remove(key K) (present bool)
	Purge()
	Len() int
}

// New returns a Cache for size entries. It panics if size is not positive.
func New[K comparable, V any](size int) Cache[K, V] {
	return NewWithEvict[K, V](size, nil)
}

// NewWithEvict is like New. The cache calls onEvict for each entry that is evicted, removed or purged.
func NewWithEvict[K comparable, V any](size int, onEvict func(K, V)) Cache[K, V] {
	c, err := hashicorp.NewWithEvict(size, onEvict)
	if err != nil {
		panic(err)
	}
	return c
}

// Unsynchronized is a cache that its owner must guard with a mutex.
type Unsynchronized[K comparable, V any] = simplelru.LRUCache[K, V]

// NewUnsynchronized is like NewWithEvict, but the cache has no lock of its own. onEvict may be nil.
func NewUnsynchronized[K comparable, V any](size int, onEvict func(K, V)) Unsynchronized[K, V] {
	c, err := simplelru.NewLRU(size, onEvict)
	if err != nil {
		panic(err)
	}
	return c
}
