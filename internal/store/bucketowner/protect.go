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

// SignOfCopy returns a clause with evidence that the store is a copy, or "" if it has none. It reads who has last called Maintain,
// so a copy with running servers has none, and an original whose servers are stopped has some.
func (g *Gate) SignOfCopy(ctx context.Context) (string, error) {
	switch l, err := readLedger(ctx, g.stores.Meta); {
	case err != nil:
		return "", err
	case l.CheckedAt == 0:
		return "no server or compactor of this version has run on it", nil
	case l.CheckedBy.Name != g.stores.Identity.Name:
		return "it was restored or copied, and no server or compactor has run on it since", nil
	case g.elapsed(l.CheckedAt, 2*RotationInterval):
		return "no server or compactor has run on it lately", nil
	}
	return "", nil
}
