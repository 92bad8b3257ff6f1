package claimplan

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A probe chooses among a window of messages. If the subscription tracks keys, the cursor has to track every message
// before the chosen one, so the window is the first probeWindowFirst messages. Otherwise it is the last
// probeWindowLast.
const probeWindowFirst, probeWindowLast = 500, 100

// Selector restricts a claim to some of the claimable messages, so that a trigger can keep failing messages from
// delaying others (see package trigger). The other messages stay claimable, and ordering by key still holds. The search has the
// same limits as the search for unblocked keys, so an empty response does not prove that no message matches.
type Selector struct {
	// ExceptFailed leaves out messages that have failed before, whether or not that delivery was counted.
	ExceptFailed bool
	// ExceptKeys leaves out the messages whose KeyHash is listed.
	ExceptKeys []uint64
	// Probe prefers a recent message, because messages that fail tend to be adjacent. In a fair subscription it defers
	// ExceptKeys instead of the keys that flood.
	Probe bool
	// SkippableKeys are the keys whose messages a probe of a fair subscription may skip to reach a recent message.
	// Skipped messages wait behind the floods that were deferred before, which must not happen to a healthy key.
	SkippableKeys []uint64
	// Within, unless nil, leaves out the messages outside a span, and the claim takes the others in offset order. It must
	// not be combined with Probe, or with piggybacked acks.
	Within *Span
}

// Span is a range of messages in one segment.
type Span struct {
	Segment queue.SegmentID
	record.OffsetRange
}

// The following methods accept a nil Selector, which restricts nothing.

// ExcludesFailed returns ExceptFailed.
func (s *Selector) ExcludesFailed() bool { return s != nil && s.ExceptFailed }

func (s *Selector) isProbe() bool { return s != nil && s.Probe }

// Span returns Within.
func (s *Selector) Span() *Span {
	if s == nil {
		return nil
	}
	return s.Within
}

// admits reports whether the messages of a due entry may be selected.
func (s *Selector) admits(d *cursors.DueEntry) bool {
	return !s.ExcludesFailed() || d.Retry != nil && d.Attempts == 0 && cursors.LastFailure(d.Retry.Reason) == ""
}

// excludedKeys returns ExceptKeys as a set, or nil if there are none.
func (s *Selector) excludedKeys() map[logview.KeyHash]bool {
	if s == nil || len(s.ExceptKeys) == 0 {
		return nil
	}
	set := make(map[logview.KeyHash]bool, len(s.ExceptKeys))
	for _, key := range s.ExceptKeys {
		set[logview.KeyHash(key)] = true
	}
	return set
}

// applySelector restricts a scan to the messages that the request's selector admits.
func (p *plan) applySelector(sc *cursors.Scanner) {
	from, excluded := p.probeFrom, p.in.Selector.excludedKeys()
	if span := p.in.Selector.Span(); span != nil {
		from, sc.Until = span.Lo, span.Hi
	}
	if !p.sub.TracksKeys() {
		sc.From = from // with keys, the scan has to see the earlier messages, because they block the later ones
	}
	if excluded != nil || sc.From != from {
		admission.Exclude(sc, from, excluded)
	}
}

// scanWithSelector is like scanWithReserve, but starts at a recent message if the claim is a probe, and reserves
// nothing for new messages within a span.
func (p *plan) scanWithSelector(ctx context.Context) (_ *cursors.Scanner, err error) {
	if p.in.Selector.Span() != nil {
		return p.scan(ctx, scanOptions{})
	}
	if p.prefersRecent() {
		if p.probeFrom, err = p.probeStart(ctx); err != nil && !logview.IsUnreadable(err) {
			return nil, err
		}
	}
	sc, err := p.scanWithReserve(ctx)
	if err == nil && p.probeFrom > 0 && !sc.Filled { // the chosen message is blocked, filtered or expired
		p.probeFrom = 0
		return p.scanWithReserve(ctx)
	}
	return sc, err
}

// prefersRecent reports whether the plan is for a probe that may skip older messages.
func (p *plan) prefersRecent() bool {
	switch selector := p.in.Selector; {
	case !selector.isProbe():
		return false
	case p.sub.Fair:
		return !p.sub.TracksKeys() && len(selector.SkippableKeys) > 0
	default:
		return !p.sub.TracksKeys() || p.cur.Leaf == "" // a chain has only one key
	}
}

// probeStart returns the offset of the most recent message in the probe's window that the selector admits, or 0 if
// there is none. If the subscription tracks keys, it returns the first message with that message's key instead.
func (p *plan) probeStart(ctx context.Context) (start queue.Offset, _ error) {
	selector := p.in.Selector
	var ranges []record.OffsetRange
	for i := range p.due {
		if selector.admits(&p.due[i]) {
			ranges = append(ranges, p.due[i].Ranges...)
		}
	}
	if p.hasNew {
		if err := p.view.LoadHead(ctx); err != nil {
			return 0, err
		}
		end := p.view.Head.Next
		if p.sub.Fair {
			var err error
			if end, err = p.skippableEnd(ctx); err != nil {
				return 0, err
			}
		}
		ranges = append(ranges, record.OffsetRange{Lo: p.cur.Next, Hi: max(p.cur.Next, end)})
	}
	tracksKeys, excluded, startOf := p.sub.TracksKeys(), selector.excludedKeys(), make(map[logview.KeyHash]queue.Offset)
	window := probeWindow(rangeset.Union(ranges), tracksKeys)
	err := cursors.NewScanner(p.view, p.now, p.Budget).EachKey(ctx, window, func(first queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			if _, seen := startOf[key]; !seen || !tracksKeys || key == logview.NoKey {
				startOf[key] = first + queue.Offset(i)
			}
			if !excluded[key] {
				start = startOf[key]
			}
		}
	})
	return start, err
}

// skippableEnd returns the end of the new messages that a probe of a fair subscription may choose from. They end with
// the first message that must not be skipped.
func (p *plan) skippableEnd(ctx context.Context) (queue.Offset, error) {
	end := min(p.view.Head.Next, p.cur.Next+probeWindowFirst)
	window := []record.OffsetRange{{Lo: p.cur.Next, Hi: max(p.cur.Next, end)}}
	err := cursors.NewScanner(p.view, p.now, p.Budget).EachKey(ctx, window, func(first queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			if !slices.Contains(p.in.Selector.SkippableKeys, uint64(key)) {
				end = min(end, first+queue.Offset(i)+1)
				return
			}
		}
	})
	return end, err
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
		window, left = append(window, r), left-n
		if left == 0 {
			break
		}
	}
	slices.SortFunc(window, func(a, b record.OffsetRange) int { return cmp.Compare(a.Lo, b.Lo) })
	return window
}
