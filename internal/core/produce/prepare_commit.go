package produce

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// BatchError says which batch has made CommitAll fail. Nothing was appended, whatever the kind of Err.
type BatchError struct {
	// Index is the batch's position in the call.
	Index int
	Err   error
}

// Error implements error.
func (e *BatchError) Error() string { return e.Err.Error() }

// Unwrap returns the error with which Prepared.Commit would fail.
func (e *BatchError) Unwrap() error { return e.Err }

// CommitAll is Prepared.Commit for batches that go to distinct topics: one transaction applies guard and appends all of
// them. The guard and the Ops of all batches must fit into meta.MaxTransactOps.
//
// An error that one batch has caused is a *BatchError. Test for that first, because it may wrap a *meta.ConditionFailed,
// which otherwise is that of the guard. If a split has made the batches need too many ops, the largest one is the cause.
// After an error that appended nothing, any subset of the batches may be committed again, also under another guard.
func (s *Service) CommitAll(ctx context.Context, batches []*Prepared, guard ...meta.Op) error {
	_, err := (&transaction{Service: s, guard: guard, batches: batches}).run(ctx)
	return err
}

// transaction is one call of Commit or CommitAll, or the commit of a dedup round.
type transaction struct {
	*Service
	guard   []meta.Op
	batches []*Prepared
	// ops are those of the current attempt: the guard, and then ops[bounds[i]:bounds[i+1]] for each batch i.
	ops    []meta.Op
	bounds []int
	routes []batchRoute
	// producer is nil unless a batch is deduplicated.
	producer *record.Sequence
}

// run checks the limits, commits the batches and returns the results of the guard.
func (t *transaction) run(ctx context.Context) ([]meta.Result, error) {
	if err := t.eachBatch(ctx, func(i int) error { return t.batches[i].checkQuota(ctx) }); err != nil {
		return nil, err
	}
	var size int64
	acquire := t.Disk.AcquireForCopy
	for _, b := range t.batches {
		size += int64(b.Size())
		if !b.Copies {
			acquire = t.Disk.Acquire
		}
	}
	if err := acquire(size); err != nil {
		return nil, err
	}
	defer t.Disk.Release(size)

	commitCtx, cancel := context.WithTimeout(ctx, queue.CommitTimeout)
	defer cancel()
	deadline := t.Clock.Millis().Add(queue.CommitTimeout)
	for _, b := range t.batches {
		b.attempt.deadline = deadline
	}
	t.borrowProducer()
	results, err := t.commit(commitCtx)
	return results, timeoutAsUnavailable(ctx, err)
}

// borrowProducer gives all deduplicated batches the same producer, which is safe because their topics differ. With one
// for each batch, every head would sooner or later remember all of them.
func (t *transaction) borrowProducer() {
	for _, b := range t.batches {
		if b.round == nil || b.deferred != nil {
			continue
		}
		if t.producer == nil {
			t.producer = new(t.dedupProducers.get(t.IDs))
		}
		b.round.producer = *t.producer
	}
}

func (t *transaction) commit(ctx context.Context) ([]meta.Result, error) {
	retry := backoff.Retry{Delay: backoff.Contention, Jitter: t.IDs.Jitter}
	for n := range retry.Attempts(ctx) {
		if err := t.storeAndRoute(ctx); err != nil {
			return nil, err
		}
		results, outcome, cause := t.transact(ctx)
		if cause == nil {
			t.onCommitted(ctx, results)
			return results[:len(t.guard)], nil
		}
		if err := t.recoverFrom(ctx, outcome, cause); err != nil {
			return nil, err
		}
		// Each head of a batch may reject one attempt. Further rejections are due to other writers.
		i := t.batchOf(cause)
		retry.Immediate = 0
		if i >= 0 {
			retry.Immediate = len(t.opsOf(i))
		}
		if n >= retry.Immediate+maxReroutes {
			return nil, t.errContention(i)
		}
	}
	return nil, meta.Canceled(ctx, "produce")
}

// storeAndRoute stores the bodies unless an earlier attempt has, and builds the ops of an attempt.
func (t *transaction) storeAndRoute(ctx context.Context) error {
	routes := make([]batchRoute, len(t.batches))
	needed, largest := 0, 0
	for i, b := range t.batches {
		if err := b.attempt.admissionErr(); err != nil {
			return blame(i, err)
		}
		routes[i] = b.route()
		needed += routes[i].ops
		if routes[i].ops > routes[largest].ops {
			largest = i
		}
	}
	if capacity := max(0, meta.MaxTransactOps-len(t.guard)); needed > capacity {
		return blame(largest, queue.TooLarge("transaction", int64(capacity), int64(needed)))
	}
	if err := t.storeBodies(ctx); err != nil {
		return err
	}

	t.routes = routes
	t.ops = append(make([]meta.Op, 0, len(t.guard)+needed), t.guard...)
	t.bounds = append(t.bounds[:0], len(t.ops))
	now := t.Clock.Millis()
	for i, b := range t.batches {
		if now.Sub(b.plan.created) > queue.MaxCommitDelay {
			return blame(i, errTookTooLong(b.Topic().Name)) // the orphan sweep could delete the object
		}
		t.ops = append(t.ops, b.appendOps(routes[i].writes)...)
		t.ops = append(t.ops, b.delayedOps()...)
		t.ops = append(t.ops, routes[i].dedup...)
		receipt, err := b.receiptOps()
		if err != nil {
			return blame(i, err)
		}
		t.ops = append(t.ops, receipt...)
		t.bounds = append(t.bounds, len(t.ops))
	}
	for _, r := range routes { // outside the bounds, because a throttled index is no reason to split a topic
		t.ops = append(t.ops, r.index...)
	}
	return nil
}

// transact makes one attempt. The Log finishes the rolls that it causes, so they cannot conflict with the caller's next
// transaction. Only produce requests leave rolls running.
func (t *transaction) transact(ctx context.Context) ([]meta.Result, segment.Outcome, error) {
	var rolls []<-chan struct{}
	for _, b := range t.batches {
		rolls = append(rolls, runningRolls(b.attempt, b.plan.immediate)...)
	}
	awaitRolls(ctx, rolls)
	if len(t.ops) == 1 && len(t.batches) > 0 && t.batches[0].deferred != nil { // the guard alone needs no transaction
		return t.Log.TransactWith(ctx, t.ops, func(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
			result, err := t.Meta.Apply(ctx, ops[0])
			return []meta.Result{result}, err
		})
	}
	if t.HandoffInTransaction == nil {
		return t.Log.Transact(ctx, t.ops)
	}
	topics := make([]queue.TopicID, len(t.ops))
	for i, b := range t.batches {
		if t.routes[i].handoff {
			topics[t.bounds[i]] = b.Topic().ID()
		}
	}
	return t.Log.TransactWith(ctx, t.ops, func(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
		return t.HandoffInTransaction(ctx, ops, topics)
	})
}

// onCommitted finishes the batches, and returns the producer to its pool if all dedup outcomes are recorded.
func (t *transaction) onCommitted(ctx context.Context, results []meta.Result) {
	t.Log.LocateJobs(ctx, t.ops, results)
	err := t.eachBatch(ctx, func(i int) error { return t.batches[i].onCommitted(ctx, results[t.bounds[i]:t.bounds[i+1]]) })
	if err == nil && t.producer != nil {
		t.dedupProducers.put(*t.producer)
	}
}

// recoverFrom prepares the next attempt after a failed one. It returns an error if there should be none.
func (t *transaction) recoverFrom(ctx context.Context, outcome segment.Outcome, cause error) error {
	switch i := t.batchOf(cause); {
	case queue.Is(cause, queue.KindOutcomeUnknown): // the messages may be there, so nothing may be repeated
	case i >= 0:
		if err := t.batches[i].recoverFrom(ctx, outcome, cause); err != nil {
			return cmp.Or(meta.Canceled(ctx, "produce"), blame(i, err))
		}
		return t.recoverAfter(ctx, i)
	case outcome == segment.Retry, outcome == segment.StaleMap: // the store has not said which head is too large
		return t.eachBatch(ctx, func(i int) error { return t.batches[i].recoverFrom(ctx, outcome, cause) })
	}
	return cause
}

// recoverAfter recovers from the rejections that the batches after the failed one would get from their heads. The store
// reports only the first failed condition, and heads that receive the same messages tend to fail together.
func (t *transaction) recoverAfter(ctx context.Context, failed int) error {
	appends := slices.DeleteFunc(slices.Clone(t.ops[t.bounds[failed+1]:]), func(op meta.Op) bool {
		_, isAppend := op.(record.Append)
		return !isAppend
	})
	items, err := meta.GetEach(ctx, t.Meta, appends, meta.Op.Target)
	if _, damaged := meta.AsDamaged(err); damaged {
		return blame(t.batchOf(err), err)
	}
	if err != nil {
		return err
	}
	rejections := make(map[meta.Key]error)
	for i, op := range appends {
		head := &items[i]
		if head.Record == nil {
			head = nil
		}
		_, _, rejections[op.Target()] = op.Change(head)
	}
	return t.eachBatch(ctx, func(i int) error {
		for _, op := range t.opsOf(i) {
			if rejection := rejections[op.Target()]; rejection != nil {
				outcome, cause := t.Log.Recover(ctx, []meta.Op{op}, rejection)
				if err := t.batches[i].recoverFrom(ctx, outcome, cause); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (t *transaction) opsOf(batch int) []meta.Op { return t.ops[t.bounds[batch]:t.bounds[batch+1]] }

// batchOf returns the index of the batch whose record is the subject of a store's error, or -1. The record may have
// failed a condition, or be damaged or throttled.
func (t *transaction) batchOf(err error) int {
	e, ok := errors.AsType[*queue.Error](err)
	if !ok {
		return -1
	}
	subject := e.Subject
	if damaged, ok := meta.AsDamaged(err); ok {
		subject = damaged.At.String()
	}
	for i := range t.batches {
		if slices.ContainsFunc(t.opsOf(i), func(op meta.Op) bool { return op.Target().String() == subject }) {
			return i
		}
	}
	return -1
}

// eachBatch calls f concurrently with the index of each batch, and blames the first that fails, unless ctx has ended.
func (t *transaction) eachBatch(ctx context.Context, f func(i int) error) error {
	errs := make([]error, len(t.batches))
	parallel.For(len(errs), func(i int) { errs[i] = f(i) })
	for i, err := range errs {
		if err != nil {
			return cmp.Or(meta.Canceled(ctx, "produce"), blame(i, err))
		}
	}
	return nil
}

func (t *transaction) errContention(batch int) error {
	err := &queue.Error{Op: "produce", Kind: queue.KindThrottled, Message: "too much contention on the segments"}
	if batch >= 0 {
		err.Subject = t.batches[batch].Topic().Name
	}
	return blame(batch, err)
}

// blame attributes err to a batch, unless its index is -1.
func blame(batch int, err error) error {
	if batch < 0 {
		return err
	}
	return &BatchError{Index: batch, Err: err}
}

// withoutBlame undoes blame.
func withoutBlame(err error) error {
	if failed, ok := errors.AsType[*BatchError](err); ok {
		return failed.Err
	}
	return err
}
