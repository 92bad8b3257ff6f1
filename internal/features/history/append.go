package history

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// RecordPrimary returns the store through which the process must append. It sets Append.Primary in every append,
// and remembers which offsets the appends have made durable.
func (s *Service) RecordPrimary() meta.Store {
	if !s.CanFailOver() {
		return s.meta
	}
	return &primaryRecorder{Store: meta.Observe(s.meta, meta.Listener{AfterWrite: s.noteWrite}), history: s}
}

type primaryRecorder struct {
	meta.Store
	history *Service
}

// Apply implements meta.Store.
func (r *primaryRecorder) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	return r.Store.Apply(ctx, r.withPrimary(op))
}

// Transact implements meta.Store.
func (r *primaryRecorder) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	ops = slices.Clone(ops)
	for i := range ops {
		ops[i] = r.withPrimary(ops[i])
	}
	return r.Store.Transact(ctx, ops)
}

func (r *primaryRecorder) withPrimary(op meta.Op) meta.Op {
	a, isAppend := op.(record.Append)
	if !isAppend {
		return op
	}
	a.Primary = r.history.primary
	return a
}
