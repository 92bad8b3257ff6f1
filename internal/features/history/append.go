package history

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// RecordPrimary returns the store through which the process must append. It sets Append.Primary in every append while the
// service is Enabled, and remembers which offsets the appends have made durable.
//
// Right after the level was raised, some processes do not record the primary yet. Their messages count towards the head's
// last entry. That is either this primary's or the zero entry, because a process reads the level anew on each primary.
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
	op, err := r.withPrimary(ctx, op)
	if err != nil {
		return meta.Result{}, err
	}
	return r.Store.Apply(ctx, op)
}

// Transact implements meta.Store.
func (r *primaryRecorder) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	ops = slices.Clone(ops)
	for i := range ops {
		var err error
		if ops[i], err = r.withPrimary(ctx, ops[i]); err != nil {
			return nil, err
		}
	}
	return r.Store.Transact(ctx, ops)
}

func (r *primaryRecorder) withPrimary(ctx context.Context, op meta.Op) (meta.Op, error) {
	a, isAppend := op.(record.Append)
	if !isAppend {
		return op, nil
	}
	if enabled, err := r.history.Enabled(ctx, ""); !enabled {
		return op, err
	}
	a.Primary = r.history.primary
	return a, nil
}
