package cursors

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// This file writes many records of a cursor with few commits.

// maxSharedConflicts is how many failed conditions WriteAll removes from a transaction before it writes the ops separately.
// More suggest that another process has done the same work, and each would cost another attempt.
const maxSharedConflicts = 3

// WriteAll writes independent ops on distinct records, and returns a result or an error for each. The ops share transactions, unless
// Deps.TuneForDynamoDB is set. A failed condition affects only its own op.
func (s *Store) WriteAll(ctx context.Context, ops []meta.Op) ([]meta.Result, []error) {
	return s.writeGroups(ctx, slices.Collect(slices.Chunk(ops, 1)))
}

// WriteAtomically writes ops, in a transaction if there are several, and returns the result of the first.
func (s *Store) WriteAtomically(ctx context.Context, ops []meta.Op) (meta.Result, error) {
	results, err := s.transact(ctx, ops)
	if err != nil {
		return meta.Result{}, err
	}
	return results[0], nil
}

// transact spares a single op the cost of a transaction.
func (s *Store) transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if len(ops) > 1 {
		return s.Meta.Transact(ctx, ops)
	}
	result, err := s.Meta.Apply(ctx, ops[0])
	return []meta.Result{result}, err
}

// writeGroups is WriteAll for groups of ops that are each atomic, and returns the result of each group's first op. The other ops
// must be unconditional, and those on the same record interchangeable.
func (s *Store) writeGroups(ctx context.Context, groups [][]meta.Op) ([]meta.Result, []error) {
	results, errs := make([]meta.Result, len(groups)), make([]error, len(groups))
	for lo := 0; lo < len(groups); {
		hi := lo
		for ops := 0; hi < len(groups) && ops+len(groups[hi]) <= meta.MaxTransactOps; hi++ {
			ops += len(groups[hi])
		}
		s.writeTogether(ctx, groups[lo:hi], results[lo:hi], errs[lo:hi])
		lo = hi
	}
	return results, errs
}

func (s *Store) writeTogether(ctx context.Context, groups [][]meta.Op, results []meta.Result, errs []error) {
	groups = slices.Clone(groups) // shrinks with pending
	pending := make([]int, len(groups))
	for i := range pending {
		pending[i] = i
	}
	for conflicts := 0; !s.TuneForDynamoDB && len(pending) > 1 && conflicts < maxSharedConflicts; conflicts++ {
		written, err := s.Meta.Transact(ctx, joinGroups(groups))
		failed, conflict := meta.AsConditionFailed(err)
		if !conflict {
			for i, group := range pending {
				errs[group] = err
				if err == nil {
					results[group] = written[i]
				}
			}
			return
		}
		errs[pending[failed.Index]] = err
		groups, pending = slices.Delete(groups, failed.Index, failed.Index+1), slices.Delete(pending, failed.Index, failed.Index+1)
	}
	parallel.For(len(pending), func(i int) { results[pending[i]], errs[pending[i]] = s.WriteAtomically(ctx, groups[i]) })
}

// joinGroups returns the first op of each group, followed by the other ops, each record's only once.
func joinGroups(groups [][]meta.Op) []meta.Op {
	ops := make([]meta.Op, len(groups))
	for i, group := range groups {
		ops[i] = group[0]
		for _, op := range group[1:] {
			key := op.Target()
			if !slices.ContainsFunc(ops[len(groups):], func(other meta.Op) bool { return other.Target() == key }) {
				ops = append(ops, op)
			}
		}
	}
	return ops
}

// FirstFailure returns the first error that is not a failed condition.
func FirstFailure(errs []error) error {
	for _, err := range errs {
		if _, conflict := meta.AsConditionFailed(err); err != nil && !conflict {
			return err
		}
	}
	return nil
}
