package cursors

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file keeps a long backlog of many keys in the first record, where it takes a few bytes, and moves only the part that
// claims have reached. It does not apply to DynamoDB, where each function would have to read all the keys.
//
// If thousands of keys share a backlog, their chains take a leaf for every few messages. Larger transactions would move them
// sooner, but a status would still have to read all of those leaves.

const (
	// A backlog is mixed if mixSample of its messages have more than maxUnmixedKeys keys. A key's share of a window then fills less than one leaf.
	mixSample      = 1000
	maxUnmixedKeys = maxWindowRuns / rangesPerLeaf
	// A first record of longSplitFactor times its limit takes about twenty transactions to split, if its keys are mixed.
	longSplitFactor = 3
)

// HasLongBacklog reports whether a first record has more blocked messages than one window of a split.
func (s *Store) HasLongBacklog(first *record.Cursor) bool {
	if s.TuneForDynamoDB || first.Leaf != "" {
		return false
	}
	_, blocked := CountWaiting(first)
	return blocked > maxWindowRuns
}

// keepsBacklog reports whether a first record's blocked and new messages are more than one window and mixed, and whether it has room for them.
//
// A backlog that flows should be split as usual, so new messages count only if that split would be long. With ordering even a long one pays off,
// because one claim takes a whole chain. Under a rate limit per key, a request claims in many small steps, and would split before each.
func (s *Store) keepsBacklog(ctx context.Context, sub *record.Subscription, sc *Scanner, first *record.Cursor) (bool, error) {
	_, blocked := CountWaiting(first)
	countsNew := sub.RateLimitPerKey.IsSet() || !sub.OrderedByKey() && first.EstimatedSize() > longSplitFactor*keyedSizeFactor*s.MaxCursorBytes
	if blocked <= maxWindowRuns && !countsNew || !MayHoldBacklog(first) {
		return false, nil
	}
	if err := sc.View.LoadHead(ctx); err != nil {
		return false, err
	}
	unscanned := sc.View.CountFrom(first.Next)
	if blocked+unscanned <= maxWindowRuns {
		return false, nil
	}
	// The sample lies around Next. The oldest messages would not do, because a split leaves fewer and fewer keys among them.
	var sample []record.OffsetRange
	left := mixSample
	for _, r := range slices.Backward(first.Retries) {
		if n := min(left, r.Len()); n > 0 && IsDeferred(r) {
			sample, left = append(sample, record.OffsetRange{Lo: r.Hi - queue.Offset(n), Hi: r.Hi}), left-n
		}
	}
	sample = append(sample, record.OffsetRange{Lo: first.Next, Hi: first.Next + queue.Offset(min(left, unscanned))})
	distinct := make(map[logview.KeyHash]bool)
	err := sc.EachKeyWhile(ctx, rangeset.Union(sample), func(_ queue.Offset, keys []logview.KeyHash) bool {
		for i := 0; i < len(keys) && len(distinct) <= maxUnmixedKeys; i++ {
			distinct[keys[i]] = true
		}
		return len(distinct) <= maxUnmixedKeys && !sc.TimedOut
	})
	sc.ResetReads()
	return len(distinct) > maxUnmixedKeys, err
}

// MoveFront makes one transaction of a split, if a first record keeps a backlog and is too large. With force it may have any size. It returns
// the record's new state.
func (s *Store) MoveFront(
	ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, now queue.Millis, force bool, o SplitOptions,
) (*record.Cursor, error) {
	reached := reachedPart(first)
	maxBytes, _ := s.keyedLimits(sub)
	var choices []keyChoice
	if waiting, _ := CountWaiting(reached); sub.Fair && waiting >= MinFlood {
		choices = append(choices, keyChoice{minWeight: MinFlood})
	}
	if force || reached.EstimatedSize() > maxBytes {
		// A window that followed the oldest messages would cut holes into the next ones, and the record would be large until the whole backlog
		// has moved. So it has a fixed end, unless none of its keys can move.
		if len(reached.Retries) > 0 {
			choices = append(choices, keyChoice{minWeight: 1, until: (reached.Retries[0].Lo/maxWindowRuns + 1) * maxWindowRuns})
		}
		choices = append(choices, keyChoice{minWeight: 1})
	}
	if len(choices) == 0 || now < sub.ChainsFrom {
		return first, nil
	}
	sc := NewScanner(v, now, Budget{MessagesLeft: queue.MaxClaimMessages})
	sc.Deadline = o.Deadline
	if keeps, err := s.keepsBacklog(ctx, sub, sc, first); !keeps || err != nil {
		return first, err
	}
	for _, choice := range choices {
		keys, err := s.keysToMove(ctx, sc, reached, choice)
		if err == nil && len(keys) > 0 {
			err = s.beginChains(ctx, sub, v, first, keys)
		}
		if err != nil {
			return first, err
		}
		if len(keys) > 0 {
			update, leaves := first.SplitKeys(keys, keyedSizeFactor*s.MaxCursorBytes)
			first, _ = s.writeSplit(ctx, sub, first, update, leaves, o.EmptyUntil)
			break
		}
	}
	return first, nil
}
