package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A probe chooses among at most this many messages. Where messages wait for others of their key, all messages before the chosen one
// have to be tracked in the cursor, so it chooses among the first ones; elsewhere among the last.
const probeWindowFirst, probeWindowLast = 500, 100

// Selector restricts a claim to some of the claimable messages, so that a trigger can keep failing messages from delaying others
// (docs/internals/decisions/0051). The other messages stay claimable, and order by key holds. The search is bounded like that for unblocked
// keys, so an empty response does not prove that no message matches.
type Selector struct {
	// ExceptFailed leaves out messages that have failed before, whether or not that delivery was counted.
	ExceptFailed bool
	// ExceptKeys leaves out the messages whose KeyHash is listed.
	ExceptKeys []uint64
	// Probe prefers a recent message, because messages that fail tend to be adjacent. In a fair subscription it passes over
	// ExceptKeys instead of the keys that flood.
	Probe bool
	// SkippableKeys are the keys whose messages a probe of a fair subscription may skip to reach a recent message. Skipped messages
	// wait behind the floods that were passed over before, which must not happen to a healthy key.
	SkippableKeys []uint64
}

// KeyHash identifies a key in a Selector. It is 0 for a message without a key, and stable enough to be stored.
func KeyHash(key []byte) uint64 { return uint64(hashKey(key)) }

// admits reports whether the messages of a due entry may be selected. A nil Selector admits all.
func (s *Selector) admits(d *due) bool {
	return s == nil || !s.ExceptFailed || d.retry != nil && d.attempts == 0 && d.retry.Reason == ""
}

// excepted is ExceptKeys as a set; nil if there are none.
func (s *Selector) excepted() map[keyHash]bool {
	if s == nil || len(s.ExceptKeys) == 0 {
		return nil
	}
	set := make(map[keyHash]bool, len(s.ExceptKeys))
	for _, key := range s.ExceptKeys {
		set[keyHash(key)] = true
	}
	return set
}

func (s *Selector) probes() bool { return s != nil && s.Probe }

// passUnselected passes over message i of keys, which is at off, if the selector leaves it out, and reports whether it did.
func (k *scan) passUnselected(keys []keyHash, i int, off queue.Offset) bool {
	if off >= k.from && (k.except == nil || !k.except[keys[i]]) {
		return false
	}
	if k.blocked != nil {
		k.block(keys[i : i+1])
	}
	k.passes--
	return true
}

// scanSelected is scanWithReserve, from a recent message on if the claim is a probe.
func (p *plan) scanSelected(ctx context.Context, list []due, fresh bool) (_ *scan, err error) {
	if p.prefersRecent() {
		if p.from, err = p.probeStart(ctx, list, fresh); err != nil && !unreadable(err) {
			return nil, err
		}
	}
	k, err := p.scanWithReserve(ctx, list, fresh)
	if err == nil && p.from > 0 && !k.filled { // the chosen message is blocked, filtered or expired
		p.from = 0
		return p.scanWithReserve(ctx, list, fresh)
	}
	return k, err
}

// prefersRecent reports whether the plan is for a probe that may skip older messages.
func (p *plan) prefersRecent() bool {
	switch sub, s := p.c.sub, p.c.selector; {
	case !s.probes():
		return false
	case sub.Fair:
		return !sub.TracksKeys() && len(s.SkippableKeys) > 0
	default:
		return !sub.TracksKeys() || p.cur.Leaf == "" // a chain has only one key
	}
}

// skippableEnd is the end of the never-claimed messages that a probe of a fair subscription may choose from. They end with the first
// message that may not be skipped.
func (p *plan) skippableEnd(ctx context.Context) (queue.Offset, error) {
	end := min(p.view.head.Next, p.cur.Next+probeWindowFirst)
	window := []record.OffsetRange{{Lo: p.cur.Next, Hi: max(p.cur.Next, end)}}
	err := newScan(p.view, p.c.now, p.limits).eachKey(ctx, window, func(first queue.Offset, keys []keyHash) {
		for i, key := range keys {
			if !slices.Contains(p.c.selector.SkippableKeys, uint64(key)) {
				end = min(end, first+queue.Offset(i)+1)
				return
			}
		}
	})
	return end, err
}

// probeStart is the offset of the most recent message in the probe's window that the selector admits, or, where messages wait for
// others of their key, of the first message with that message's key. It is 0 if there is none.
func (p *plan) probeStart(ctx context.Context, list []due, fresh bool) (start queue.Offset, _ error) {
	var ranges []record.OffsetRange
	for i := range list {
		if p.c.selector.admits(&list[i]) {
			ranges = append(ranges, list[i].ranges...)
		}
	}
	if fresh {
		if err := p.view.load(ctx); err != nil {
			return 0, err
		}
		end := p.view.head.Next
		if p.c.sub.Fair {
			var err error
			if end, err = p.skippableEnd(ctx); err != nil {
				return 0, err
			}
		}
		ranges = append(ranges, record.OffsetRange{Lo: p.cur.Next, Hi: max(p.cur.Next, end)})
	}
	chained, except, firsts := p.c.sub.TracksKeys(), p.c.selector.excepted(), make(map[keyHash]queue.Offset)
	err := newScan(p.view, p.c.now, p.limits).eachKey(ctx, probeWindow(union(ranges), chained), func(first queue.Offset, keys []keyHash) {
		for i, key := range keys {
			if _, seen := firsts[key]; !seen || !chained || key == noKey {
				firsts[key] = first + queue.Offset(i)
			}
			if !except[key] {
				start = firsts[key]
			}
		}
	})
	return start, err
}

// probeWindow cuts sorted ranges down to their first or their last messages.
func probeWindow(ranges []record.OffsetRange, first bool) (window []record.OffsetRange) {
	left := probeWindowFirst
	if !first {
		left = probeWindowLast
		slices.Reverse(ranges)
	}
	for _, r := range ranges {
		n := min(left, r.Len())
		if first {
			r.Hi = r.Lo + queue.Offset(n)
		} else {
			r.Lo = r.Hi - queue.Offset(n)
		}
		if window, left = append(window, r), left-n; left == 0 {
			break
		}
	}
	slices.SortFunc(window, func(a, b record.OffsetRange) int { return cmp.Compare(a.Lo, b.Lo) })
	return window
}
