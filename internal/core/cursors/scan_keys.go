package cursors

import (
	"context"
	"slices"
	"sort"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads the keys of messages for a scan.
//
// Cursors store offsets, not keys. The ref of a small batch has its keys' hashes. Other keys are read from batch indexes
// and cached in the process, so a process that has not seen the messages in flight first reads the index of each of their
// batches. A message whose index is lost counts as having no key.

// MaxKeyReadAhead limits the refs whose keys are read at once.
const MaxKeyReadAhead = 32

// ResetReads exempts the refs that have been read so far from RefsLeft and Deadline.
func (sc *Scanner) ResetReads() {
	sc.RefsLeft, sc.readAhead, sc.reads, sc.TimedOut = MaxScanRefs, 1, 0, false
}

// EachKey calls yield with the keys of all messages in ranges, a run at a time. It leaves out truncated messages, but not those
// that the subscription has purged, because their live claims still hold their keys.
func (sc *Scanner) EachKey(ctx context.Context, ranges []record.OffsetRange, yield func(first queue.Offset, keys []logview.KeyHash)) error {
	return sc.EachKeyWhile(ctx, ranges, func(first queue.Offset, keys []logview.KeyHash) bool {
		yield(first, keys)
		return true
	})
}

// EachKeyWhile is like EachKey, but stops when yield returns false.
func (sc *Scanner) EachKeyWhile(
	ctx context.Context, ranges []record.OffsetRange, yield func(first queue.Offset, keys []logview.KeyHash) bool,
) error {
	defer func(upcoming []record.OffsetRange) { sc.Upcoming = upcoming }(sc.Upcoming)
	sc.readAhead, sc.Upcoming = MaxKeyReadAhead, ranges
	for _, r := range ranges {
		for r.Lo < r.Hi {
			keys := sc.View.CachedKeys(nil, r)
			if len(keys) == 0 {
				loc, ok, next, err := sc.View.LocateStored(ctx, r.Lo)
				if next > r.Lo {
					r.Lo = min(r.Hi, next)
					continue
				}
				if err != nil || !ok {
					return err
				}
				if keys, err = sc.KeysOf(ctx, loc, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}, r.Hi); err != nil {
					return err
				}
			}
			if !yield(r.Lo, keys) {
				return nil
			}
			r.Lo += queue.Offset(len(keys))
		}
	}
	return nil
}

// KeysOf returns the keys of the messages in r, which must lie within the ref at loc.
//
// On a cache miss it also reads the keys of the following refs that will probably be needed: enough to fill the
// response, and twice as many each time while the scan only skips messages. It reads no ref that starts at end or
// later, unless it has upcoming messages.
func (sc *Scanner) KeysOf(ctx context.Context, loc segment.Located, r record.OffsetRange, end queue.Offset) ([]logview.KeyHash, error) {
	return sc.keysOf(ctx, loc, r, end, false)
}

// KeysWithIndex is like KeysOf, for a caller that also needs the index of each ref, as a filter does. It reads the indexes
// into the cache, in parallel, even if the refs themselves have the keys.
func (sc *Scanner) KeysWithIndex(ctx context.Context, loc segment.Located, r record.OffsetRange, end queue.Offset) ([]logview.KeyHash, error) {
	return sc.keysOf(ctx, loc, r, end, true)
}

func (sc *Scanner) keysOf(
	ctx context.Context, loc segment.Located, r record.OffsetRange, end queue.Offset, withIndex bool,
) ([]logview.KeyHash, error) {
	if sc.OnlyKey != logview.NoKey && !withIndex {
		return slices.Repeat([]logview.KeyHash{sc.OnlyKey}, r.Len()), nil
	}
	v := sc.View
	// Reading the keys of other refs caches their indexes too.
	needsIndex := func(loc segment.Located) bool { return withIndex && loc.Ref.HasKeyHashes() && !v.HasIndex(loc.Ref) }
	// An index of the last wave that is not cached is unreadable or was evicted, so another wave would only repeat the reads.
	inLastWave := sc.indexWave.Lo <= loc.Offset && loc.Offset < sc.indexWave.Hi
	if keys := v.CachedKeys(make([]logview.KeyHash, 0, r.Len()), r); len(keys) == r.Len() && (inLastWave || !needsIndex(loc)) {
		return keys, nil
	}
	wave := sc.refsToRead(ctx, loc, end, needsIndex)
	if withIndex {
		sc.indexWave = record.OffsetRange{Lo: loc.Offset, Hi: wave[len(wave)-1].End()}
	}
	results, errs := make([][]logview.KeyHash, len(wave)), make([]error, len(wave))
	parallel.ForAtMost(sc.parallelReads(wave, withIndex), len(wave), func(i int) {
		results[i], errs[i] = v.ReadKeys(ctx, wave[i])
		if errs[i] == nil && needsIndex(wave[i]) {
			errs[i] = v.CacheIndex(ctx, wave[i])
		}
	})
	sc.RefsLeft -= len(wave)
	sc.readAhead = min(2*sc.readAhead, MaxKeyReadAhead)
	if errs[0] != nil {
		return nil, errs[0] // the other refs are read again, and report their errors, when their keys are needed
	}
	if !loc.Lost() { // the keys of a lost page are not cached
		sc.CachedNewKeys = true
		sc.noteRead()
	}
	return results[0][r.Lo-loc.Offset : r.Hi-loc.Offset], nil
}

// maxIndexesAhead is low because a batch of up to 1 MiB is read whole, and a function's cache holds fewer than eight of those.
const maxIndexesAhead = 6

// readUpcomingIndexes caches the index of loc together with those of the next upcoming messages. A key's messages may be spread over
// many batches whose keys are cached, but not their sizes. It reads further ahead each time, so a scan that ends soon reads little.
// IndexEntries reports any errors.
func (sc *Scanner) readUpcomingIndexes(ctx context.Context, loc segment.Located) {
	v := sc.View
	if !overlaps(sc.Upcoming, record.OffsetRange{Lo: loc.End(), Hi: queue.MaxOffset}) || len(sc.Filter) > 0 || v.HasIndex(loc.Ref) {
		return
	}
	sc.indexesAhead = min(2*sc.indexesAhead+2, maxIndexesAhead)
	wave := []segment.Located{loc}
	for _, next := range v.RefsAhead(ctx, loc.End()) {
		isUpcoming := overlaps(sc.Upcoming, record.OffsetRange{Lo: next.Offset, Hi: next.End()})
		if len(wave) <= sc.indexesAhead && isUpcoming && next.Ref.Count > 1 && !v.Unavailable(next.Ref, sc.Now) && !v.HasIndex(next.Ref) {
			wave = append(wave, next)
		}
	}
	if len(wave) > 1 {
		parallel.For(len(wave), func(i int) { _ = v.CacheIndex(ctx, wave[i]) })
	}
}

// parallelReads returns how many refs of a wave to read at once.
func (sc *Scanner) parallelReads(wave []segment.Located, withIndex bool) int {
	switch {
	case !withIndex && !slices.ContainsFunc(wave, func(loc segment.Located) bool { return !loc.Ref.HasKeyHashes() }):
		return 1 // nothing waits for a store
	case sc.Urgent:
		return MaxKeyReadAhead
	}
	return parallel.Limit
}

// refsToRead returns loc, and the following refs that are read with it, because their keys are not cached or needsIndex is true.
func (sc *Scanner) refsToRead(
	ctx context.Context, loc segment.Located, end queue.Offset, needsIndex func(segment.Located) bool,
) []segment.Located {
	wave := []segment.Located{loc}
	messages, bytes := int(loc.Ref.Count), loc.Ref.Bytes
	full := func() bool {
		enough := messages >= sc.MessagesLeft || sc.LimitsBytes && bytes > sc.BytesLeft
		return len(wave) == MaxKeyReadAhead || enough && len(wave) >= sc.readAhead
	}
	needed := func(r record.OffsetRange) bool { return r.Lo < end || overlaps(sc.Upcoming, r) }
	for at := loc.End(); !full() && needed(record.OffsetRange{Lo: at, Hi: queue.MaxOffset}); {
		before := len(wave)
		for _, next := range sc.View.RefsAhead(ctx, at) {
			span := record.OffsetRange{Lo: next.Offset, Hi: next.End()}
			at = span.Hi
			if !needed(span) {
				continue
			}
			bytes += next.Ref.Bytes
			if full() {
				return wave
			}
			messages += span.Len()
			if cached := sc.View.CachedKeys(nil, span); len(cached) < span.Len() || needsIndex(next) {
				wave = append(wave, next)
			}
		}
		if len(wave) == before {
			break // the segment ends, or the refs to read are far apart
		}
	}
	return wave
}

// overlaps reports whether r overlaps one of ranges, which must be sorted and disjoint.
func overlaps(ranges []record.OffsetRange, r record.OffsetRange) bool {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].Hi > r.Lo })
	return i < len(ranges) && ranges[i].Lo < r.Hi
}
