package cursors

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file indexes and deletes a cursor's leaves (docs/internals/cursors.md#leaves).
//
// Claims find leaves through LeafDue records, an index by time. The invariant is that every leaf with unfinished
// messages, or every chain of one key's leaves, has a LeafDue no later than the time when it has something to claim. A
// release or extension that makes messages due earlier puts a LeafDue in the same transaction. A claim puts the next
// LeafDue before it deletes those that led it to the leaf.

// SplitOrPrune maintains a record after an update has settled messages in it. It deletes a leaf whose messages are all
// done, schedules the next turn of a key's chain, and splits a record that has grown too large. Failures are ignored,
// because a later claim does the same work.
func (s *Store) SplitOrPrune(ctx context.Context, sub *record.Subscription, before, after *record.Cursor) {
	switch {
	case before == nil || after == nil:
	case after.Leaf != "" && after.Due(sub) == 0:
		if last, err := s.PruneLeaf(ctx, after.Subscription, after.Segment, after.Chain(), after); err == nil && !last {
			_, _ = s.Meta.Apply(ctx, s.PutLeafDue(after, s.nextTurn(sub, 1))) // the key's next messages are claimable now
		}
	case after.Chain() != "":
		_, _ = s.Meta.Apply(ctx, s.PutLeafDue(after, s.nextTurn(sub, after.Due(sub))))
	case after.Leaf == "" && sub.TracksKeys(): // only claims split such a first record
	case after.EstimatedSize()/s.MaxCursorBytes > max(1, before.EstimatedSize()/s.MaxCursorBytes):
		// Many requests see a large record, but only the one that took it past a multiple of the limit splits it.
		s.SplitByOffset(ctx, sub, after)
	}
}

// ChainNumber returns the number of a message's chain, which is the hash of its key. A message without a key waits for
// no other, so it has a chain of its own, numbered by its offset.
func ChainNumber(key logview.KeyHash, off queue.Offset) uint64 {
	return cmp.Or(uint64(key), uint64(off))
}

// ChainOf returns the chain of the message with the given key and offset.
func ChainOf(key logview.KeyHash, off queue.Offset) record.Chain {
	return record.ChainOf(ChainNumber(key, off))
}

// PruneLeaf deletes a leaf whose messages are all done; leaf is nil if it is already deleted. It reports whether the
// chain has no other leaf, and then also deletes the chain's mark. After a failure, a LeafDue leads a claim here again.
func (s *Store) PruneLeaf(
	ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID, chain record.Chain, leaf *record.Cursor,
) (last bool, err error) {
	if leaf != nil {
		// This needs no condition, because nothing changes a leaf whose messages are all done.
		if _, err := s.Meta.Apply(ctx, meta.Delete{Key: leaf.Key(), Kind: meta.KindCursor}); err != nil {
			return false, err
		}
	}
	if chain == "" {
		return true, nil
	}
	// Read the mark before querying for other leaves. A leaf that is added after the query changes the mark's version,
	// and the delete then fails.
	markKey := record.ChainMarkKey(sub, seg, chain)
	_, version, err := meta.Fetch[*record.ChainMark](ctx, s.Meta, markKey)
	if queue.Is(err, queue.KindNotFound) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if other, err := s.QueryLeaf(ctx, record.FirstLeaf(sub, seg, chain, 0)); err != nil || other != nil {
		return false, err
	}
	_, err = s.Meta.Apply(ctx, meta.Delete{Key: markKey, If: meta.At(version), Kind: meta.KindChainMark})
	if _, conflict := meta.AsConditionFailed(err); conflict {
		return false, nil
	}
	return err == nil, err
}

// PutLeafDue returns the op that marks a leaf, or its chain, as due at the given time.
func (s *Store) PutLeafDue(leaf *record.Cursor, at queue.Millis) meta.Op {
	return meta.Put{Record: record.NewLeafDue(leaf, at), Version: meta.NewVersion(s.IDs)}
}

// MaxDueLeaves is how many LeafDue records are read at once. It also limits how many leaves one request may read
// that are due but yield nothing for its response.
const MaxDueLeaves = 32
