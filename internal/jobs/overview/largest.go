package overview

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Largest returns up to n topics of a scope that store the most bytes, largest first. It makes no store call, and knows
// only the topics that Page has checked.
func (c *Cache) Largest(scope record.Scope, n int) (largest []Topic) {
	v := c.viewOf(viewKey{scope: scope}, pageLimits(c.smallBudgets))
	c.mu.Lock()
	shown := v.snapshot(nil)
	c.mu.Unlock()
	shown = slices.DeleteFunc(shown, func(t shownTopic) bool { return t.Bytes == 0 && t.Delayed == 0 })
	slices.SortStableFunc(shown, func(a, b shownTopic) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(b.Delayed, a.Delayed))
	})
	for _, s := range shown[:min(n, len(shown))] {
		t := *s.Topic
		t.Name = s.listedName
		largest = append(largest, t)
	}
	return largest
}
