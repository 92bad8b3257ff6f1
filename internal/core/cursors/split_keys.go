package cursors

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file chooses the messages that a split moves to chains.

// maxWindowRuns limits the window of a split, which is the oldest part of the record's retries. Moving a key cuts a hole into the
// retries for each run of its messages, so a split of a whole backlog would make the record too large. Each retry counts as one
// more run, which shrinks the window as the holes add up.
const maxWindowRuns = MaxScanSkips

// keyShare is what one key has in the first record.
type keyShare struct {
	chain  uint64
	ranges []record.OffsetRange
	// weight counts the messages in retries and in single-message claims, which take the most space.
	weight int
	// beyondWindow is set if the key has claimed messages after the window. It must not move yet: its chain would need those
	// claims to know that the key is in flight, but would lack the waiting messages before them.
	beyondWindow bool
	claimed      bool
}

// keyShares has the unfinished messages of a first record by chain number.
type keyShares map[uint64]*keyShare

func (all keyShares) of(chain uint64) *keyShare {
	if all[chain] == nil {
		all[chain] = &keyShare{chain: chain}
	}
	return all[chain]
}

func (k *keyShare) add(off queue.Offset, weight int) {
	k.ranges = rangeset.Append(k.ranges, record.OffsetRange{Lo: off, Hi: off + 1})
	k.weight += weight
}

// keyChoice says which keys a split moves.
type keyChoice struct {
	minWeight int
	// keepActive moves only the keys that stay blocked or have many messages.
	keepActive bool
	// until, unless 0, is the latest end of the window.
	until queue.Offset
}

// keysToMove chooses the keys that take the most space in the window of cur, and returns their unfinished messages in that window
// by chain. Those are the oldest of each key.
func (s *Store) keysToMove(ctx context.Context, sc *Scanner, cur *record.Cursor, choice keyChoice) (map[record.Chain][]record.OffsetRange, error) {
	// Each key that moves costs several writes, so large claims stay longer. There cannot be many of them.
	crowded := len(cur.Claims) > max(MaxClaimsPerRecord, 32*cur.InFlight()/max(1, len(cur.Claims)))
	if alone, _ := claimedRanges(cur); len(cur.Retries)+len(alone) == 0 && !crowded {
		return nil, nil // a claim of many messages takes little space per message
	}
	shares, err := sharesOf(ctx, sc, cur, cmp.Or(choice.until, queue.MaxOffset), maxWindowRuns)
	if err != nil {
		return nil, err
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Values(shares)), func(k *keyShare) bool {
		return k.weight < choice.minWeight && (k.weight > 0 || !crowded)
	})
	if choice.keepActive {
		slices.SortFunc(keys, func(a, b *keyShare) int { return cmp.Compare(a.chain, b.chain) }) // so that the reads are reproducible
		if keys, err = s.keysNeedingChains(ctx, sc.Now, cur, keys); err != nil {
			return nil, err
		}
	}
	// Among equals the oldest go first. Keys that take turns in the log then move with their neighbours, which leaves few holes.
	slices.SortFunc(keys, func(a, b *keyShare) int {
		return cmp.Or(cmp.Compare(b.weight, a.weight), cmp.Compare(a.ranges[0].Lo, b.ranges[0].Lo))
	})
	return fitKeys(keys, maxNewChains), nil
}

// fitKeys returns the messages of as many of the first keys as fit into one transaction, but at most limit.
func fitKeys(keys []*keyShare, limit int) map[record.Chain][]record.OffsetRange {
	moved, records := make(map[record.Chain][]record.OffsetRange), 1
	for _, k := range keys[:min(len(keys), limit)] {
		offsets := rangeset.Union(k.ranges)
		records += 3 + len(offsets)/rangesPerLeaf
		if len(moved) > 0 && records > maxNewRecords {
			break
		}
		moved[record.ChainOf(k.chain)] = offsets
	}
	return moved
}

// claimedRanges returns the messages that were claimed without their neighbours, and the others.
func claimedRanges(cur *record.Cursor) (alone, inRuns []record.OffsetRange) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Len() == 1 {
				alone = append(alone, p.OffsetRange)
			} else {
				inRuns = append(inRuns, p.OffsetRange)
			}
		}
	}
	return alone, inRuns
}

// sharesOf returns the keys that can move out of a window of cur. The window ends at until, after maxRuns runs, or at the scanner's deadline.
func sharesOf(ctx context.Context, sc *Scanner, cur *record.Cursor, until queue.Offset, maxRuns int) (keyShares, error) {
	shares := make(keyShares)
	end, err := shares.addWindow(ctx, sc, cur.Retries, until, maxRuns)
	if err != nil {
		return nil, err
	}
	alone, inRuns := claimedRanges(cur)
	err = cmp.Or(shares.addClaimed(ctx, sc, alone, 1, end), shares.addClaimed(ctx, sc, inRuns, 0, end))
	maps.DeleteFunc(shares, func(_ uint64, k *keyShare) bool { return k.beyondWindow })
	return shares, err
}

// addWindow adds the oldest messages of retries, and returns the offset at which the window ends.
func (all keyShares) addWindow(ctx context.Context, sc *Scanner, retries []record.Retry, until queue.Offset, maxRuns int) (end queue.Offset, _ error) {
	ranges := make([]record.OffsetRange, len(retries))
	for i := range retries {
		ranges[i] = retries[i].OffsetRange
	}
	var last *keyShare
	var next queue.Offset
	end, runs := until, 0
	ranges = rangeset.Intersect(rangeset.Union(ranges), []record.OffsetRange{{Hi: until}})
	err := sc.EachKeyWhile(ctx, ranges, func(first queue.Offset, keys []logview.KeyHash) bool {
		if first != next {
			runs++
		}
		next = first + queue.Offset(len(keys))
		for i, key := range keys {
			off := first + queue.Offset(i)
			if chain := ChainNumber(key, off); last == nil || chain != last.chain {
				if runs >= maxRuns {
					end = off
					return false
				}
				last = all.of(chain)
				runs++
			}
			last.add(off, 1)
		}
		if sc.TimedOut {
			end = next
		}
		return !sc.TimedOut
	})
	return end, err
}

// addClaimed adds claimed messages with the given weight. end is the end of the window.
func (all keyShares) addClaimed(ctx context.Context, sc *Scanner, ranges []record.OffsetRange, weight int, end queue.Offset) error {
	return sc.EachKey(ctx, rangeset.Union(ranges), func(first queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			off := first + queue.Offset(i)
			k := all.of(ChainNumber(key, off))
			k.add(off, weight)
			k.claimed, k.beyondWindow = true, k.beyondWindow || off >= end
		}
	})
}
