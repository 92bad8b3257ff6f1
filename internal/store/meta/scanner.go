package meta

import (
	"context"
	"iter"
)

// Scanner reads all records of a store, whatever their partitions, for checks of the whole. It is no part of Store: nothing that
// serves a call may need it.
type Scanner interface {
	// Scan gives records after a key, the zero Key for the first ones. Those of one partition come together, in the order of their
	// sort keys, but payload records in any order. What changes meanwhile may be missed, or seen twice. Fewer records than limit do
	// not mean the end: more does.
	Scan(ctx context.Context, after Key, limit int) (found []Scanned, more bool, err error)
}

// Scanned is a record of a Scan, or why it cannot be decoded.
type Scanned struct {
	Key Key
	Item
	Err error
}

// ScanAll gives all records that a Scanner finds. After an error the iteration ends.
func ScanAll(ctx context.Context, s Scanner) iter.Seq2[*Scanned, error] {
	return func(yield func(*Scanned, error) bool) {
		var after Key
		for {
			found, more, err := s.Scan(ctx, after, MaxQueryLimit)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range found {
				if !yield(&found[i], nil) {
					return
				}
				after = found[i].Key
			}
			if !more {
				return
			}
		}
	}
}
