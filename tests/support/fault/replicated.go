package fault

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Replicated is a metadata store with a synchronous standby that can be disconnected. From then on it behaves like a
// PostgreSQL primary whose waiting commits are terminated: each write takes effect and can be read, but has an unknown
// outcome and never reaches the standby.
type Replicated struct {
	meta.Store
	standby meta.Store

	mu sync.Mutex // guards the fields below, and gives both stores the same order of writes
	// writesLeft is how many more writes reach the standby. It is negative if all do.
	writesLeft int
	writes     int
	waits      int
}

// NewReplicated returns a store that reads from primary and writes to both stores.
func NewReplicated(primary, standby meta.Store) *Replicated {
	return &Replicated{Store: primary, standby: standby, writesLeft: -1}
}

// DisconnectAfter lets only the given number of further writes reach the standby.
func (r *Replicated) DisconnectAfter(writes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writesLeft = writes
}

// Writes returns how many writes were attempted.
func (r *Replicated) Writes() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.writes
}

// Waits returns how often a barrier was awaited.
func (r *Replicated) Waits() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.waits
}

// Apply implements meta.Store.
func (r *Replicated) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	return replicate(r, func(s meta.Store) (meta.Result, error) { return s.Apply(ctx, op) })
}

// Transact implements meta.Store.
func (r *Replicated) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	return replicate(r, func(s meta.Store) ([]meta.Result, error) { return s.Transact(ctx, ops) })
}

func replicate[T any](r *Replicated, write func(meta.Store) (T, error)) (T, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes++
	result, err := write(r.Store)
	if r.writesLeft != 0 {
		r.writesLeft--
		_, _ = write(r.standby) // it has the same records, and so the same result
		return result, err
	}
	var none T
	if err != nil {
		return none, &queue.Error{Op: "write", Kind: queue.KindUnavailable, Message: "the standby does not respond"}
	}
	return none, errNotReplicated()
}

// Barrier implements meta.Store.
func (r *Replicated) Barrier() meta.Barrier {
	return func(context.Context) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.waits++
		if r.writesLeft == 0 {
			return errNotReplicated()
		}
		return nil
	}
}

func errNotReplicated() error {
	return &queue.Error{Op: "write", Kind: queue.KindOutcomeUnknown, Message: "the standby does not respond"}
}
