package teststore

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// RecordCache implements consume.RecordCache with the results of one process's writes.
type RecordCache struct {
	mu      sync.Mutex // guards records
	records map[meta.Key]cachedRecord
}

type cachedRecord struct {
	record  meta.Record
	written time.Time
}

// NewRecordCache returns a cache, and the store whose writes fill it.
func NewRecordCache(store meta.Store) (*RecordCache, meta.Store) {
	c := &RecordCache{records: make(map[meta.Key]cachedRecord)}
	return c, meta.Observe(store, meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for op, result := range w.Ops() {
			c.records[op.Target()] = cachedRecord{result.Item.Record, time.Now()}
		}
	}})
}

// Cached implements consume.RecordCache.
func (c *RecordCache) Cached(key meta.Key, maxAge time.Duration) meta.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.records[key]; time.Since(r.written) < maxAge {
		return r.record
	}
	return nil
}
