package consume

import (
	"context"
	"slices"
)

type reserveKey struct{}

// Reserve asks for the memory of n bytes of bodies.
type Reserve func(ctx context.Context, n int64) error

// WithReserve has the calls under the context that it returns ask for memory before they read bodies. If that fails so does
// the call; what it has claimed is given back, and the delivery does not count.
func WithReserve(ctx context.Context, reserve Reserve) context.Context {
	return context.WithValue(ctx, reserveKey{}, reserve)
}

// reserve asks for the memory of all bodies that the answer will hold.
func (s *Service) reserve(ctx context.Context, all []*fetched, byReference bool) error {
	reserve, _ := ctx.Value(reserveKey{}).(Reserve)
	if reserve == nil || byReference && !slices.ContainsFunc(all, func(f *fetched) bool { return f.inline }) {
		return nil
	}
	var n int64
	for _, f := range all {
		if f.run.bytes <= s.MaxInlineBytes && (!byReference || f.inline) {
			n += f.run.bytes
		}
	}
	return reserve(ctx, n)
}
