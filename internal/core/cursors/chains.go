package cursors

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ChainUpdate is the maintenance that a key's chain needs after a claim or an ack.
type ChainUpdate struct {
	Chain record.Chain
	// Finished are the leaves whose messages are all done.
	Finished []*record.Cursor
	// MayBeEmpty is set if the chain is not known to have any other leaf.
	MayBeEmpty bool
	// DueAt is the time of the chain's new LeafDue. An empty chain gets none.
	DueAt queue.Millis
	// Replaces are the LeafDue records that the caller read before it read the chain.
	Replaces []meta.Item
}

// UpdateChains maintains distinct chains of one cursor, in shared transactions. It deletes
// finished leaves and the marks of empty chains, and moves the other chains in the index. After a failure, the old LeafDue
// records lead a claim to the chains again.
//
// It returns the deletes of those old records, for the caller to write. They cannot share a transaction with the puts: a reader
// may see only a part of a transaction, and takes an empty index as proof that all leaves are done.
func (s *Store) UpdateChains(
	ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID, updates []ChainUpdate,
) (replaced []meta.Op, _ error) {
	var ops []meta.Op
	var mayBeEmpty []ChainUpdate
	// replace removes a chain's old records from the index, except for one that its new record overwrites.
	replace := func(u ChainUpdate, overwritten meta.Key) {
		for _, item := range u.Replaces {
			if key := item.Record.Key(); key != overwritten {
				// A record that has been put again stays, because it stands for messages that became due after the chain was read.
				replaced = append(replaced, meta.Delete{Key: key, If: meta.At(item.Version), Kind: meta.KindLeafDue})
			}
		}
	}
	move := func(u ChainUpdate) meta.Op {
		due := &record.LeafDue{Subscription: sub, Segment: seg, At: u.DueAt, Leaf: string(u.Chain)}
		replace(u, due.Key())
		return meta.Put{Record: due, Version: meta.NewVersion(s.IDs)}
	}
	for _, u := range updates {
		for _, leaf := range u.Finished {
			ops = append(ops, deleteLeaf(leaf))
		}
		if u.MayBeEmpty {
			mayBeEmpty = append(mayBeEmpty, u)
		} else {
			ops = append(ops, move(u))
		}
	}
	_, errs := s.WriteAll(ctx, ops)
	if err := FirstFailure(errs); err != nil {
		return nil, err
	}

	for chains := range slices.Chunk(mayBeEmpty, meta.MaxGetKeys) {
		marks, hasLeaves, err := s.readMarks(ctx, sub, seg, chains)
		if err != nil {
			return nil, err
		}
		ops = nil
		var written []ChainUpdate
		for i, u := range chains {
			switch {
			case marks[i].Record == nil:
				replace(u, meta.Key{})
				continue
			case hasLeaves[i]:
				ops = append(ops, move(u))
			default:
				ops = append(ops, meta.Delete{Key: marks[i].Record.Key(), If: meta.At(marks[i].Version), Kind: meta.KindChainMark})
			}
			written = append(written, u)
		}
		_, errs := s.WriteAll(ctx, ops)
		if err := FirstFailure(errs); err != nil {
			return nil, err
		}
		for i, op := range ops {
			if _, deletedMark := op.(meta.Delete); deletedMark && errs[i] == nil {
				replace(written[i], meta.Key{})
			}
		}
	}
	return replaced, nil
}

// readMarks reads the marks of chains, and then whether those with a mark have leaves. A leaf that is added afterwards
// changes the version of its mark.
func (s *Store) readMarks(
	ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID, chains []ChainUpdate,
) (marks []meta.Item, hasLeaves []bool, err error) {
	marks, err = meta.GetEach(ctx, s.Meta, chains, func(u ChainUpdate) meta.Key { return record.ChainMarkKey(sub, seg, u.Chain) })
	if err != nil {
		return nil, nil, err
	}
	hasLeaves, errs := make([]bool, len(chains)), make([]error, len(chains))
	parallel.For(len(chains), func(i int) {
		if marks[i].Record != nil {
			leaf, err := s.QueryLeaf(ctx, record.FirstLeaf(sub, seg, chains[i].Chain, 0))
			hasLeaves[i], errs[i] = leaf != nil, err
		}
	})
	return marks, hasLeaves, cmp.Or(errs...)
}

// maxLeavesAhead limits the leaves of one query of a ChainReader.
const maxLeavesAhead = 64

// ChainReader reads the leaves of a chain in order. Under steady sends each has only a message or two, so it reads as many at once as
// the key's window probably covers.
type ChainReader struct {
	store *Store
	sub   *record.Subscription
	seg   queue.SegmentID
	chain record.Chain
	// last is the leaf that Next has returned last, and ahead are those that follow it. ended is set if no others do.
	last  *record.Cursor
	ahead []meta.Item
	ended bool
}

// NewChainReader returns a reader that begins with the chain's first leaf.
func (s *Store) NewChainReader(sub *record.Subscription, seg queue.SegmentID, chain record.Chain) *ChainReader {
	return &ChainReader{store: s, sub: sub, seg: seg, chain: chain}
}

// After makes a new reader begin after a leaf.
func (r *ChainReader) After(leaf *record.Cursor) *ChainReader {
	r.last = leaf
	return r
}

// Next returns the next leaf, or nil. wanted is how many more unfinished messages the caller will look at.
func (r *ChainReader) Next(ctx context.Context, wanted int) (*record.Cursor, error) {
	if len(r.ahead) == 0 && !r.ended {
		q := record.FirstLeaf(r.sub.ID, r.seg, r.chain, 0)
		if r.last != nil {
			q = record.FirstLeaf(r.sub.ID, r.seg, r.chain, r.last.LeafRange().Hi)
			q.Limit = min((wanted-1)/max(1, WindowShare(r.sub, r.last))+1, maxLeavesAhead)
		}
		page, err := r.store.Meta.Query(ctx, q)
		if err != nil {
			return nil, err
		}
		r.ahead, r.ended = page.Items, !page.More
	}
	if len(r.ahead) == 0 {
		return nil, nil //nolint:nilnil // the chain ends
	}
	r.last, _ = r.ahead[0].Record.(*record.Cursor)
	r.ahead = r.ahead[1:]
	return r.last, nil
}

// DueWithin returns when a key's leaf is due, ignoring the retries after its first n unfinished messages, which are
// blocked.
func DueWithin(sub *record.Subscription, leaf *record.Cursor, n int) queue.Millis {
	unblocked := *leaf
	for _, r := range UnfinishedIn(leaf) {
		if r.Len() >= n {
			end := r.Lo + queue.Offset(n)
			unblocked.Retries = slices.DeleteFunc(slices.Clone(leaf.Retries), func(retry record.Retry) bool { return retry.Lo >= end })
			break
		}
		n -= r.Len()
	}
	return unblocked.Due(sub)
}
