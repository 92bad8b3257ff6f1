package cursors

import (
	"context"
	"slices"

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
	store *Store
	sub   queue.SubscriptionID
	seg   queue.SegmentID
	// marks has the sort keys of all marks before the range unlisted.
	marks    map[string]bool
	unlisted meta.Range
}

// NewChainFinder returns a ChainFinder that has read nothing yet.
func (s *Store) NewChainFinder(sub queue.SubscriptionID, seg queue.SegmentID) *ChainFinder {
	first, last := record.ChainMarkKey(sub, seg, record.ChainOf(0)), record.ChainMarkKey(sub, seg, record.ChainOf(^uint64(0)))
	return &ChainFinder{
		store: s, sub: sub, seg: seg, marks: make(map[string]bool),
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
