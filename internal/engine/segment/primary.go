package segment

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RecordPrimary returns a store that sets Append.Primary in every append, once the format level allows that. The given
// store must be bound to that primary. A store that cannot fail over has a zero ID, and is returned as it is.
//
// Right after the level was raised, some processes do not record the primary yet. Their messages count towards the head's
// last entry. That is either this primary's or the zero entry, because a process reads the level anew on each primary.
func RecordPrimary(store meta.Store, id primary.ID, clock queue.Clock) meta.Store {
	if id == (primary.ID{}) {
		return store
	}
	return &primaryRecorder{Store: store, id: id, clock: clock}
}

type primaryRecorder struct {
	meta.Store
	id    primary.ID
	clock queue.Clock
	level record.FormatLevelCache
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
	level, err := r.level.Get(ctx, r.Store, r.clock())
	if err != nil || level < record.FormatFailover {
		return op, err
	}
	a.Primary = r.id
	return a, nil
}
