package cursors

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/rangeset"
	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the parts of a scan that make messages wait for others of their key.
//
// Cursors store offsets, not keys. Keys are read from batch indexes and cached in the process, so a process that has
// not seen the messages in flight first reads the index of each of their refs. A message whose index is lost counts as
// having no key.

// MaxKeyReadAhead limits the refs whose keys are read at once.
const MaxKeyReadAhead = 32

// admitByKey reports whether sel can take the message at off, which has the given size. keys begins with its key.
func (sc *Scanner) admitByKey(ctx context.Context, sel *Selection, keys []logview.KeyHash, off queue.Offset, bytes int64) (bool, error) {
	if err := sc.blockChains(ctx, keys); err != nil {
		return false, err
	}
	if sc.isBlocked(keys[0]) || !sc.Quota.allows(chainNumber(keys[0], off)) || sc.Fitting(sel, bytes) == 0 {
		return false, nil
	}
	return sc.admitByRate(ctx, keys[0], off)
}

// isBlocked reports whether a message has to wait for earlier messages of its key.
func (sc *Scanner) isBlocked(key logview.KeyHash) bool { return sc.PerKey[key] >= sc.PerKeyLimit }

// Block counts one unfinished message for each of keys.
func (sc *Scanner) Block(keys []logview.KeyHash) {
	for _, key := range keys {
		if key != logview.NoKey {
			sc.CountUnfinished(key, 1)
		}
	}
}

// CountUnfinished counts n unfinished messages of a key that are not part of this response. With ordering by key, a
// single one blocks the key.
func (sc *Scanner) CountUnfinished(key logview.KeyHash, n int) {
	if sc.Subscription.OrderedByKey() {
		n = sc.PerKeyLimit
	}
	sc.PerKey[key] += n
}

// BlockInFlight counts the keys of all messages in flight in cur. That is exempt from RefsLeft, because MaxInFlight
// limits their number. In a FIFO claim they block only the messages after them.
func (sc *Scanner) BlockInFlight(ctx context.Context, cur *record.Cursor) error {
	var live []record.OffsetRange
	for _, claim := range cur.Claims {
		for _, part := range claim.Parts {
			if part.Expires > sc.Now {
				live = append(live, part.OffsetRange)
			}
		}
	}
	err := sc.EachKey(ctx, rangeset.Union(live), func(first queue.Offset, keys []logview.KeyHash) {
		if sc.FirstInFlight == nil {
			sc.Block(keys)
			return
		}
		for i, key := range keys {
			if _, known := sc.FirstInFlight[key]; !known && key != logview.NoKey {
				sc.FirstInFlight[key] = first + queue.Offset(i)
			}
		}
	})
	sc.RefsLeft, sc.readAhead = MaxScanRefs, 1
	return err
}

// blockBehindInFlight blocks keys[i], the key of the message at off, if a FIFO claim has seen an earlier message of
// that key in flight.
func (sc *Scanner) blockBehindInFlight(keys []logview.KeyHash, i int, off queue.Offset) {
	if len(sc.FirstInFlight) == 0 {
		return
	}
	if first, ok := sc.FirstInFlight[keys[i]]; ok && first < off {
		sc.Block(keys[i : i+1])
	}
}

// blockChains counts the messages that keys[0] has in leaves. It looks up some of the following keys in the same read.
func (sc *Scanner) blockChains(ctx context.Context, keys []logview.KeyHash) error {
	if len(sc.ChainSegments) == 0 || !sc.needsChainLookup(keys[0]) {
		return nil
	}
	var lookup []logview.KeyHash
	for _, key := range keys {
		if sc.needsChainLookup(key) {
			lookup = append(lookup, key)
			sc.ChainChecked[key] = true
		}
		if len(lookup) >= min(sc.MessagesLeft, meta.MaxGetKeys) {
			break
		}
	}
	for _, seg := range sc.ChainSegments {
		if err := sc.countChains(ctx, seg, lookup); err != nil {
			return err
		}
	}
	return nil
}

// needsChainLookup reports whether a key is not blocked yet and has not been checked for leaves.
func (sc *Scanner) needsChainLookup(key logview.KeyHash) bool {
	return key != logview.NoKey && !sc.isBlocked(key) && !sc.ChainChecked[key]
}

// countChains counts the messages that keys have in the leaves of one segment's cursor.
func (sc *Scanner) countChains(ctx context.Context, seg queue.SegmentID, keys []logview.KeyHash) error {
	marks := make([]meta.Key, len(keys))
	for i, key := range keys {
		marks[i] = record.ChainMarkKey(sc.Subscription.ID, seg, ChainOf(key, 0))
	}
	found, err := sc.Store.Meta.GetAll(ctx, marks)
	if err != nil {
		return err
	}
	for i, key := range keys {
		if found[i].Record == nil {
			continue
		}
		n := 1
		if !sc.Subscription.OrderedByKey() {
			if n, err = sc.Store.CountInChain(ctx, sc.Subscription, seg, ChainOf(key, 0)); err != nil {
				return err
			}
		}
		sc.CountUnfinished(key, n)
	}
	return nil
}

// EachKey calls yield with the keys of all messages in ranges, a run at a time. It leaves out truncated messages.
func (sc *Scanner) EachKey(ctx context.Context, ranges []record.OffsetRange, yield func(first queue.Offset, keys []logview.KeyHash)) error {
	sc.readAhead = MaxKeyReadAhead
	for _, r := range ranges {
		for r.Lo < r.Hi {
			keys := sc.View.CachedKeys(nil, r)
			if len(keys) == 0 {
				loc, ok, truncated, err := sc.View.Locate(ctx, r.Lo)
				if truncated {
					r.Lo = min(r.Hi, sc.View.Start)
					continue
				}
				if err != nil || !ok {
					return err
				}
				if keys, err = sc.KeysOf(ctx, loc, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}, r.Hi); err != nil {
					return err
				}
			}
			yield(r.Lo, keys)
			r.Lo += queue.Offset(len(keys))
		}
	}
	return nil
}

// KeysOf returns the keys of the messages in r, which must lie within the ref at loc.
//
// On a cache miss it also reads the keys of the following refs that will probably be needed: enough to fill the
// response, and twice as many each time while the scan only skips messages. It reads no ref that starts at end or
// later.
func (sc *Scanner) KeysOf(ctx context.Context, loc segment.Located, r record.OffsetRange, end queue.Offset) ([]logview.KeyHash, error) {
	v := sc.View
	if keys := v.CachedKeys(make([]logview.KeyHash, 0, r.Len()), r); len(keys) == r.Len() {
		return keys, nil
	}
	wave := []segment.Located{loc}
	messages, bytes := int(loc.Ref.Count), loc.Ref.Bytes
	for _, next := range v.LoadedRefsFrom(loc.End()) {
		bytes += next.Ref.Bytes
		enough := messages >= sc.MessagesLeft || sc.LimitsBytes && bytes > sc.BytesLeft
		if next.Offset >= end || len(wave) == MaxKeyReadAhead || enough && len(wave) >= sc.readAhead {
			break
		}
		messages += int(next.Ref.Count)
		span := record.OffsetRange{Lo: next.Offset, Hi: next.End()}
		if cached := v.CachedKeys(nil, span); len(cached) < span.Len() {
			wave = append(wave, next)
		}
	}
	results, errs := make([][]logview.KeyHash, len(wave)), make([]error, len(wave))
	parallel.For(len(wave), func(i int) { results[i], errs[i] = v.ReadKeys(ctx, wave[i]) })
	sc.RefsLeft -= len(wave)
	sc.readAhead = min(2*sc.readAhead, MaxKeyReadAhead)
	if errs[0] != nil {
		return nil, errs[0] // the other refs are read again, and report their errors, when their keys are needed
	}
	return results[0][r.Lo-loc.Offset : r.Hi-loc.Offset], nil
}

// skipExcluded skips the message at off, whose key is keys[i], if the selector leaves it out. It reports whether it
// did.
func (sc *Scanner) skipExcluded(keys []logview.KeyHash, i int, off queue.Offset) bool {
	if off >= sc.From && (sc.ExcludedKeys == nil || !sc.ExcludedKeys[keys[i]]) {
		return false
	}
	if sc.TracksKeys() {
		sc.Block(keys[i : i+1])
	}
	sc.SkipsLeft--
	return true
}
