package cursors

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// IsDeferred reports whether a retry's messages were only skipped: they were never delivered, and have no delay.
func IsDeferred(r record.Retry) bool { return r.Attempts == 0 && r.NotBefore == 0 }

// FairWithoutChains reports whether a subscription defers floods but keeps no chain per key. All deferred messages then
// wait in one queue, and redeliveries must not wait behind them.
func FairWithoutChains(sub *record.Subscription) bool { return sub.Fair && !sub.TracksKeys() }

// RedeliveriesDue returns when a leaf is due if its deferred messages are ignored, or 0 if it has no others.
func RedeliveriesDue(sub *record.Subscription, leaf *record.Cursor) queue.Millis {
	rest := *leaf
	rest.Retries = slices.DeleteFunc(slices.Clone(leaf.Retries), IsDeferred)
	return rest.Due(sub)
}

// MinFlood is the smallest number of messages with which a key floods a fair subscription. A key with fewer only waits for its turn.
const MinFlood = 20

// AfterDeferredLeaves returns the sort key that follows the LeafDue records of deferred messages, which are due at time 1.
func AfterDeferredLeaves() string { return (&record.LeafDue{At: 2}).Key().SK }

// PassedOver returns the runs of a record that are due and have neither failed nor been postponed, in offset order.
func PassedOver(cur *record.Cursor, now queue.Millis) (runs []record.OffsetRange) {
	for _, r := range cur.Retries {
		if r.Attempts == 0 && r.NotBefore <= now && r.Reason == "" {
			runs = append(runs, r.OffsetRange)
		}
	}
	return runs
}

// QueueBeforeFloods gives the messages in passed, which u defers, a due time. Without one, a key's second message could move to a leaf behind
// another key's whole backlog.
func QueueBeforeFloods(u *record.ClaimUpdate, passed []record.OffsetRange, now queue.Millis) {
	var retries []record.Retry
	for _, r := range u.AddRetries {
		offsets := []record.OffsetRange{r.OffsetRange}
		retries = append(retries, RetriesFor(rangeset.Subtract(offsets, passed), r)...)
		retries = append(retries, RetriesFor(rangeset.Intersect(offsets, passed), record.Retry{NotBefore: now})...)
	}
	u.AddRetries = retries
}

// HasQueueBeforeFloods reports whether so many messages go before a cursor's deferred ones that QueueBeforeFloods must add no more. A key that
// keeps sending would otherwise build its backlog there, without ever counting as a flood.
func (s *Store) HasQueueBeforeFloods(ctx context.Context, first *record.Cursor, now queue.Millis) (bool, error) {
	const maxDueLeaves = 4
	queued := 0
	for _, r := range first.Retries {
		if r.NotBefore <= now && !IsDeferred(r) {
			queued += r.Len()
		}
	}
	if queued >= MaxWaiting || first.Leaves.End == 0 {
		return queued >= MaxWaiting, nil
	}
	q := record.LeavesDue(first.Subscription, first.Segment)
	q.From, q.To, q.Limit, q.IncludeDamaged = AfterDeferredLeaves(), (&record.LeafDue{At: now + 1}).Key().SK, maxDueLeaves, true
	page, err := s.Meta.Query(ctx, q)
	return err == nil && len(page.Items) == maxDueLeaves, err
}

// FirstDeferred returns the oldest run of deferred messages in a cursor without chains, or an empty range.
func (s *Store) FirstDeferred(ctx context.Context, first *record.Cursor) (none record.OffsetRange, _ error) {
	retries := first.Retries
	if first.Leaves.End != 0 {
		q := record.LeavesDue(first.Subscription, first.Segment)
		q.To, q.Limit, q.IncludeDamaged = AfterDeferredLeaves(), 1, true
		for due, err := range meta.Records[*record.LeafDue](ctx, s.Meta, q) {
			if err != nil {
				return none, err
			}
			leaf, err := s.QueryLeaf(ctx, due.First())
			if err != nil {
				return none, err
			}
			if leaf != nil && slices.ContainsFunc(leaf.Retries, IsDeferred) {
				retries = leaf.Retries
				break
			}
		}
	}
	if i := slices.IndexFunc(retries, IsDeferred); i >= 0 {
		return retries[i].OffsetRange, nil
	}
	return none, nil
}

// FirstKeys returns the keys of the first messages of r: at most limit, and only up to the first one that is missing.
func (sc *Scanner) FirstKeys(ctx context.Context, r record.OffsetRange, limit int) (all []logview.KeyHash, err error) {
	r.Hi = min(r.Hi, r.Lo+queue.Offset(limit))
	err = sc.EachKey(ctx, []record.OffsetRange{r}, func(first queue.Offset, keys []logview.KeyHash) {
		if first == r.Lo+queue.Offset(len(all)) {
			all = append(all, keys...)
		}
	})
	return all, err
}

// firstTurn returns the time for the LeafDue of a new leaf. The chains that one split of a FIFO queue's cursor creates
// are due a millisecond apart, so that they take their first turns by age and not by the hash of their keys.
func (s *Store) firstTurn(sub *record.Subscription, leaf *record.Cursor, newLeaves []*record.Cursor) queue.Millis {
	at := s.nextTurn(sub, leaf.Due(sub))
	if !sub.IsFIFOQueue() || !RoundRobin(sub) || at > s.Clock.Millis() {
		return at
	}
	for i, other := range newLeaves {
		if startsChain := i == 0 || newLeaves[i-1].Chain() != other.Chain(); startsChain && other.LeafRange().Lo > leaf.LeafRange().Lo {
			at--
		}
	}
	return at
}

// RoundRobin reports whether a subscription's keys wait only for their own messages. Its chains are then served in
// turn, and a successor segment opens key by key (see claim_ancestors.go in package consume).
func RoundRobin(sub *record.Subscription) bool {
	return sub.TracksKeys() && (sub.Fair || !sub.OrderedByKey() || sub.RateLimitPerKey.IsSet())
}

// OpensByKey reports whether a segment can be claimed from before its ancestors are drained, for the keys that have nothing left
// there. On DynamoDB every flood splits segments, so one stuck key would otherwise stop the workers of all keys.
func (s *Store) OpensByKey(sub *record.Subscription) bool {
	return RoundRobin(sub) || s.WaitsForActiveKeys(sub) && !sub.Policy().Dispatched
}

// KeyWindow returns how many unfinished messages of a key block the later ones. The number of such messages only
// decreases, so a stale count is safe, and processes need not agree on it.
func KeyWindow(sub *record.Subscription) int {
	if sub.OrderedByKey() {
		return 1
	}
	return InFlightPerKey(sub)
}

// InFlightPerKey returns the subscription's effective MaxInFlightPerKey. Unordered chains always need one, because it
// bounds the size of their leaves.
func InFlightPerKey(sub *record.Subscription) int {
	if sub.MaxInFlightPerKey == 0 && sub.ChainsFrom != 0 {
		return queue.MaxMaxInFlightPerKey
	}
	return sub.MaxInFlightPerKey
}

// AwaitingTokens returns the messages of a record that may be waiting for their key's rate limit. They fill the key's
// window, or else its newer messages in other records would take the tokens.
func AwaitingTokens(sub *record.Subscription, cur *record.Cursor) (ranges []record.OffsetRange) {
	if !sub.RateLimitPerKey.IsSet() {
		return nil
	}
	for _, r := range cur.Retries {
		if IsDeferred(r) {
			ranges = append(ranges, r.OffsetRange)
		}
	}
	return ranges
}

// WindowShare returns how much of its key's window a leaf takes. leaf may be nil.
func WindowShare(sub *record.Subscription, leaf *record.Cursor) int {
	n := rangeset.Len(UnfinishedIn(leaf))
	if n > 0 && len(AwaitingTokens(sub, leaf)) > 0 {
		return max(n, KeyWindow(sub))
	}
	return n
}

// Waited returns for how long an entry of the index has been due, at least. It deducts the lead that nextTurn may have given it.
func Waited(sub *record.Subscription, entry *record.LeafDue, now queue.Millis) time.Duration {
	if sub.TracksKeys() && !RoundRobin(sub) {
		now -= dueGranularity
	}
	return now.Sub(entry.At)
}

// nextTurn returns the time for the LeafDue of a leaf that is due at the given time. With round-robin, the leaf goes
// behind those that are already due. The chains of other ordered subscriptions take turns too, or a key that always has another
// message would stay first. But they keep a lead of dueGranularity, because each of their messages has waited for the one before.
func (s *Store) nextTurn(sub *record.Subscription, due queue.Millis) queue.Millis {
	switch {
	case !sub.TracksKeys():
		return due
	case !RoundRobin(sub):
		return max(due, s.Clock.Millis()-dueGranularity)
	case sub.OrderedByKey():
		return max(due, s.Clock.Millis())
	}
	return s.Clock.Millis() // another leaf of the chain may be due earlier
}
