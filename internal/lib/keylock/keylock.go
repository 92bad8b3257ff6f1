// Package keylock provides per-key mutexes within one process.
//
// The locks are an optimization; correctness depends only on the stores' conditional writes. They keep callers in one
// process from failing each other's conditions and from repeating the same read.
//
// Waiters block on a channel instead of a sync.Mutex, because store calls run under the lock. Only a channel wait can
// be canceled by a context and lets the fake clock of testing/synctest advance. The locks are only as fair as channels
// are.
package keylock

import (
	"context"
	"sync"
)

// Mutex locks any number of keys. A key with no holder or waiter uses no memory. Create a Mutex with New. It is safe
// for concurrent use.
type Mutex[K comparable] struct {
	mu   sync.Mutex // guards keys and each lock's count
	keys map[K]*lock
}

type lock struct {
	held  chan struct{} // has one token while the key is locked
	count int           // holder and waiters
}

// New returns a Mutex with no key locked.
func New[K comparable]() *Mutex[K] { return &Mutex[K]{keys: make(map[K]*lock)} }

// Lock blocks until it acquires key. The caller must call unlock exactly once. If ctx is done first, Lock returns the
// context's cause and there is nothing to unlock.
func (m *Mutex[K]) Lock(ctx context.Context, key K) (unlock func(), err error) {
	Yield(ctx) // goroutines that were started together may ask for the same key
	if ctx.Err() != nil {
		return nil, context.Cause(ctx) // the select would choose at random if the key is free
	}
	defer Yield(ctx)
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

// Len returns the number of keys that have a holder or a waiter.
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
	l.count--
	if l.count == 0 {
		delete(m.keys, key)
	}
}
