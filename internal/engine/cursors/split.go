package cursors

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/rangeset"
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
	// MaxWaiting limits the blocked messages that stay in the first record, because every claim scans them.
	MaxWaiting = MaxScanSkips / 10
	// keyedSizeFactor is how many times larger a record may grow if the subscription tracks keys. Moving a key costs
	// several writes, and a leaf's messages may take as many responses as there are messages.
	keyedSizeFactor = 4
	// MaxClaimsPerRecord is how many claims of several messages a record holds before those are moved too.
	MaxClaimsPerRecord = 500
)

// SplitFirstRecord moves unfinished messages from the first record to leaves if the record has grown too
// large, and returns its new state. After a conflict the record may stay as it is, for the next claim to split. It
// also returns now, advanced if necessary so that new chains are already due.
func (s *Store) SplitFirstRecord(
	ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, now queue.Millis,
) (*record.Cursor, queue.Millis, error) {
	if !sub.TracksKeys() {
		first = s.SplitByOffset(ctx, sub, first)
		return first, now, nil
	}
	if now < sub.ChainsFrom {
		return first, now, nil
	}
	maxBytes := keyedSizeFactor * s.MaxCursorBytes
	for range MaxAttempts {
		before, reached := first, reachedPart(first)
		waiting := 0
		for i := range reached.Retries {
			waiting += reached.Retries[i].Len()
		}
		var keys map[record.Chain][]record.OffsetRange
		var err error
		if sub.Fair && waiting >= MinFlood {
			keys, err = keysToMove(ctx, v, first, now, MinFlood)
		}
		if err == nil && len(keys) == 0 && (reached.EstimatedSize() > maxBytes || waiting > MaxWaiting) {
			keys, err = keysToMove(ctx, v, first, now, 1)
		}
		if err != nil || len(keys) == 0 {
			return first, now, err
		}
		update, leaves := before.SplitKeys(keys, maxBytes)
		first = s.writeSplit(ctx, sub, before, update, leaves)
		if first == before {
			break
		}
		now = max(now, s.nextTurn(sub, now))
	}
	return first, now, nil
}

// SplitByOffset splits a record that is too large, unless its messages belong in chains. It returns the record's new
// state.
func (s *Store) SplitByOffset(ctx context.Context, sub *record.Subscription, cur *record.Cursor) *record.Cursor {
	if cur.EstimatedSize() <= s.MaxCursorBytes {
		return cur
	}
	limit := maxNewLeaves
	if sub.Fair {
		limit = maxNewRecords / 3 // a leaf may need two LeafDue records
	}
	update, leaves := cur.Split(s.MaxCursorBytes, limit)
	return s.writeSplit(ctx, sub, cur, update, leaves)
}

// keysToMove chooses the keys that take the most space in the first record, and returns their unfinished messages by
// chain, except for unreached ones. A key stays if it has fewer than minMessages messages in retries and single-message
// claims.
func keysToMove(
	ctx context.Context, v *logview.View, first *record.Cursor, now queue.Millis, minMessages int,
) (map[record.Chain][]record.OffsetRange, error) {
	cur := reachedPart(first)
	var inRetries, claimedAlone, claimedInRuns []record.OffsetRange
	for i := range cur.Retries {
		inRetries = append(inRetries, cur.Retries[i].OffsetRange)
	}
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Len() == 1 {
				claimedAlone = append(claimedAlone, p.OffsetRange)
			} else {
				claimedInRuns = append(claimedInRuns, p.OffsetRange)
			}
		}
	}
	// Each key that moves costs several writes, so large claims stay longer. There cannot be many of them.
	crowded := len(cur.Claims) > max(MaxClaimsPerRecord, 32*cur.InFlight()/max(1, len(cur.Claims)))
	if len(inRetries)+len(claimedAlone) == 0 && !crowded {
		return nil, nil // a claim of many messages takes little space per message
	}

	ranges := make(map[uint64][]record.OffsetRange, cur.InFlight())
	weights := make(map[uint64]int)
	var onlyInRuns []uint64 // keys that appear only in claims of several messages, oldest first
	sc := NewScanner(v, now, Budget{MessagesLeft: queue.MaxClaimMessages})
	gather := func(offsets []record.OffsetRange, weight int) error {
		return sc.EachKey(ctx, rangeset.Union(offsets), func(first queue.Offset, keys []logview.KeyHash) {
			for i, key := range keys {
				off := first + queue.Offset(i)
				chain := ChainNumber(key, off)
				if weight > 0 {
					weights[chain] += weight
				} else if ranges[chain] == nil {
					onlyInRuns = append(onlyInRuns, chain)
				}
				ranges[chain] = rangeset.Append(ranges[chain], record.OffsetRange{Lo: off, Hi: off + 1})
			}
		})
	}
	if err := cmp.Or(gather(inRetries, 1), gather(claimedAlone, 1), gather(claimedInRuns, 0)); err != nil {
		return nil, err
	}

	chains := slices.DeleteFunc(slices.Collect(maps.Keys(weights)), func(chain uint64) bool { return weights[chain] < minMessages })
	slices.SortFunc(chains, func(a, b uint64) int { return cmp.Or(cmp.Compare(weights[b], weights[a]), cmp.Compare(a, b)) })
	if crowded {
		chains = append(chains, onlyInRuns...)
	}
	moved := make(map[record.Chain][]record.OffsetRange)
	for records := 1; len(chains) > 0 && len(moved) < maxNewChains; chains = chains[1:] {
		offsets := rangeset.Union(ranges[chains[0]])
		records += 3 + len(offsets)/rangesPerLeaf
		if len(moved) > 0 && records > maxNewRecords {
			break
		}
		moved[record.ChainOf(chains[0])] = offsets
	}
	return moved, nil
}

// writeSplit writes the update of cur and its new leaves in one transaction. It returns the latest known state of the
// record, whether or not the split took effect.
func (s *Store) writeSplit(
	ctx context.Context, sub *record.Subscription, cur *record.Cursor, update record.ClaimUpdate, leaves []*record.Cursor,
) *record.Cursor {
	if len(leaves) == 0 {
		return cur
	}
	ops := []meta.Op{update}
	for i, leaf := range leaves {
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
		chain := leaf.Chain()
		if chain != "" && i > 0 && leaves[i-1].Chain() == chain {
			continue // a chain needs only one LeafDue and one mark
		}
		ops = append(ops, s.PutLeafDue(leaf, s.firstTurn(sub, leaf, leaves)))
		if FairWithoutChains(sub) && RedeliveriesDue(sub, leaf) > leaf.Due(sub) {
			ops = append(ops, s.PutLeafDue(leaf, RedeliveriesDue(sub, leaf)))
		}
		if chain != "" {
			mark := &record.ChainMark{Subscription: leaf.Subscription, Segment: leaf.Segment, Chain: chain}
			ops = append(ops, meta.Put{Record: mark, Version: meta.NewVersion(s.IDs)})
		}
	}
	results, err := s.Meta.Transact(ctx, ops)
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
	return cur
}
