// Package keylock is a mutex for each key, within one process.
//
// No correctness rests on it, only on the conditions of the stores' ops: it keeps callers of one process from
// refusing each other's writes, and from reading the same twice.
//
// A lock is waited for on a channel, not on a sync.Mutex: store calls are made under it, and only waits on
// channels end with a context and let a test's clock go on meanwhile (testing/synctest).
//
// Non-goals: fairness beyond that of channels, crossing processes.
package keylock

import (
	"context"
	"sync"
)

// Mutex locks any number of keys; a key that nobody holds or waits for takes no memory. Make it with New. Safe
// for concurrent use.
type Mutex[K comparable] struct {
	mu   sync.Mutex // guards keys, and the counts in it
	keys map[K]*lock
}

type lock struct {
	held  chan struct{} // has one token while the key is locked
	count int           // holder and waiters
}

// New makes a Mutex with no key locked.
func New[K comparable]() *Mutex[K] { return &Mutex[K]{keys: make(map[K]*lock)} }

// Lock waits for key. unlock must be called once. The error is the cause of ctx's end; then there is nothing to
// unlock.
func (m *Mutex[K]) Lock(ctx context.Context, key K) (unlock func(), err error) {
	l := m.join(key)
	select {
	case l.held <- struct{}{}:
		return func() {
			<-l.held
			m.leave(key, l)
		}, nil
	case <-ctx.Done():
		m.leave(key, l)
		return nil, context.Cause(ctx)
	}
}

// Len is the number of keys that somebody holds or waits for.
func (m *Mutex[K]) Len() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.keys)
}

func (m *Mutex[K]) join(key K) *lock {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.keys[key]
	if l == nil {
		l = &lock{held: make(chan struct{}, 1)}
		m.keys[key] = l
	}
	l.count++
	return l
}

func (m *Mutex[K]) leave(key K, l *lock) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.count--; l.count == 0 {
		delete(m.keys, key)
	}
}
