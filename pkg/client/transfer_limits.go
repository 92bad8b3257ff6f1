package client

import (
	"context"
	"slices"
	"sync"
)

// fairLimiter is a semaphore that the transfers of a Client share. A free unit goes to the transfer that holds the
// fewest, so that a small transfer does not wait for a huge one, and within a transfer to the lowest part number.
type fairLimiter struct {
	// guaranteeOne lets each transfer hold one unit beyond the limit. Units that wait for the application need that:
	// otherwise transfers whose input is slow could block those whose input is ready.
	guaranteeOne bool

	mu      sync.Mutex // guards the fields below
	limit   int
	used    int
	held    map[*transfer]int
	waiting []*limiterWaiter
	// finished is set if a part was stored since the last failure.
	finished bool
}

type limiterWaiter struct {
	owner   *transfer
	number  int
	granted chan struct{}
}

func newFairLimiter(guaranteeOne bool) *fairLimiter {
	return &fairLimiter{guaranteeOne: guaranteeOne, limit: maxParallel, held: make(map[*transfer]int)}
}

// acquire waits for a unit for the part with this number. It returns false if ctx ends first.
func (l *fairLimiter) acquire(ctx context.Context, owner *transfer, number int) bool {
	w := &limiterWaiter{owner: owner, number: number, granted: make(chan struct{})}
	l.mu.Lock()
	l.waiting = append(l.waiting, w)
	l.grant()
	l.mu.Unlock()
	select {
	case <-w.granted:
		return true
	case <-ctx.Done():
	}
	l.mu.Lock()
	position := slices.Index(l.waiting, w)
	if position >= 0 {
		l.waiting = slices.Delete(l.waiting, position, position+1)
	}
	l.mu.Unlock()
	if position < 0 { // granted while ctx ended
		l.release(owner)
	}
	return false
}

// tryAcquire takes a unit if one is free.
func (l *fairLimiter) tryAcquire(owner *transfer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used >= l.limit {
		return false
	}
	l.used++
	l.held[owner]++
	return true
}

func (l *fairLimiter) release(owner *transfer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used--
	l.held[owner]--
	if l.held[owner] == 0 {
		delete(l.held, owner)
	}
	l.grant()
}

// grant hands the free units to waiters. The caller holds l.mu.
func (l *fairLimiter) grant() {
	for len(l.waiting) > 0 {
		next := 0
		for i, w := range l.waiting {
			best := l.waiting[next]
			if l.held[w.owner] < l.held[best.owner] || w.owner == best.owner && w.number < best.number {
				next = i
			}
		}
		w := l.waiting[next]
		if l.used >= l.limit && (!l.guaranteeOne || l.held[w.owner] > 0) {
			return
		}
		l.waiting = slices.Delete(l.waiting, next, next+1)
		l.used++
		l.held[w.owner]++
		close(w.granted)
	}
}

// partStored raises the limit by one.
func (l *fairLimiter) partStored() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.finished = true
	l.limit = min(l.limit+1, maxParallel)
	l.grant()
}

// partFailed halves the limit unless a part was stored since the last failure. On a slow link that keeps breaking, only
// a few parts at a time finish between two breaks.
func (l *fairLimiter) partFailed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.finished {
		l.limit = max(l.limit/2, 1)
	}
	l.finished = false
}

// bufferPool limits and recycles the buffers for pieces of streams. A buffer needs a unit of the limiter.
type bufferPool struct {
	*fairLimiter
	free sync.Pool // of *[]byte
}

func (p *bufferPool) get(size int64) []byte {
	if b, ok := p.free.Get().(*[]byte); ok && int64(cap(*b)) >= size {
		return (*b)[:size]
	}
	return make([]byte, size, max(size, rangeBytes))
}

// put recycles a buffer, and releases its unit.
func (p *bufferPool) put(owner *transfer, b []byte) {
	p.free.Put(&b)
	p.release(owner)
}
