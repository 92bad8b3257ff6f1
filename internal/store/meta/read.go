package meta

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fetch reads the record under key and returns it with its version. It returns KindNotFound if the record does not
// exist, and KindCorrupt if its type is not T.
func Fetch[T Record](ctx context.Context, s Store, key Key) (T, Version, error) {
	var none T
	item, err := s.Get(ctx, key)
	if err != nil {
		return none, 0, err
	}
	rec, ok := item.Record.(T)
	if !ok {
		return none, 0, &queue.Error{
			Op: "load record", Subject: key.String(), Kind: queue.KindCorrupt, Message: "the key holds a record of another kind",
		}
	}
	return rec, item.Version, nil
}

// GetEach reads one record for each element, with as many calls of Store.GetAll as it takes.
func GetEach[T any](ctx context.Context, s Store, elements []T, key func(T) Key) ([]Item, error) {
	out := make([]Item, 0, len(elements))
	for chunk := range slices.Chunk(elements, MaxGetKeys) {
		keys := make([]Key, len(chunk))
		for i, element := range chunk {
			keys[i] = key(element)
		}
		items, err := s.GetAll(ctx, keys)
		if err != nil {
			return nil, err
		}
		out = append(out, items...)
	}
	return out, nil
}

// Items iterates over the items of a range, and queries each page only when it is needed. q.Limit is the page size; 0
// means MaxQueryLimit. The iteration ends after an error. Without q.IncludeDamaged, a damaged record is an error once the
// iteration reaches it.
func Items(ctx context.Context, s Store, q Range) iter.Seq2[*Item, error] {
	strict := !q.IncludeDamaged
	q.Limit, q.IncludeDamaged = cmp.Or(q.Limit, MaxQueryLimit), true
	return func(yield func(*Item, error) bool) {
		for {
			page, err := s.Query(ctx, q)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range page.Items {
				if d, damaged := page.Items[i].Record.(*Damaged); damaged && strict {
					yield(nil, d.Corrupt())
					return
				}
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

// Records is like Items, but yields only the records of type T. With q.IncludeDamaged it therefore skips damaged records.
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

// ScanAll iterates over all records of a store. The iteration ends after an error.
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

// GetDistinct is GetEach for keys that may repeat. It reads each of them once.
func GetDistinct(ctx context.Context, s Store, keys []Key) (map[Key]Item, error) {
	byKey := make(map[Key]Item)
	var distinct []Key
	for _, key := range keys {
		if _, seen := byKey[key]; !seen {
			byKey[key] = Item{}
			distinct = append(distinct, key)
		}
	}
	items, err := GetEach(ctx, s, distinct, func(key Key) Key { return key })
	if err != nil {
		return nil, err
	}
	for i, key := range distinct {
		byKey[key] = items[i]
	}
	return byKey, nil
}
