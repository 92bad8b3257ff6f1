package consumetest

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Distribute moves messages that were never delivered from a cursor's first record to leaves in its shards, as competing claims would.
// The record must exist, and the ranges must be ascending. If the subscription tracks keys, each message must be admitted, and
// the messages between the ranges stay in the first record.
func Distribute(ctx context.Context, s *cursors.Store, sub *record.Subscription, seg queue.SegmentID, perLeaf int, ranges ...record.OffsetRange) error {
	first, err := s.Read(ctx, record.CursorKey(sub.ID, seg))
	if err != nil {
		return err
	}
	u := cursors.EmptyUpdate(first)
	u.To = max(u.To, ranges[len(ranges)-1].Hi)
	var unclaimed []record.OffsetRange
	for _, r := range first.Retries {
		if cursors.IsDeferred(r) {
			u.DropRetries, unclaimed = append(u.DropRetries, r), append(unclaimed, r.OffsetRange)
		}
	}
	if u.From < u.To {
		unclaimed = append(unclaimed, record.OffsetRange{Lo: u.From, Hi: u.To})
	}
	u.AddRetries = cursors.RetriesFor(rangeset.Subtract(unclaimed, ranges), record.Retry{})
	if sub.TracksKeys() {
		return share(ctx, s, first, u, rangeset.Chunks(ranges, perLeaf))
	}
	_, err = s.Distribute(ctx, sub, cursors.DistributionPlan{
		First: first, Source: first, Update: u, Messages: cursors.RetriesFor(ranges, record.Retry{}), PerLeaf: perLeaf,
	})
	return err
}

// share completes u with a shared leaf for each of the shares. It writes what a sort would, but that chooses its own leaves, and puts only
// many messages into shards.
func share(ctx context.Context, s *cursors.Store, first *record.Cursor, u record.ClaimUpdate, shares [][]record.OffsetRange) error {
	written := record.Distribution{State: record.DistributionWritten, At: s.Clock.Millis()}
	u.AddRetries = append(u.AddRetries, cursors.RetriesFor(rangeset.Union(slices.Concat(shares...)), record.Retry{NotBefore: written.At})...)
	planned, err := cursors.Preview(first, &u)
	if err != nil {
		return err
	}
	split, leaves := planned.SplitShares(shares)
	u.Append(&split)
	u.Split, u.ClaimedAt = split.Split, written.At
	u.Split.Distribution = written
	var ops []meta.Op
	for _, leaf := range leaves {
		leaf.Leaves.Distribution = written
		leaf.Leaf += string(record.ShardAt(leaf.LeafRange().Lo))
		u.LeafClaims += uint64(cursors.CountDistributed(leaf))
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}, s.PutLeafDue(leaf, written.At))
	}
	_, err = s.Meta.Transact(ctx, append([]meta.Op{u}, ops...))
	return err
}
