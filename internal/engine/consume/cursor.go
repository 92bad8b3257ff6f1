package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorID identifies a cursor.
type cursorID struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}

// newCursor returns the cursor of a subscription that has not claimed from a segment yet.
func newCursor(sub *record.Subscription, seg *record.Segment, head *record.Head) *record.Cursor {
	start := sub.StartOffset(seg, head)
	return &record.Cursor{Subscription: sub.ID, Segment: seg.ID, Committed: start, Next: start}
}

// readCursor reads a cursor record. It returns nil if there is none.
func (s *Service) readCursor(ctx context.Context, key meta.Key) (*record.Cursor, error) {
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, key)
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	return cur, err
}

// readCursorWithRetry is like readCursor, but retries transient errors.
func (s *Service) readCursorWithRetry(ctx context.Context, key meta.Key) (*record.Cursor, error) {
	for attempt := 0; ; attempt++ {
		cur, err := s.readCursor(ctx, key)
		if err == nil || !queue.Retryable(err) || attempt == maxAttempts || !waitToRetry(ctx, attempt) {
			return cur, err
		}
	}
}

// emptyUpdate returns an update of cur that changes nothing yet.
func emptyUpdate(cur *record.Cursor) record.ClaimUpdate {
	return record.ClaimUpdate{Subscription: cur.Subscription, Segment: cur.Segment, Leaf: cur.Leaf, From: cur.Next, To: cur.Next}
}

// cursorAfter returns the cursor record that a write produced.
func cursorAfter(res meta.Result, err error) (*record.Cursor, error) {
	if err != nil {
		return nil, err
	}
	cur, _ := res.Item.Record.(*record.Cursor)
	return cur, nil
}

// currentCursor returns the cursor record on which a condition failed, or nil if there was no record.
func currentCursor(failed *meta.ConditionFailed) *record.Cursor {
	if failed.Current == nil {
		return nil
	}
	cur, _ := failed.Current.Record.(*record.Cursor)
	return cur
}

// heldBy returns the offsets that a claim holds in cur, which may be nil.
func heldBy(cur *record.Cursor, id queue.ClaimID) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []record.OffsetRange
	for _, p := range cur.Claims[id].Parts {
		out = appendRange(out, p.OffsetRange)
	}
	return out
}

// doneIn returns the offsets that are done in cur, which may be nil.
func doneIn(cur *record.Cursor) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	return append([]record.OffsetRange{{Lo: 0, Hi: cur.Committed}}, cur.Done...)
}

// unfinishedIn returns the offsets in the claims and retries of cur, which may be nil.
func unfinishedIn(cur *record.Cursor) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []record.OffsetRange
	for id := range cur.Claims {
		out = append(out, heldBy(cur, id)...)
	}
	for i := range cur.Retries {
		out = append(out, cur.Retries[i].OffsetRange)
	}
	return union(out)
}

// backingOff returns the offsets of expired claims that are waiting out the subscription's backoff.
func backingOff(sub *record.Subscription, cur *record.Cursor, now queue.Millis) (waiting []record.OffsetRange) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Expires <= now && sub.RedeliverAt(claim.Attempt, p.Expires) > now {
				waiting = append(waiting, p.OffsetRange)
			}
		}
	}
	return waiting
}

// countLive counts the messages in claims that have not expired.
func countLive(cur *record.Cursor, now queue.Millis) (n int) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Expires > now {
				n += p.Len()
			}
		}
	}
	return n
}

// countAgainstLimit counts the messages of cur that count against MaxInFlight: all that are in claims, except those
// that are backing off.
func countAgainstLimit(sub *record.Subscription, cur *record.Cursor, now queue.Millis) int {
	return cur.InFlight() - totalLen(backingOff(sub, cur, now))
}

// cursorIsDrained reports whether a segment will never have another message for a subscription. cur is the cursor's
// first record; either argument may be nil.
func cursorIsDrained(h *record.Head, cur *record.Cursor) bool {
	return h != nil && h.Sealed && cur != nil && cur.Leaf == "" &&
		cur.Committed >= h.Next && cur.Leaves.End == 0 && len(cur.Claims)+len(cur.Retries) == 0
}

// mergeRetries merges adjacent retries that are otherwise equal, so that a key with many messages does not fill the
// cursor. Isolated retries stay separate, because their length limits how many messages are delivered together.
func mergeRetries(retries []record.Retry) []record.Retry {
	slices.SortFunc(retries, func(a, b record.Retry) int { return cmp.Compare(a.Lo, b.Lo) })
	out := retries[:0]
	for _, r := range retries {
		if n := len(out); n > 0 && !r.Isolate && out[n-1].Hi == r.Lo {
			same := r
			if same.OffsetRange = out[n-1].OffsetRange; same == out[n-1] {
				out[n-1].Hi = r.Hi
				continue
			}
		}
		out = append(out, r)
	}
	return out
}
