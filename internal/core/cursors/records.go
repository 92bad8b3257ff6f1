package cursors

import (
	"cmp"
	"context"
	"slices"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Initial returns the cursor of a subscription that has not claimed from a segment yet.
func Initial(sub *record.Subscription, seg *record.Segment, head *record.Head) *record.Cursor {
	start := sub.StartOffset(seg, head)
	return &record.Cursor{Subscription: sub.ID, Segment: seg.ID, Committed: start, Next: start}
}

// Read reads a cursor record. It returns nil if there is none.
func (s *Store) Read(ctx context.Context, key meta.Key) (*record.Cursor, error) {
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, key)
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	return cur, err
}

// ReadWithRetry is like Read, but retries transient errors.
func (s *Store) ReadWithRetry(ctx context.Context, key meta.Key) (cur *record.Cursor, err error) {
	retry := NewRetry()
	for range retry.Attempts(ctx) {
		if cur, err = s.Read(ctx, key); err == nil || !queue.Retryable(err) {
			break
		}
	}
	return cur, err
}

// EmptyUpdate returns an update of cur that changes nothing yet.
func EmptyUpdate(cur *record.Cursor) record.ClaimUpdate {
	return record.ClaimUpdate{Subscription: cur.Subscription, Segment: cur.Segment, Leaf: cur.Leaf, From: cur.Next, To: cur.Next}
}

// Preview returns a record as an update will leave it. cur is nil if the update creates it.
func Preview(cur *record.Cursor, u meta.Op) (*record.Cursor, error) {
	var item *meta.Item
	if cur != nil {
		item = &meta.Item{Record: cur}
	}
	_, result, err := u.Change(item)
	return After(result, err)
}

// After returns the cursor record that a write produced.
func After(res meta.Result, err error) (*record.Cursor, error) {
	if err != nil {
		return nil, err
	}
	cur, _ := res.Item.Record.(*record.Cursor)
	return cur, nil
}

// Current returns the cursor record on which a condition failed, or nil if there was no record.
func Current(failed *meta.ConditionFailed) *record.Cursor {
	if failed.Current == nil {
		return nil
	}
	cur, _ := failed.Current.Record.(*record.Cursor)
	return cur
}

// HeldBy returns the offsets that a claim holds in cur, which may be nil.
func HeldBy(cur *record.Cursor, id queue.ClaimID) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []record.OffsetRange
	for _, p := range cur.Claims[id].Parts {
		out = rangeset.Append(out, p.OffsetRange)
	}
	return out
}

// DoneIn returns the offsets that are done in cur, which may be nil.
func DoneIn(cur *record.Cursor) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	return append([]record.OffsetRange{{Lo: 0, Hi: cur.Committed}}, cur.Done...)
}

// BackingOff returns the offsets of expired claims that are waiting out the subscription's backoff.
func BackingOff(sub *record.Subscription, cur *record.Cursor, now queue.Millis) (waiting []record.OffsetRange) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Expires <= now && sub.RedeliverAt(claim.Attempt, p) > now {
				waiting = append(waiting, p.OffsetRange)
			}
		}
	}
	return waiting
}

// CountLive counts the messages in claims that have not expired.
func CountLive(cur *record.Cursor, now queue.Millis) (n int) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Expires > now {
				n += p.Len()
			}
		}
	}
	return n
}

// CountAgainstLimit counts the messages of cur that count against MaxInFlight: those in live claims, and those in expired
// ones that are due again, unless they keep failing. Such messages would otherwise keep their places for ever.
func CountAgainstLimit(sub *record.Subscription, cur *record.Cursor, now queue.Millis) (n int) {
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Expires > now || claim.Attempt < FailingAttempts && sub.RedeliverAt(claim.Attempt, p) <= now {
				n += p.Len()
			}
		}
	}
	return n
}

// MergeRetries merges adjacent retries that are otherwise equal, so that a key with many messages does not fill the
// cursor. Isolated retries stay separate, because their length limits how many messages are delivered together.
func MergeRetries(retries []record.Retry) []record.Retry {
	slices.SortFunc(retries, func(a, b record.Retry) int { return cmp.Compare(a.Lo, b.Lo) })
	out := retries[:0]
	for _, r := range retries {
		if n := len(out); n > 0 && !r.Isolate && out[n-1].Hi == r.Lo {
			same := r
			same.OffsetRange = out[n-1].OffsetRange
			if same == out[n-1] {
				out[n-1].Hi = r.Hi
				continue
			}
		}
		out = append(out, r)
	}
	return out
}

// RetriesFor returns a copy of template for each of ranges.
func RetriesFor(ranges []record.OffsetRange, template record.Retry) (retries []record.Retry) {
	for _, r := range ranges {
		template.OffsetRange = r
		retries = append(retries, template)
	}
	return retries
}

// ValidateReason validates the text that is stored with a retry or a dead letter.
func ValidateReason(reason string) error {
	switch {
	case len(reason) > record.MaxReasonBytes:
		return queue.Invalid("reason", record.MaxReasonBytes, "is longer than %d bytes", record.MaxReasonBytes)
	case !utf8.ValidString(reason):
		return queue.Invalid("reason", nil, "is not UTF-8")
	}
	return nil
}

// NewRetry returns the retry loop for a read or a write of a cursor that the store has failed.
func NewRetry() backoff.Retry {
	return backoff.Retry{Limit: 1 + MaxAttempts, Delay: backoff.Cursor}
}

// MaxAttempts limits the attempts at one cursor update.
const MaxAttempts = 10
