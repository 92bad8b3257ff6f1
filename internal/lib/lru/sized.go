package lru

import (
	"math"
	"sync"
)

// Sized is a cache that is bounded by the memory of its entries. It is safe for concurrent use.
type Sized[K comparable, V any] interface {
	// Add adds or replaces an entry that takes about the given number of bytes. The newest entry stays even if it
	// exceeds the limit by itself.
	Add(key K, value V, bytes int)
	Get(key K) (value V, ok bool)
	Remove(key K)
	// RemoveOldestIf removes the least recently used entry if it matches.
	RemoveOldestIf(match func(K, V) bool)
}

// NewSized returns a Sized cache for maxBytes.
func NewSized[K comparable, V any](maxBytes int) Sized[K, V] {
	c := &sized[K, V]{maxBytes: maxBytes}
	c.entries = NewUnsynchronized(math.MaxInt, func(_ K, e sizedEntry[V]) { c.usedBytes -= e.bytes })
	return c
}

type sized[K comparable, V any] struct {
	maxBytes int

	mu        sync.Mutex // guards entries and usedBytes
	entries   Unsynchronized[K, sizedEntry[V]]
	usedBytes int
}

type sizedEntry[V any] struct {
	value V
	bytes int
}

// Add implements Sized.
func (c *sized[K, V]) Add(key K, value V, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	replaced, _ := c.entries.Peek(key)
	c.entries.Add(key, sizedEntry[V]{value, bytes})
	c.usedBytes += bytes - replaced.bytes
	for c.usedBytes > c.maxBytes && c.entries.Len() > 1 {
		c.entries.RemoveOldest()
	}
}

// Get implements Sized.
func (c *sized[K, V]) Get(key K) (V, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.entries.Get(key)
	return e.value, ok
}

// Remove implements Sized.
func (c *sized[K, V]) Remove(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries.Remove(key)
}

// RemoveOldestIf implements Sized.
func (c *sized[K, V]) RemoveOldestIf(match func(K, V) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if key, e, ok := c.entries.GetOldest(); ok && match(key, e.value) {
		c.entries.RemoveOldest()
	}
}
