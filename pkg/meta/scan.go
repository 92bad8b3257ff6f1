package meta

import (
	"cmp"
	"context"
	"iter"
	"slices"
)

// All gives the records of a range with as many queries as it takes; Limit is per query, and 0 for MaxQueryLimit. After
// an error the iteration ends.
func All(ctx context.Context, s Store, q Range) iter.Seq2[Item, error] {
	q.Limit = cmp.Or(q.Limit, MaxQueryLimit)
	return func(yield func(Item, error) bool) {
		for {
			page, err := s.Query(ctx, q)
			if err != nil {
				yield(Item{}, err)
				return
			}
			for _, item := range page.Items {
				if !yield(item, nil) {
					return
				}
				if sk := item.Record.Key().SK; q.Reverse {
					q.To = sk
				} else {
					q.From = After(sk)
				}
			}
			if !page.More {
				return
			}
		}
	}
}

// GetEach is Store.GetAll for any number of things that have a key.
func GetEach[T any](ctx context.Context, s Store, things []T, key func(T) Key) ([]Item, error) {
	out := make([]Item, 0, len(things))
	for some := range slices.Chunk(things, MaxGetKeys) {
		keys := make([]Key, len(some))
		for i, one := range some {
			keys[i] = key(one)
		}
		items, err := s.GetAll(ctx, keys)
		if err != nil {
			return nil, err
		}
		out = append(out, items...)
	}
	return out, nil
}
