package meta

import (
	"context"
	"sync/atomic"
)

// ReadGuard ties writes to the reads that they were planned from. A failover can lose a write that was already visible (see
// Barrier), and the condition of a later write does not notice that if it covers another record.
//
// A store with standbys numbers its primaries from 1. A nil ReadGuard allows every write.
type ReadGuard struct{ primary atomic.Uint32 }

type readGuardKey struct{}

// GuardReads returns a context whose writes fail with KindUnavailable if a failover has happened since its first read. If ctx
// already has a guard, it is returned as it is.
func GuardReads(ctx context.Context) context.Context {
	if ReadGuardOf(ctx) != nil {
		return ctx
	}
	return context.WithValue(ctx, readGuardKey{}, new(ReadGuard))
}

// ReadGuardOf returns the guard of a context, or nil.
func ReadGuardOf(ctx context.Context) *ReadGuard {
	guard, _ := ctx.Value(readGuardKey{}).(*ReadGuard)
	return guard
}

// BeforeRead is called by a store with the newest primary that it knows.
func (g *ReadGuard) BeforeRead(primary uint32) {
	if g != nil {
		g.primary.CompareAndSwap(0, primary)
	}
}

// Allows reports whether a write may take effect on a primary.
func (g *ReadGuard) Allows(primary uint32) bool {
	if g == nil {
		return true
	}
	first := g.primary.Load()
	return first == 0 || first == primary
}
