package longpoll

import (
	"context"
	"slices"
	"sync"
)

// DeferSignals returns a context whose writes send their signals together, when the caller calls flush. It is an optimization
// for an operation with several writes: a poll wakes once and finds all of them, and other processes get one notification.
// Writes that end after flush signal at once.
func DeferSignals(ctx context.Context) (_ context.Context, flush func()) {
	d := new(deferredSignals)
	return context.WithValue(ctx, deferredKey{}, d), d.flush
}

type deferredKey struct{}

type deferredSignals struct {
	mu      sync.Mutex // guards the fields below
	pending []signal
	flushed bool
}

func sendOrDefer(ctx context.Context, s signal) {
	if d, ok := ctx.Value(deferredKey{}).(*deferredSignals); !ok || !d.add(s) {
		s.send()
	}
}

// add reports whether a later flush will send s.
func (d *deferredSignals) add(s signal) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.flushed && !slices.Contains(d.pending, s) {
		d.pending = append(d.pending, s)
	}
	return !d.flushed
}

func (d *deferredSignals) flush() {
	d.mu.Lock()
	pending := d.pending
	d.pending, d.flushed = nil, true
	d.mu.Unlock()
	for _, s := range pending {
		s.send()
	}
}
