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

// Items gives the items of a range in order, page by page as they are asked for; a Limit of 0 means the largest pages. After
// an error the iteration ends.
func Items(ctx context.Context, s Store, q Range) iter.Seq2[*Item, error] {
	if q.Limit == 0 {
		q.Limit = MaxQueryLimit
	}
	return func(yield func(*Item, error) bool) {
		for {
			page, err := s.Query(ctx, q)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range page.Items {
				if !yield(&page.Items[i], nil) {
					return
				}
			}
			if !page.More || len(page.Items) == 0 {
				return
			}
			if last := page.Items[len(page.Items)-1].Record.Key().SK; q.Reverse {
				q.To = last
			} else {
				q.From = After(last)
			}
		}
	}
}

// Records gives the records of type T among the Items of a range.
func Records[T Record](ctx context.Context, s Store, q Range) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range Items(ctx, s, q) {
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			if r, ok := item.Record.(T); ok && !yield(r, nil) {
				return
			}
		}
	}
}
