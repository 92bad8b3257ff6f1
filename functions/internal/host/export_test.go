package host

import (
	"context"
)

// Lead and Maintain run single steps of a tick.
func (h *Host) Lead(ctx context.Context) error {
	_, err := h.lead(ctx, tickLeaseWait)
	return err
}
func (h *Host) Maintain(ctx context.Context) error { return h.maintain(ctx) }

// CacheBytes returns the size of the function's cache of pages and batches.
func (c Config) CacheBytes() int64 { return c.cacheBytes() }
