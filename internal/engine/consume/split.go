package consume

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A cursor that grows moves what is not done to leaves (docs/internals/decisions/0017). A leaf, or the chain of a key's leaves, that has
// something for a claim has a meta.LeafDue from that time on, at the latest: a release or extension after which something is due
// earlier puts one in its transaction. A claim puts the next one before it removes those that led it there.

const (
	// maxNewLeaves bounds the leaves of one transaction, which has two records for each.
	maxNewLeaves = 40
	// maxNewChains bounds the keys that one transaction gives a chain, and maxNewRecords its records: three for each, and one more
	// for so many ranges of messages.
	maxNewChains, maxNewRecords, rangesPerLeaf = 16, 90, 100
	// maxWaiting is how many messages that wait for others the first record has: each claim looks at them.
	maxWaiting = maxPassed / 10
	// keyedBytes is how many times as large a record may get where the order of keys is kept: a key that is moved is some records
	// more to write, and those of a leaf come in as many answers as it has messages.
	keyedBytes = 4
	// maxClaims is how many claims of several messages a record has before they are moved, too.
	maxClaims = 500
)

// splitFirst moves what is not done in the first record to leaves if it has grown too large, and returns it as it is then. If
// others change it at the same time it stays as it is, for the next call.
func (s *Service) splitFirst(ctx context.Context, c *call, one *candidate) (*record.Cursor, error) {
	if !c.sub.TracksKeys() {
		return s.split(ctx, c.sub, one.cur), nil
	}
	for range maxTries {
		waiting := 0
		for i := range one.cur.Retries {
			waiting += one.cur.Retries[i].Len()
		}
		var keys map[record.Chain][]record.OffsetRange
		var err error
		if c.sub.Fair && waiting >= minFlood {
			keys, err = s.keysToMove(ctx, one, c.now, minFlood)
		}
		if err == nil && len(keys) == 0 && (one.cur.EstimatedSize() > keyedBytes*s.MaxCursorBytes || waiting > maxWaiting) {
			keys, err = s.keysToMove(ctx, one, c.now, 1)
		}
		if err != nil || len(keys) == 0 {
			return one.cur, err
		}
		before := one.cur
		update, leaves := before.SplitKeys(keys, keyedBytes*s.MaxCursorBytes)
		if one.cur = s.carrySplit(ctx, c.sub, before, update, leaves); one.cur == before {
			break
		}
		c.now = max(c.now, s.turnAt(c.sub, c.now)) // so that the new chains are due for this call
	}
	return one.cur, nil
}

// split is splitFirst for a record of a subscription that does not keep the order of keys.
func (s *Service) split(ctx context.Context, sub *record.Subscription, cur *record.Cursor) *record.Cursor {
	if cur.EstimatedSize() <= s.MaxCursorBytes {
		return cur
	}
	most := maxNewLeaves
	if sub.Fair {
		most = maxNewRecords / 3
	}
	update, leaves := cur.Split(s.MaxCursorBytes, most)
	return s.carrySplit(ctx, sub, cur, update, leaves)
}

// keysToMove finds the keys that take the most room in a cursor, with all their messages that are not done. A key with
// fewer than least stays.
func (s *Service) keysToMove(ctx context.Context, one *candidate, now queue.Millis, least int) (map[record.Chain][]record.OffsetRange, error) {
	ranges := make(map[uint64][]record.OffsetRange, one.cur.InFlight())
	entries := make(map[uint64]int)
	var others []uint64 // keys that are only in claims of several messages, oldest first
	k := newScan(one.view, now, limits{messages: queue.MaxClaimMessages})
	gather := func(of []record.OffsetRange, weight int) error {
		return k.eachKey(ctx, union(of), func(first queue.Offset, keys []keyHash) {
			for i, key := range keys {
				off := first + queue.Offset(i)
				chain := chainNumber(key, off)
				if weight > 0 {
					entries[chain] += weight
				} else if ranges[chain] == nil {
					others = append(others, chain)
				}
				ranges[chain] = appendRange(ranges[chain], record.OffsetRange{Lo: off, Hi: off + 1})
			}
		})
	}
	var waiting, single, together []record.OffsetRange
	for i := range one.cur.Retries {
		waiting = append(waiting, one.cur.Retries[i].OffsetRange)
	}
	for _, cl := range one.cur.Claims {
		for _, p := range cl.Parts {
			if p.Len() == 1 {
				single = append(single, p.OffsetRange)
			} else {
				together = append(together, p.OffsetRange)
			}
		}
	}
	// Each key that moves is some writes, so large claims stay for longer: there cannot be many of them.
	crowded := len(one.cur.Claims) > max(maxClaims, 32*one.cur.InFlight()/max(1, len(one.cur.Claims)))
	if len(waiting)+len(single) == 0 && !crowded {
		return nil, nil // a claim of many messages takes little room for each
	}
	if err := cmp.Or(gather(waiting, 1), gather(single, 1), gather(together, 0)); err != nil {
		return nil, err
	}
	chains := slices.DeleteFunc(slices.Collect(maps.Keys(entries)), func(of uint64) bool { return entries[of] < least })
	slices.SortFunc(chains, func(a, b uint64) int { return cmp.Or(cmp.Compare(entries[b], entries[a]), cmp.Compare(a, b)) })
	if crowded {
		chains = append(chains, others...)
	}
	moved := make(map[record.Chain][]record.OffsetRange)
	for records := 1; len(chains) > 0 && len(moved) < maxNewChains; chains = chains[1:] {
		of := union(ranges[chains[0]])
		if records += 3 + len(of)/rangesPerLeaf; len(moved) > 0 && records > maxNewRecords {
			break
		}
		moved[record.ChainOf(chains[0])] = of
	}
	return moved, nil
}

// chainOf is the chain of a message. One without a key has a chain of its own, as it waits for no other.
func chainOf(key keyHash, off queue.Offset) record.Chain {
	return record.ChainOf(chainNumber(key, off))
}

func chainNumber(key keyHash, off queue.Offset) uint64 { return cmp.Or(uint64(key), uint64(off)) }

// carrySplit carries out a split and returns the record that was split as it is then.
func (s *Service) carrySplit(ctx context.Context, sub *record.Subscription, cur *record.Cursor, update record.ClaimUpdate, leaves []*record.Cursor) *record.Cursor {
	if len(leaves) == 0 {
		return cur
	}
	ops := []meta.Op{update}
	for i, leaf := range leaves {
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
		if chain := leaf.Chain(); chain == "" || i == 0 || leaves[i-1].Chain() != chain {
			ops = append(ops, s.putDue(leaf, s.firstTurn(sub, leaf, leaves)))
			if oneLine(sub) && retriesDue(sub, leaf) > leaf.Due(sub) {
				ops = append(ops, s.putDue(leaf, retriesDue(sub, leaf)))
			}
			if chain != "" {
				mark := &record.ChainMark{Subscription: leaf.Subscription, Segment: leaf.Segment, Chain: chain}
				ops = append(ops, meta.Put{Record: mark, Version: meta.NewVersion(s.IDs)})
			}
		}
	}
	results, err := s.Meta.Transact(ctx, ops)
	refused, isRefused := meta.AsConditionFailed(err)
	switch {
	case err == nil:
		cur, _ = results[0].Item.Record.(*record.Cursor)
	case isRefused && refused.Index == 0:
		if now := cursorIn(refused); now != nil {
			cur = now
		}
	case queue.Is(err, queue.KindOutcomeUnknown), isRefused:
		if now, err := s.reread(ctx, cur.Key()); err == nil && now != nil {
			cur = now
		}
	default:
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "a cursor could not be split",
			slog.String("segment", string(cur.Segment)), slog.Any("error", err))
	}
	return cur
}
