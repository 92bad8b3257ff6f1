package overview

import "slices"

// Backlogged returns the sorted names of the topics that may have unfinished messages according to the last scrape, and
// the number of all topics. That number is 0 unless a recent scrape has listed them all. It makes no store call.
func (c *Cache) Backlogged() (names []string, total int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.views[viewKey{metrics: true}]
	if v == nil || v.more || c.clock().Sub(v.listedAt) > watchedWithin {
		return nil, 0
	}
	for _, listed := range v.names {
		t := listed.entry.Topic
		unknown := t.ReadAt.IsZero() || t.Err != nil || len(t.Subscriptions) < t.SubscriptionCount ||
			slices.ContainsFunc(t.Subscriptions, func(s *Subscription) bool { return s.ReadAt.IsZero() || s.Err != nil })
		if unknown || t.needsAttention() {
			names = append(names, listed.name)
		}
	}
	return names, len(v.names)
}
