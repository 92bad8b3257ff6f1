package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxWave bounds the refs whose keys are read at once.
const maxWave = 32

// blockInFlight blocks the keys of the messages in flight: all of them, as their number has a limit of its own. In a FIFO
// claim they block only the messages after them.
func (k *scan) blockInFlight(ctx context.Context, cur *record.Cursor) error {
	var live []record.OffsetRange
	for _, cl := range cur.Claims {
		for _, p := range cl.Parts {
			if p.Expires > k.now {
				live = append(live, p.OffsetRange)
			}
		}
	}
	err := k.eachKey(ctx, union(live), func(first queue.Offset, keys []keyHash) {
		if k.firstInFlight == nil {
			k.block(keys)
			return
		}
		for i, key := range keys {
			if _, known := k.firstInFlight[key]; !known && key != noKey {
				k.firstInFlight[key] = first + queue.Offset(i)
			}
		}
	})
	k.refs, k.wave = maxRefs, 1
	return err
}

// blockBehindInFlight blocks the key of message i, which is at off, if an earlier message of that key is in flight.
func (k *scan) blockBehindInFlight(keys []keyHash, i int, off queue.Offset) {
	if len(k.firstInFlight) == 0 {
		return
	}
	if first, ok := k.firstInFlight[keys[i]]; ok && first < off {
		k.block(keys[i : i+1])
	}
}

// blockChains blocks the key of message i if it has leaves, and looks for those of some messages after it at once.
func (k *scan) blockChains(ctx context.Context, of []keyHash, i int) error {
	if len(k.chained) == 0 || i >= len(of) || !k.unsure(of[i]) {
		return nil
	}
	var keys []keyHash
	for _, key := range of[i:] {
		if k.unsure(key) {
			keys = append(keys, key)
			k.counted[key] = true
		}
		if len(keys) >= min(k.messages, meta.MaxGetKeys) {
			break
		}
	}
	for _, seg := range k.chained {
		if err := k.countChains(ctx, seg, keys); err != nil {
			return err
		}
	}
	return nil
}

// countChains counts the messages that some keys have in the leaves of a segment's cursor.
func (k *scan) countChains(ctx context.Context, seg queue.SegmentID, keys []keyHash) error {
	marks := make([]meta.Key, len(keys))
	for i, key := range keys {
		marks[i] = record.ChainMarkKey(k.sub.ID, seg, chainOf(key, 0))
	}
	found, err := k.view.s.Meta.GetAll(ctx, marks)
	if err != nil {
		return err
	}
	for j, key := range keys {
		if found[j].Record == nil {
			continue
		}
		n := 1
		if !k.sub.OrderedByKey() {
			if n, err = k.view.s.inChain(ctx, k.sub, seg, chainOf(key, 0)); err != nil {
				return err
			}
		}
		k.count(key, n)
	}
	return nil
}

// unsure reports whether a key may have leaves and is not blocked yet.
func (k *scan) unsure(key keyHash) bool {
	return key != noKey && !k.isBlocked(key) && !k.counted[key]
}

// eachKey calls use for the keys of all messages of some ranges, run by run, but for those that were truncated.
func (k *scan) eachKey(ctx context.Context, ranges []record.OffsetRange, use func(first queue.Offset, keys []keyHash)) error {
	k.wave = maxWave
	for _, r := range ranges {
		for r.Lo < r.Hi {
			keys := k.view.s.keys.get(nil, k.view.id, r)
			if len(keys) == 0 {
				loc, ok, gone, err := k.view.locate(ctx, r.Lo)
				if gone {
					r.Lo = min(r.Hi, k.view.start)
					continue
				}
				if err != nil || !ok {
					return err
				}
				if keys, err = k.keys(ctx, loc, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}, r.Hi); err != nil {
					return err
				}
			}
			use(r.Lo, keys)
			r.Lo += queue.Offset(len(keys))
		}
	}
	return nil
}

// keys gives the keys of the messages of r, which lie in the ref at loc. If they are not known it reads the ref's, and
// those of refs after it that are probably wanted next: as many as fill the answer, or more and more of them while
// messages are only passed over, but none that begins at end or later.
func (k *scan) keys(ctx context.Context, loc segment.Located, r record.OffsetRange, end queue.Offset) ([]keyHash, error) {
	v := k.view
	if keys := v.s.keys.get(make([]keyHash, 0, r.Len()), v.id, r); len(keys) == r.Len() {
		return keys, nil
	}
	wave := []segment.Located{loc}
	messages, bytes := int(loc.Ref.Count), loc.Ref.Bytes
	for _, next := range v.following(loc.End()) {
		messages, bytes = messages+int(next.Ref.Count), bytes+next.Ref.Bytes
		filled := messages-int(next.Ref.Count) >= k.messages || k.bounded && bytes > k.bytes
		if next.Offset >= end || len(wave) == maxWave || filled && len(wave) >= k.wave {
			break
		}
		span := record.OffsetRange{Lo: next.Offset, Hi: next.End()}
		if known := v.s.keys.get(nil, v.id, span); len(known) < span.Len() {
			wave = append(wave, next)
		}
	}
	results, errs := make([][]keyHash, len(wave)), make([]error, len(wave))
	each(len(wave), func(i int) { results[i], errs[i] = v.s.readKeys(ctx, v.id, wave[i]) })
	k.refs -= len(wave)
	k.wave = min(2*k.wave, maxWave)
	if errs[0] != nil {
		return nil, errs[0] // the others' errors are returned when their keys are asked for
	}
	return results[0][r.Lo-loc.Offset : r.Hi-loc.Offset], nil
}

// readKeys reads and remembers the keys of a ref's messages. If its index will never be readable they count as having
// none, and so block no others: delivering them will fail, and deliver deals with that.
func (s *Service) readKeys(ctx context.Context, id queue.SegmentID, loc segment.Located) ([]keyHash, error) {
	recs, _, err := s.records(ctx, loc, record.OffsetRange{Lo: loc.Offset, Hi: loc.End()})
	if err != nil {
		return nil, err
	}
	keys := make([]keyHash, loc.Ref.Count)
	for i := range recs {
		keys[i] = recs[i].key
	}
	s.keys.put(id, loc.Offset, keys)
	return keys, nil
}
