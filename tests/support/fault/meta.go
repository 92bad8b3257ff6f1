package fault

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
)

// metaStore implements meta.Store.
type metaStore struct {
	inner meta.Store
	plan  *Plan
}

// Meta wraps store so that plan decides over its calls. Ops that make no sense, and so may have no
// name, are left to the store to refuse; they are no steps.
func Meta(store meta.Store, plan *Plan) meta.Store { return &metaStore{store, plan} }

// Get implements meta.Store.
func (s *metaStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	return run(ctx, s.plan, &Call{Op: "get", Key: key.String()}, func(ctx context.Context) (meta.Item, error) {
		return s.inner.Get(ctx, key)
	}, nil)
}

// GetAll implements meta.Store.
func (s *metaStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if driver.ValidateKeys(keys) != nil {
		return s.inner.GetAll(ctx, keys)
	}
	return run(ctx, s.plan, &Call{Op: "get all", Key: keys[0].String()}, func(ctx context.Context) ([]meta.Item, error) {
		return s.inner.GetAll(ctx, keys)
	}, nil)
}

// Query implements meta.Store.
func (s *metaStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	c := &Call{Op: "query", Key: q.PK + " [" + q.From + "," + q.To + ")"}
	return run(ctx, s.plan, c, func(ctx context.Context) (meta.Page, error) { return s.inner.Query(ctx, q) }, nil)
}

// Apply implements meta.Store.
func (s *metaStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if driver.ValidateOp(op) != nil {
		return s.inner.Apply(ctx, op)
	}
	c := &Call{Op: op.Name(), Key: op.Target().String(), Write: true}
	return run(ctx, s.plan, c, func(ctx context.Context) (meta.Result, error) { return s.inner.Apply(ctx, op) }, nil)
}

// Transact implements meta.Store.
func (s *metaStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if driver.ValidateTransaction(ops) != nil {
		return s.inner.Transact(ctx, ops)
	}
	c := &Call{Write: true}
	names, keys := make([]string, len(ops)), make([]string, len(ops))
	for i, op := range ops {
		names[i], keys[i] = op.Name(), op.Target().String()
		c.parts = append(c.parts, part{names[i], keys[i]}, part{"transact", keys[i]})
	}
	c.Op, c.Key = "transact ("+strings.Join(names, ", ")+")", strings.Join(keys, ", ")
	return run(ctx, s.plan, c, func(ctx context.Context) ([]meta.Result, error) { return s.inner.Transact(ctx, ops) }, nil)
}
