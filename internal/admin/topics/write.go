package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxCommitAttempts lets a few hundred processes change one topic's record at the same time: one of them succeeds in
// each round of a read and a write. With the backoff, all attempts take up to about 20 s.
const maxCommitAttempts = 100

// commit atomically writes the ops that plan returns, if any. It plans again if a condition fails or plan returns
// errTornRead. The first op should be a conditional put, which lets meta.Commit resolve an unknown outcome.
//
// Within a process, commits for the same name run one at a time.
func (s *Service) commit(ctx context.Context, name string, plan func() ([]meta.Op, error)) error {
	unlock, err := s.commits.Lock(ctx, name)
	if err != nil {
		return catalog.CanceledError(ctx, name)
	}
	defer unlock()
	return meta.Retry(ctx, s.ids, name, maxCommitAttempts, func() error {
		defer s.catalog.Invalidate(name)
		ops, err := plan()
		if err != nil || len(ops) == 0 {
			return err
		}
		defer s.invalidateWritten(ops) // name may be a link whose topic the cache does not know
		return s.transact(ctx, ops...)
	})
}

// invalidateWritten invalidates the topics whose records are the targets of ops.
func (s *Service) invalidateWritten(ops []meta.Op) {
	for _, op := range ops {
		if id, ok := record.TopicOfPK(op.Target().PK); ok {
			s.catalog.InvalidateID(id)
		}
	}
}

// transact is meta.Commit, except that a single op is also written as a transaction.
func (s *Service) transact(ctx context.Context, ops ...meta.Op) error {
	return meta.Commit(ctx, transactOnly{s.meta}, ops...)
}

type transactOnly struct{ meta.Store }

// Apply implements meta.Store with a transaction of one op.
func (s transactOnly) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	results, err := s.Transact(ctx, []meta.Op{op})
	if err != nil {
		return meta.Result{}, err
	}
	return results[0], nil
}

// putAt returns a put that replaces the given version of a record.
func (s *Service) putAt(r meta.Record, version meta.Version) meta.Put {
	return meta.Put{Record: r, If: meta.At(version), Version: meta.NewVersion(s.ids)}
}

// putNew returns a put that creates a record. Without its condition, a duplicate of the put that arrives late could,
// for example, replace a head that has messages by an empty one.
func (s *Service) putNew(r meta.Record) meta.Put {
	return meta.Put{Record: r, If: meta.Absent(), Version: meta.NewVersion(s.ids)}
}

// applyIdempotent repeats an idempotent op until its outcome is known. It is for ops that write no version, whose
// outcome meta.Commit cannot resolve.
func (s *Service) applyIdempotent(ctx context.Context, op meta.Op) error {
	resent, err := meta.Resend(maxAttempts, func() error {
		_, err := s.meta.Apply(ctx, op)
		return err
	})
	return queue.Unsure(err, resent)
}

// propagate makes a change of a topic visible. It invalidates the local cache. With several
// processes it then sleeps for one cache TTL, so that all their cached Maps have expired.
func (s *Service) propagate(ctx context.Context, m *catalog.Map) error {
	s.catalog.Invalidate(m.Name)
	if !s.waitForCaches {
		return nil
	}
	return queue.Unsure(sleep(ctx, m.Name, s.after(catalog.CacheTTL)), true)
}

// awaitInvalidation delays the response to a change until the other processes have dropped the old Map, because the
// client's next request may go to any of them. If the relay does not work, that takes one cache TTL. Unlike propagate it
// can miss a process that is just reconnecting, and it does not wait where there is no relay.
//
// Creations need not call it: a request that does not find a topic or subscription in the cache reads the store.
func (s *Service) awaitInvalidation(ctx context.Context) {
	if s.delivered == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catalog.CacheTTL)
	defer cancel()
	select {
	case <-s.delivered():
	case <-ctx.Done(): // the change has succeeded in any case
	}
}

func sleep(ctx context.Context, name string, until <-chan time.Time) error {
	select {
	case <-until:
		return nil
	case <-ctx.Done():
		return catalog.CanceledError(ctx, name)
	}
}

// runHook calls an optional callback.
func runHook[T any](hook func(T) error, value T) error {
	if hook == nil {
		return nil
	}
	return hook(value)
}
