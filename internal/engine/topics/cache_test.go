package topics

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// A load in progress may have read long ago. It serves a later caller only if the cache would have.
func TestLateCallerDoesNotShareAnOldLoad(t *testing.T) {
	for name, tt := range map[string]struct {
		meanwhile func(*cache)
		first     error
		want      string
	}{
		"recent":            {func(*cache) { time.Sleep(defaultCacheTTL - 1) }, nil, "old"},
		"expired":           {func(*cache) { time.Sleep(defaultCacheTTL) }, nil, "new"},
		"changed":           {func(c *cache) { c.invalidate("a") }, nil, "new"},
		"created meanwhile": {func(c *cache) { c.invalidate("a") }, notFound("open topic", "a", nil), "new"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCache(time.Now, defaultCacheTTL, 1)
				go func() {
					_, _ = c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) {
						time.Sleep(2 * defaultCacheTTL)
						return &Map{Name: "old"}, tt.first
					})
				}()
				synctest.Wait()
				tt.meanwhile(c)
				m, err := c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) { return &Map{Name: "new"}, nil })
				if err != nil || m.Name != tt.want {
					t.Errorf("got %+v, %v; want the %s map", m, err, tt.want)
				}
			})
		})
	}
}
