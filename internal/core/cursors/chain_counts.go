package cursors

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file remembers how many unfinished messages the chains have, so that not every scan of a long backlog reads a leaf for each of its keys.
//
// A remembered count may block a key, but never admits one, so limits and order do not depend on it. A process forgets a count when it updates or
// visits the chain. If another process has made room in the chain, that one finds the key's next message, or else this one after chainCountTime.

const (
	// A count is kept for between half of chainCountTime and all of it, so that the counts of one scan do not expire together.
	chainCountTime = 10 * time.Second
	maxChainCounts = 1 << 16
)

type chainID struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
	key logview.KeyHash
}

// chainCount is a result of CountInChain. until is 0 while the chain is being read.
type chainCount struct {
	n     int
	until queue.Millis
}

type chainCounts struct {
	mu     sync.Mutex // guards counts and their contents
	counts lru.Unsynchronized[chainID, *chainCount]
}

func newChainCounts() *chainCounts {
	return &chainCounts{counts: lru.NewUnsynchronized[chainID, *chainCount](maxChainCounts, nil)}
}

// ForgetChain is called when a chain may have lost unfinished messages.
func (s *Store) ForgetChain(sub queue.SubscriptionID, seg queue.SegmentID, chain record.Chain) {
	if chain == "" {
		return
	}
	c := s.chainCounts
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts.Remove(chainID{sub, seg, logview.KeyHash(chain.Number())})
}

// RememberedCount returns an earlier result of Count for a key's chain, or 0.
func (f *ChainFinder) RememberedCount(key logview.KeyHash, now queue.Millis) int {
	if !f.Remembers {
		return 0
	}
	c := f.store.chainCounts
	c.mu.Lock()
	defer c.mu.Unlock()
	if count, ok := c.counts.Get(chainID{f.sub, f.seg, key}); ok && now < count.until {
		return count.n
	}
	return 0
}

// readCount is CountInChain, and remembers the result if the finder does that.
func (f *ChainFinder) readCount(ctx context.Context, sub *record.Subscription, chain record.Chain) (int, error) {
	if !f.Remembers {
		return f.store.CountInChain(ctx, sub, f.seg, chain)
	}
	// The entry is added first, so that an update during the read removes it.
	c, count, key := f.store.chainCounts, &chainCount{}, chain.Number()
	c.mu.Lock()
	c.counts.Add(chainID{f.sub, f.seg, logview.KeyHash(key)}, count)
	c.mu.Unlock()
	n, err := f.store.CountInChain(ctx, sub, f.seg, chain)
	// Any server may acknowledge an asynchronous job, but only its trigger claims. That visits the chain only if it has a further message.
	if err != nil || sub.Policy().LongClaims && n <= KeyWindow(sub) {
		return n, err
	}
	until := f.store.Clock.Millis().Add(chainCountTime - time.Duration(key%uint64(chainCountTime/2)))
	c.mu.Lock()
	defer c.mu.Unlock()
	*count = chainCount{n, until}
	return n, nil
}
