package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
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

// noteExpired keeps the recently expired messages among those that a write has marked as done. Call it after the write,
// because a scan of an outdated cursor also finds messages that another claim has delivered in time.
func (cand *candidate) noteExpired(sub *record.Subscription, done []record.OffsetRange) {
	if len(cand.view.Expired) == 0 {
		return
	}
	done, after := rangeset.Union(slices.Clone(done)), sub.ExpiryCountsAfter(cand.view.Now)
	for _, r := range cand.view.Expired {
		if r.At <= after || r.Visible < sub.Created {
			continue
		}
		for _, skipped := range rangeset.Intersect([]record.OffsetRange{r.OffsetRange}, done) {
			cand.expired = append(cand.expired, logview.ExpiredRange{OffsetRange: skipped, At: r.At, Failed: r.Failed})
		}
	}
	cand.view.Expired = nil
}

// storeExpired adds the messages that noteExpired has kept to the subscription's record.SkippedExpiry, if an update is due.
// Errors are ignored: the claim has succeeded, and the next one that skips messages tries again.
func (s *Service) storeExpired(ctx context.Context, sub *record.Subscription, cand *candidate) {
	expired, v := cand.expired, cand.view
	cand.expired = nil
	due := func(stored record.SkippedExpiry) bool { return v.Now.Sub(stored.At) >= expiryInterval }
	hasFilterPolicy := sub.Trigger != nil && sub.Trigger.SNS.FilterPolicy != "" // only the trigger can apply it
	if len(expired) == 0 || hasFilterPolicy || !due(sub.SkippedExpiry(v.Now)) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, expiryTimeout)
	defer cancel()
	if allowed, err := s.Format.AllowsCached(ctx, record.FormatDiagnostics); err != nil || !allowed {
		return
	}
	skipped, err := s.summarizeExpired(ctx, sub, v, expired)
	if err != nil || skipped.Messages == 0 {
		return
	}
	_ = s.Catalog.UpdateAdvisory(ctx, v.Map, sub, func(a record.Advisory) (record.Advisory, error) {
		current := *sub
		current.Advisory = a
		stored, sum := current.SkippedExpiry(v.Now), skipped
		if !due(stored) {
			return a, nil // another process came first
		}
		sum.Messages += stored.Messages
		sum.Last = max(sum.Last, stored.Last)
		sum.Since = record.EpisodeStart(stored.Since, stored.Last, sum.Last)
		return sum.StoreIn(a, record.FormatDiagnostics)
	})
}

// summarizeExpired counts the expired messages that match the subscription's filter. Without a filter it reads nothing.
func (s *Service) summarizeExpired(
	ctx context.Context, sub *record.Subscription, v *logview.View, expired []logview.ExpiredRange,
) (record.SkippedExpiry, error) {
	x := record.SkippedExpiry{At: v.Now}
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
