package bucketowner

import "context"

// Protect makes this store the chosen one if the gate is unprotected. Unlike TakeOver it never replaces a token, so of two stores
// that call it at once, only one is chosen. It returns the resulting status, and may be repeated.
func (g *Gate) Protect(ctx context.Context) (Status, error) {
	if status, err := g.Check(ctx); err != nil || status.State != StateUnprotected {
		return status, err
	}
	_, err := g.update(ctx, func(ctx context.Context, v *view) error {
		if v.latest != nil {
			return nil
		}
		return g.choose(ctx, v, 0)
	})
	if err != nil {
		return Status{}, err
	}
	return g.Check(ctx) // a published token may not be the latest: see publish
}
