package blob

import (
	"context"
	"iter"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Pages yields the listing of each prefix in turn, one call of List at a time. A page may be empty. An error ends the listing.
func Pages(ctx context.Context, s Store, prefixes ...string) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		for _, prefix := range prefixes {
			for page := (Page{More: true}); page.More; {
				var err error
				page, err = s.List(ctx, prefix, page.Next(), queue.MaxPageSize)
				if !yield(page, err) || err != nil {
					return
				}
			}
		}
	}
}

// Objects yields the objects of Pages.
func Objects(ctx context.Context, s Store, prefixes ...string) iter.Seq2[Info, error] {
	return func(yield func(Info, error) bool) {
		for page, err := range Pages(ctx, s, prefixes...) {
			if err != nil {
				yield(Info{}, err)
				return
			}
			for _, info := range page.Objects {
				if !yield(info, nil) {
					return
				}
			}
		}
	}
}

// Keys returns the keys of the page's objects.
func (p Page) Keys() []string {
	keys := make([]string, len(p.Objects))
	for i, info := range p.Objects {
		keys[i] = info.Key
	}
	return keys
}
