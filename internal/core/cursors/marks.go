package cursors

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// marksPerReadUnit is about how many marks a DynamoDB query returns for the price of looking up one, whether that exists or not.
	marksPerReadUnit = 16
	// maxListedMarks limits the marks of one query.
	maxListedMarks = 1000
)

// ChainFinder finds out which keys have a chain in one cursor. It remembers what it has listed, so it must be created after the
// first record was read, and serves only that state of the record.
//
// With Deps.TuneForDynamoDB it lists the marks, and looks up only those beyond the end of the list. Otherwise a single chain would
// make every scanned key cost a read unit, of which a partition key has 3,000 a second.
type ChainFinder struct {
	// Remembers makes the process keep the results of Count; see RememberedCount.
	Remembers bool

	store *Store
	sub   queue.SubscriptionID
	seg   queue.SegmentID
	// marks has the sort keys of all marks before the range unlisted.
	marks    map[string]bool
	unlisted meta.Range
	// counts has the results of CountInChain.
	counts map[record.Chain]int
}

// NewChainFinder returns a ChainFinder that has read nothing yet.
func (s *Store) NewChainFinder(sub queue.SubscriptionID, seg queue.SegmentID) *ChainFinder {
	first, last := record.ChainMarkKey(sub, seg, record.ChainOf(0)), record.ChainMarkKey(sub, seg, record.ChainOf(^uint64(0)))
	return &ChainFinder{
		store: s, sub: sub, seg: seg, marks: make(map[string]bool), counts: make(map[record.Chain]int),
		unlisted: meta.Range{PK: first.PK, From: first.SK, To: meta.After(last.SK), IncludeDamaged: true},
	}
}

// Existing returns those of the given distinct chains that have a mark, in any order.
func (f *ChainFinder) Existing(ctx context.Context, chains []record.Chain) (existing []record.Chain, _ error) {
	if f.store.TuneForDynamoDB && len(chains) > 0 && f.unlisted.From != f.unlisted.To {
		if err := f.list(ctx, min(marksPerReadUnit*len(chains), maxListedMarks)); err != nil {
			return nil, err
		}
	}
	var lookups []meta.Key
	for _, chain := range chains {
		if key := record.ChainMarkKey(f.sub, f.seg, chain); key.SK >= f.unlisted.From {
			lookups = append(lookups, key)
		} else if f.marks[key.SK] {
			existing = append(existing, chain)
		}
	}
	for keys := range slices.Chunk(lookups, meta.MaxGetKeys) {
		items, err := f.store.Meta.GetAll(ctx, keys)
		if err != nil {
			return nil, err
		}
		for i := range items {
			if mark, ok := items[i].Record.(*record.ChainMark); ok {
				existing = append(existing, mark.Chain)
			}
		}
	}
	return existing, nil
}

// list reads the next marks. A damaged mark counts too, because only its key is needed.
func (f *ChainFinder) list(ctx context.Context, limit int) error {
	f.unlisted.Limit = limit
	page, err := f.store.Meta.Query(ctx, f.unlisted)
	if err != nil {
		return err
	}
	for i := range page.Items {
		sk := page.Items[i].Record.Key().SK
		f.marks[sk], f.unlisted.From = true, meta.After(sk)
	}
	if !page.More {
		f.unlisted.From = f.unlisted.To
	}
	return nil
}

// Count returns the result of CountInChain for each of the given chains.
func (f *ChainFinder) Count(ctx context.Context, sub *record.Subscription, chains []record.Chain) ([]int, error) {
	counts, err := parallel.Map(chains, func(chain record.Chain) (int, error) {
		if n, ok := f.counts[chain]; ok {
			return n, nil
		}
		return f.readCount(ctx, sub, chain)
	})
	if err != nil {
		return nil, err
	}
	for i, chain := range chains {
		f.counts[chain] = counts[i]
	}
	return counts, nil
}

// ChainFinders lets the scans of one attempt on a first record share their ChainFinders. The zero value is ready for use.
//
// That is safe only while nothing but a split of the first record adds to a chain, which with ordering excludes cursors that have distributed
// messages. Whatever else has happened to a chain since it was counted has left it with fewer unfinished messages.
type ChainFinders struct {
	leaves    record.Leaves
	bySegment map[queue.SegmentID]*ChainFinder
}

// For returns the finder for a scan of the given state of the first record. seg is that record's segment, or one of its ancestors.
// distributed reports whether the record's cursor has distributed messages.
func (all *ChainFinders) For(s *Store, sub *record.Subscription, first *record.Cursor, seg queue.SegmentID, distributed bool) *ChainFinder {
	if sub.OrderedByKey() && (distributed || seg != first.Segment || !sub.Policy().Dispatched) { // a dispatcher scans once for each call
		return s.NewChainFinder(sub.ID, seg)
	}
	if all.bySegment == nil || all.leaves != first.Leaves {
		all.leaves, all.bySegment = first.Leaves, make(map[queue.SegmentID]*ChainFinder)
	}
	if all.bySegment[seg] == nil {
		all.bySegment[seg] = s.NewChainFinder(sub.ID, seg)
	}
	return all.bySegment[seg]
}
