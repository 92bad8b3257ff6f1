package consume

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file tells the diagnosis about the expired messages that claims skip. It cannot find them afterwards, and a busy
// consumer may skip all of them between two diagnoses.

const (
	// expiryInterval is the minimum time between two updates of a subscription's record.SkippedExpiry, across all processes.
	expiryInterval = time.Minute
	// expiryTimeout limits how long a claim waits for that update.
	expiryTimeout = time.Second
	// filteredExpiryRanges is how many expired ranges, the newest, are compared with the subscription's filter.
	filteredExpiryRanges = 16
)

// appendExpired takes from the view the recently expired messages among those that a write has marked as done. Call it after the write,
// because a scan of an outdated cursor also finds messages that another claim has delivered in time.
func appendExpired(expired []logview.ExpiredRange, sub *record.Subscription, v *logview.View, done []record.OffsetRange) []logview.ExpiredRange {
	if len(v.Expired) == 0 {
		return expired
	}
	done, after := rangeset.Union(slices.Clone(done)), sub.ExpiryCountsAfter(v.Now)
	for _, r := range v.Expired {
		if r.At <= after || r.Visible < sub.Created {
			continue
		}
		for _, skipped := range rangeset.Intersect([]record.OffsetRange{r.OffsetRange}, done) {
			expired = append(expired, logview.ExpiredRange{OffsetRange: skipped, At: r.At, Failed: r.Failed})
		}
	}
	v.Expired = nil
	return expired
}

// storeExpired adds the messages from appendExpired to the subscription's record.SkippedExpiry. If no update is due, it
// leaves their count to a later claim of this process. Errors are ignored: the claim has succeeded, and the count is a lower bound.
func (s *Service) storeExpired(ctx context.Context, sub *record.Subscription, v *logview.View, expired []logview.ExpiredRange) {
	mayBeFilteredOut := sub.Policy().DispatcherFilterBytes > 0
	if mayBeFilteredOut || len(expired) == 0 && !s.unstoredExpiry.has(sub) {
		return
	}
	due := func(stored record.SkippedExpiry) bool { return v.Now.Sub(stored.At) >= expiryInterval }
	isDue := due(sub.SkippedExpiry(v.Now))
	ctx, cancel := context.WithTimeout(ctx, expiryTimeout)
	defer cancel()
	if len(expired) > 0 && (isDue || len(sub.Filter.Headers) == 0) { // applying a filter takes reads
		if skipped, err := s.summarizeExpired(ctx, sub, v, expired); err == nil {
			s.unstoredExpiry.add(sub, skipped, v.Now)
		}
	}
	if !isDue {
		return
	}
	skipped := s.unstoredExpiry.take(sub, v.Now)
	if skipped.Messages == 0 {
		return
	}
	err := s.Catalog.UpdateAdvisory(ctx, v.Map, sub, func(a record.Advisory) (record.Advisory, error) {
		current := *sub
		current.Advisory = a
		stored := current.SkippedExpiry(v.Now)
		isDue = due(stored)
		if !isDue {
			return a, nil // another process came first
		}
		sum := addExpiry(stored, skipped)
		sum.At, sum.Since = v.Now, record.EpisodeStart(stored.Since, stored.Last, sum.Last)
		return sum.StoreIn(a)
	})
	if err == nil && !isDue {
		s.unstoredExpiry.add(sub, skipped, v.Now)
	}
}

func addExpiry(earlier, later record.SkippedExpiry) record.SkippedExpiry {
	return record.SkippedExpiry{Messages: earlier.Messages + later.Messages, Last: max(earlier.Last, later.Last), Failed: later.Failed}
}

// expiryCounts holds what the claims of this process have skipped since it last updated each subscription.
type expiryCounts struct {
	mu     sync.Mutex // makes add and take atomic
	counts lru.Cache[queue.SubscriptionID, record.SkippedExpiry]
}

func newExpiryCounts() *expiryCounts {
	return &expiryCounts{counts: lru.New[queue.SubscriptionID, record.SkippedExpiry](lru.FleetSize)}
}

func (c *expiryCounts) has(sub *record.Subscription) bool { return c.counts.Contains(sub.ID) }

func (c *expiryCounts) add(sub *record.Subscription, x record.SkippedExpiry, now queue.Millis) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts.Add(sub.ID, addExpiry(c.recent(sub, now), x))
}

func (c *expiryCounts) take(sub *record.Subscription, now queue.Millis) record.SkippedExpiry {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.counts.Remove(sub.ID)
	return c.recent(sub, now)
}

func (c *expiryCounts) recent(sub *record.Subscription, now queue.Millis) record.SkippedExpiry {
	if x, _ := c.counts.Get(sub.ID); x.Last > sub.ExpiryCountsAfter(now) {
		return x
	}
	return record.SkippedExpiry{}
}

// summarizeExpired counts the expired messages that match the subscription's filter. Without a filter it reads nothing.
func (s *Service) summarizeExpired(
	ctx context.Context, sub *record.Subscription, v *logview.View, expired []logview.ExpiredRange,
) (record.SkippedExpiry, error) {
	var x record.SkippedExpiry
	if len(sub.Filter.Headers) > 0 {
		expired = expired[max(0, len(expired)-filteredExpiryRanges):]
		if err := v.LoadHead(ctx); err != nil {
			return x, err
		}
	}
	var ranges []record.OffsetRange // scans may have found a message more than once
	total, failed := 0, 0
	for _, r := range expired {
		ranges = append(ranges, r.OffsetRange)
		total += r.Len()
		if r.Failed {
			failed += r.Len()
		}
		x.Last = max(x.Last, r.At)
	}
	x.Failed = 2*failed > total
	var err error
	x.Messages, err = logview.CountMatching(ctx, s.Log, v.Head, sub.Filter.Headers, rangeset.Union(ranges))
	return x, err
}
