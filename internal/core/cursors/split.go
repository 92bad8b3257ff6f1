package cursors

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file creates a cursor's leaves, by splitting a record that has grown too large.

const (
	// maxNewLeaves limits the leaves that one transaction creates. Each takes two records.
	maxNewLeaves = 40
	// maxNewChains limits the keys that one transaction moves to leaves, and maxNewRecords its records: three for each
	// key, and one more for every rangesPerLeaf ranges of messages.
	maxNewChains  = 16
	maxNewRecords = 90
	rangesPerLeaf = 100
	// unitsPerNewChain is what DynamoDB charges for three small records in a transaction.
	unitsPerNewChain = 6
	// MaxWaiting limits the blocked messages that stay in the first record, because every claim scans them.
	MaxWaiting = MaxScanSkips / 10
	// maxWaitingForJobs replaces it if the subscription has an asynchronous trigger. A key then stays blocked for a whole job, and each
	// job has a claim request of its own, which would look up the chains of all those keys.
	maxWaitingForJobs = 16
	// keyedSizeFactor is how many times larger a record may grow if the subscription tracks keys. Moving a key costs
	// several writes, and a leaf's messages may take as many responses as there are messages.
	keyedSizeFactor = 4
	// largeRecordBytes replaces that size with Deps.LargeRecords. It holds 700 single claims or 1,300 skipped runs, and an update of such a
	// record takes less time than one message through a chain.
	largeRecordBytes = 48_000
	// activeSizeFactor is how many times larger again it may grow before active keys move too.
	activeSizeFactor = 8
	// MaxClaimsPerRecord is how many claims of several messages a record holds before those are moved too.
	MaxClaimsPerRecord = 500
)

// SplitOptions adapt SplitFirstRecord to a claim. The zero value is valid.
type SplitOptions struct {
	// Deadline ends the split after its current transaction.
	Deadline Deadline
	// BacklogDeadline applies while the record holds a backlog that scans can skip. It can also prevent the first transaction.
	BacklogDeadline Deadline
	// KeepsBacklog leaves a long backlog of many keys to MoveFront.
	KeepsBacklog bool
	// Contested says that a claim has had to leave messages behind for lack of room.
	Contested bool
	// KeepsActiveKeys moves only the keys that stay blocked or have many messages; see WaitsForActiveKeys.
	KeepsActiveKeys bool
	// Lost, unless nil, is called after a transaction that conflicted or was throttled, with about the write units that it would
	// have taken. An error ends the split.
	Lost func(units int) error
	// EmptyUntil, unless nil, returns when a chain's key gets its next rate limit token, or 0 unless it is known to have none.
	EmptyUntil func(record.Chain) queue.Millis
}

// SplitFirstRecord moves unfinished messages from the first record to leaves if the record has grown too
// large, and returns its new state. After a conflict or at a limit the record may stay too large, for the next claim to split.
// It also returns now, advanced if necessary so that new chains are already due.
func (s *Store) SplitFirstRecord(
	ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, now queue.Millis, o SplitOptions,
) (*record.Cursor, queue.Millis, error) {
	if !sub.TracksKeys() {
		first = s.SplitByOffset(ctx, sub, first)
		return first, now, nil
	}
	if now < sub.ChainsFrom {
		return first, now, nil
	}
	maxBytes, maxWaiting := s.keyedLimits(sub)
	for range MaxAttempts {
		before, reached := first, reachedPart(first)
		waiting, blocked := CountWaiting(reached)
		if blocked > MaxWaiting && o.BacklogDeadline.Passed() && MayHoldBacklog(first) && !sub.Policy().LongClaims {
			break
		}
		sc := NewScanner(v, now, Budget{MessagesLeft: queue.MaxClaimMessages})
		sc.Deadline = o.Deadline
		minFlood := o.minFlood(first, waiting, maxWaiting > MaxWaiting)
		floods := sub.Fair && waiting >= minFlood
		tooLarge := s.sizeOf(reached) > maxBytes || waiting > maxWaiting || BlocksForJobs(sub, blocked)
		if o.KeepsBacklog && (floods || tooLarge) {
			if keeps, err := s.keepsBacklog(ctx, sub, sc, first); keeps || err != nil {
				return first, now, err
			}
		}
		var keys map[record.Chain][]record.OffsetRange
		var err error
		if floods {
			keys, err = s.keysToMove(ctx, sc, reached, keyChoice{minWeight: minFlood})
		}
		if err == nil && len(keys) == 0 && tooLarge {
			keepActive := o.KeepsActiveKeys && s.sizeOf(reached) <= activeSizeFactor*maxBytes
			keys, err = s.keysToMove(ctx, sc, reached, keyChoice{minWeight: 1, keepActive: keepActive})
		}
		if err == nil && len(keys) > 0 {
			err = s.beginChains(ctx, sub, v, first, keys)
		}
		if err != nil || len(keys) == 0 {
			return first, now, err
		}
		update, leaves := before.SplitKeys(keys, keyedSizeFactor*s.MaxCursorBytes)
		var lost bool
		first, lost = s.writeSplit(ctx, sub, before, update, leaves, o.EmptyUntil)
		if lost && o.Lost != nil {
			if err := o.Lost(unitsPerNewChain * len(keys)); err != nil {
				return first, now, err
			}
		}
		if first == before {
			break
		}
		now = max(now, s.nextTurn(sub, now))
		if o.Deadline.Passed() {
			break
		}
	}
	return first, now, nil
}

// minFlood returns how many waiting messages give a key of a fair subscription a chain, and so the turns of the index.
func (o *SplitOptions) minFlood(first *record.Cursor, waiting int, largeRecord bool) int {
	switch {
	case !largeRecord:
		return MinFlood
	case o.Contested && (waiting > MaxWaiting || first.Leaves.End != 0): // the keys cannot take turns within the record
		return max(MinFlood, waiting/20)
	}
	return max(rangesPerLeaf, waiting/4)
}

// keyedLimits returns the size, and the number of waiting messages, above which the keys of a first record move to chains. A key without
// tokens gets one early, because the index then says when it has one again.
func (s *Store) keyedLimits(sub *record.Subscription) (bytes, waiting int) {
	bytes = keyedSizeFactor * s.MaxCursorBytes
	if !s.LargeRecords || sub.RateLimitPerKey.IsSet() {
		return bytes, MaxWaiting
	}
	return max(bytes, largeRecordBytes), MaxScanSkips
}

// sizeOf is the EstimatedSize of a first record, less what DynamoDB's driver saves by packing skipped runs.
func (s *Store) sizeOf(first *record.Cursor) int {
	const packedRunBytes = 2
	size, runs := first.EstimatedSize(), 0
	for i := 0; s.TuneForDynamoDB && i < len(first.Retries); i++ {
		if IsDeferred(first.Retries[i]) {
			runs++
		}
	}
	return max(size-runs*(runBytes-packedRunBytes), runs*packedRunBytes)
}

// IsTooLarge reports whether the running messages of a first record should move to shared leaves.
func (s *Store) IsTooLarge(first *record.Cursor) bool { return s.sizeOf(first) > s.MaxCursorBytes }

// BlocksForJobs reports whether so many blocked messages wait for asynchronous jobs that they should move to chains now.
func BlocksForJobs(sub *record.Subscription, blocked int) bool {
	return sub.Policy().LongClaims && sub.TracksKeys() && blocked > maxWaitingForJobs
}

// CountWaiting counts the messages in a record's retries, and those of them that were only skipped.
func CountWaiting(cur *record.Cursor) (waiting, blocked int) {
	for _, r := range cur.Retries {
		waiting += r.Len()
		if IsDeferred(r) {
			blocked += r.Len()
		}
	}
	return waiting, blocked
}

// SplitByOffset splits a record that is too large, unless its messages belong in chains. It returns the record's new
// state.
func (s *Store) SplitByOffset(ctx context.Context, sub *record.Subscription, cur *record.Cursor) *record.Cursor {
	if cur.EstimatedSize() <= s.MaxCursorBytes || sub.OrderedByKey() || IsShared(sub, cur) {
		return cur
	}
	limit := maxNewLeaves
	if sub.Fair {
		limit = maxNewRecords / 3 // a leaf may need two LeafDue records
	}
	update, leaves := cur.Split(s.MaxCursorBytes, limit)
	cur, _ = s.writeSplit(ctx, sub, cur, update, leaves, nil)
	return cur
}

// writeSplit writes the update of cur, its new leaves and any more ops in one transaction. It returns the latest known state of the
// record, whether or not the split took effect. lost is set after a conflict or throttling.
func (s *Store) writeSplit(
	ctx context.Context, sub *record.Subscription, cur *record.Cursor, update record.ClaimUpdate, leaves []*record.Cursor,
	emptyUntil func(record.Chain) queue.Millis, more ...meta.Op,
) (_ *record.Cursor, lost bool) {
	if len(leaves) == 0 {
		return cur, false
	}
	results, err := s.Meta.Transact(ctx, slices.Concat([]meta.Op{update}, more, s.putLeaves(sub, leaves, emptyUntil)))
	failed, conditionFailed := meta.AsConditionFailed(err)
	switch {
	case err == nil:
		cur, _ = results[0].Item.Record.(*record.Cursor)
	case conditionFailed && failed.Index == 0:
		cur = cmp.Or(Current(failed), cur)
	case conditionFailed, queue.Is(err, queue.KindOutcomeUnknown):
		if latest, err := s.ReadWithRetry(ctx, cur.Key()); err == nil && latest != nil {
			cur = latest
		}
	default:
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "a cursor could not be split",
			slog.String("segment", string(cur.Segment)), slog.Any("error", err))
	}
	return cur, conditionFailed || queue.Is(err, queue.KindThrottled)
}

// putLeaves returns the ops that create leaves, with their index entries and chain marks.
func (s *Store) putLeaves(sub *record.Subscription, leaves []*record.Cursor, emptyUntil func(record.Chain) queue.Millis) (ops []meta.Op) {
	for i, leaf := range leaves {
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
		chain := leaf.Chain()
		if chain != "" && i > 0 && leaves[i-1].Chain() == chain {
			continue // a chain needs only one LeafDue and one mark
		}
		due := s.firstTurn(sub, leaf, leaves)
		if IsShared(sub, leaf) { // those of one sort take one turn together
			due = max(leaf.Due(sub), leaf.Leaves.Distribution.At)
		}
		if emptyUntil != nil {
			due = max(due, emptyUntil(chain)) // a claim that came earlier would only write this time to the index
		}
		ops = append(ops, s.PutLeafDue(leaf, due))
		if FairWithoutChains(sub) && RedeliveriesDue(sub, leaf) > leaf.Due(sub) {
			ops = append(ops, s.PutLeafDue(leaf, RedeliveriesDue(sub, leaf)))
		}
		if chain != "" {
			mark := &record.ChainMark{Subscription: leaf.Subscription, Segment: leaf.Segment, Chain: chain}
			ops = append(ops, meta.Put{Record: mark, Version: meta.NewVersion(s.IDs)})
		}
	}
	return ops
}

// Outgrew reports whether an update has taken a record past its size limit, or past a further half of it. Many requests see a large
// record, but few see that, so their splits do not conflict.
func (s *Store) Outgrew(sub *record.Subscription, before, after *record.Cursor) bool {
	size := (*record.Cursor).EstimatedSize
	if sub.TracksKeys() {
		size = s.sizeOf
	}
	return s.TuneForDynamoDB && 2*(size(after)-1)/s.MaxCursorBytes > max(1, 2*(size(before)-1)/s.MaxCursorBytes)
}
