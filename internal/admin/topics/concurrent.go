package topics

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// forEach calls do with each element and its index, at most limit calls at a time, and returns the first error. Unlike in
// parallel.Try, that error cancels the context of the other calls, so that a request with thousands of elements fails quickly.
func forEach[T any](ctx context.Context, limit int, elements []T, do func(context.Context, int, T) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	for i, element := range elements {
		g.Go(func() error { return do(ctx, i, element) })
	}
	return g.Wait()
}
