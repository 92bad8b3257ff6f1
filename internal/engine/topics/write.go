package topics

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxCommitTries lets some hundred processes change the record of one topic at once: one of them succeeds in the time
// that it takes to read the topic and write twice. With the waits they take up to 20 s.
const maxCommitTries = 100

// commit carries out the transaction that plan works out, if there is anything to do. It plans again, after a random wait, if
// another process was faster or plan returns errTornRead. The first op should be a put, by which putAll recognises the outcome.
// Calls of one process for one name come one after another.
func (s *Service) commit(ctx context.Context, op, name string, plan func() ([]meta.Op, error)) error {
	unlock, err := s.commits.Lock(ctx, name)
	if err != nil {
		return canceledError(ctx, name)
	}
	defer unlock()
	wait := queue.Backoff{First: 5 * time.Millisecond, Last: 250 * time.Millisecond}
	for n := range maxCommitTries {
		if n > 0 && wait.Wait(ctx, n-1, s.ids.Jitter) != nil {
			return canceledError(ctx, name)
		}
		ops, err := plan()
		if err == nil && len(ops) > 0 {
			err = s.putAll(ctx, ops)
		}
		if s.cache.invalidate(name); !isTaken(err) && !errors.Is(err, errTornRead) {
			return err
		}
	}
	return contentionError(op, name, false)
}

func (s *Service) putAt(r meta.Record, version meta.Version) meta.Put {
	return meta.Put{Record: r, If: meta.At(version), Version: meta.NewVersion(s.ids)}
}

func (s *Service) putNew(r meta.Record) meta.Put {
	return meta.Put{Record: r, If: meta.Absent(), Version: meta.NewVersion(s.ids)}
}

// putAll puts new records in one transaction. If the outcome is unknown, it looks for the first record: ids are random, so
// if it exists, the transaction took effect. The puts must be conditional, or a delayed request could
// replace a head that has messages by an empty one. Records that are put once (meta.NoResend) are not tried again: the first
// request could arrive after the record of the second one was used up.
func (s *Service) putAll(ctx context.Context, ops []meta.Op) error {
	unknown := false
	for range maxAttempts {
		_, err := s.meta.Transact(ctx, ops)
		if !queue.Is(err, queue.KindOutcomeUnknown) {
			r, refused := meta.AsConditionFailed(err)
			switch {
			case refused && isOwn(ops[r.Index], r.Current):
				return nil
			case refused && unknown:
				// The attempt without an answer may have succeeded and been undone since, or may still take effect.
				return &queue.Error{
					Op: "put records", Subject: ops[0].Target().String(), Kind: queue.KindOutcomeUnknown, Err: err,
					Message: "an earlier attempt may have taken effect, and its result was changed since",
				}
			}
			return queue.Unsure(err, unknown)
		}
		unknown = true
		item, rerr := s.meta.Get(ctx, ops[0].Target())
		if rerr == nil && isOwn(ops[0], &item) {
			return nil
		}
		if rerr != nil && !queue.Is(rerr, queue.KindNotFound) || meta.NoResend(ops[0]) {
			return err
		}
	}
	return contentionError("put records", ops[0].Target().String(), unknown)
}

// isTaken reports whether a write was refused because of another one, and certainly had no effect: an error of KindOutcomeUnknown
// may have a refusal as its cause.
func isTaken(err error) bool {
	_, refused := meta.AsConditionFailed(err)
	return refused && !queue.Is(err, queue.KindOutcomeUnknown)
}

// isOwn reports whether a record was written by this put.
func isOwn(op meta.Op, found *meta.Item) bool {
	put, ok := op.(meta.Put)
	return ok && found != nil && found.Version == put.Version
}

// swap updates a record by compare-and-swap. change may be called several times; it must not modify the record that it is
// given, and returns it if there is nothing to write. If the outcome of a write is unknown, the version of the
// record tells whether it took effect. Ops beside, if any, go into the same transaction.
func swap[T meta.Record](ctx context.Context, s *Service, key meta.Key, change func(T) (T, error), extra ...meta.Op) (T, error) {
	var zero T
	var mine meta.Version
	var written T
	unknown := false
	for range maxAttempts {
		old, version, err := meta.Fetch[T](ctx, s.meta, key)
		if err != nil {
			return zero, queue.Unsure(err, unknown)
		}
		if mine != 0 && version == mine {
			return written, nil
		}
		next, err := change(old)
		if err != nil {
			return zero, queue.Unsure(err, unknown)
		}
		if meta.Record(next) == meta.Record(old) {
			return old, nil
		}
		mine, written = meta.NewVersion(s.ids), next
		put := meta.Put{Record: next, If: meta.At(version), Version: mine}
		if len(extra) == 0 {
			_, err = s.meta.Apply(ctx, put)
		} else {
			_, err = s.meta.Transact(ctx, append([]meta.Op{put}, extra...))
		}
		switch r, refused := meta.AsConditionFailed(err); {
		case err == nil:
			return next, nil
		case refused && r.Current != nil && r.Current.Version == mine:
			// The store's client has retried a write that had succeeded.
			return next, nil
		case refused, queue.Is(err, queue.KindOutcomeUnknown):
			// The next round reads the record again and compares versions.
			unknown = unknown || !isTaken(err)
		default:
			return zero, queue.Unsure(err, unknown)
		}
	}
	return zero, contentionError("update record", key.String(), unknown)
}

// sure repeats an op, which must be idempotent, until its outcome is known.
func (s *Service) sure(ctx context.Context, op meta.Op) error {
	unknown := false
	for range maxAttempts {
		_, err := s.meta.Apply(ctx, op)
		if !queue.Is(err, queue.KindOutcomeUnknown) {
			return queue.Unsure(err, unknown)
		}
		unknown = true
	}
	return contentionError("write record", op.Target().String(), true)
}

// propagate makes a change of a topic visible. It invalidates the local cache and wakes long polls. With several
// processes it then sleeps for one cache TTL, so that all their cached Maps have expired.
func (s *Service) propagate(ctx context.Context, m *Map) error {
	if s.cache.invalidate(m.Name); s.signal != nil {
		s.signal(m.ID())
	}
	if !s.shared {
		return nil
	}
	return queue.Unsure(sleep(ctx, m.Name, s.cache.ttl), true)
}

func sleep(ctx context.Context, name string, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return canceledError(ctx, name)
	}
}

// runHook calls an optional callback.
func runHook[T any](condition func(T) error, record T) error {
	if condition == nil {
		return nil
	}
	return condition(record)
}
