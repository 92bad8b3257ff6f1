package record

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// FormatLevelCache remembers the format level of one store. The zero value is ready for concurrent use.
type FormatLevelCache struct {
	mu     sync.Mutex // guards the fields below
	level  FormatLevel
	readAt time.Time
}

// Get returns the format level. Once that is FormatLatest, Get makes no more store calls, since a level never falls.
func (c *FormatLevelCache) Get(ctx context.Context, s meta.Store, now time.Time) (FormatLevel, error) {
	c.mu.Lock()
	level, readAt := c.level, c.readAt
	c.mu.Unlock()
	if level >= FormatLatest || level != 0 && now.Sub(readAt) < formatLevelMaxAge {
		return level, nil
	}
	level, err := ReadFormatLevel(ctx, s)
	if err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.level, c.readAt = max(c.level, level), now
	return c.level, nil
}
