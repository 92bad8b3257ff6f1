package segment

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Outcome tells the caller of Transact how to continue. Every outcome but Appended comes with an error.
type Outcome uint8

const (
	// Failed is any error that no other outcome describes. It is the only outcome whose error may be OutcomeUnknown.
	Failed Outcome = iota
	// Appended means that the transaction took effect.
	Appended
	// Retry means that a head had no room for the refs, or no longer has the empty tail that RollOps saw. Send the
	// appends to the same segments again, without RollOps.
	Retry
	// StaleMap means that a segment was split, merged, sealed, fenced or deleted. Reload the topic and route again.
	StaleMap
	// Conflict means that the condition of one of the caller's own ops failed. The error is its *meta.ConditionFailed.
	Conflict
)

// Transact makes one attempt at a transaction that has record.Append ops among the caller's own. It rolls the heads
// that the appends have made long, or that had no room for them. To append messages whose bodies are not stored yet,
// use produce.Service.Prepare.
//
// Unlike Append, Transact does not recognize an earlier attempt. The caller must include a guard: an op whose condition
// no longer holds once the transaction has taken effect. The guard must precede the appends, because the store reports
// the first condition that fails. After an unknown outcome, the guard's record shows what happened.
func (l *Log) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, Outcome, error) {
	return l.TransactWith(ctx, ops, l.meta.Transact)
}

// TransactWith is like Transact, but writes with a function whose results mean the same as those of meta.Store.Transact.
func (l *Log) TransactWith(
	ctx context.Context, ops []meta.Op, transact func(context.Context, []meta.Op) ([]meta.Result, error),
) ([]meta.Result, Outcome, error) {
	results, err := transact(ctx, ops)
	if err != nil {
		outcome, err := l.Recover(ctx, ops, err)
		return nil, outcome, err
	}
	l.rollLongHeads(ctx, ops, results)
	return results, Appended, nil
}

// Recover classifies the error of a transaction, and makes room in the heads if that was the cause. Transact calls it, so
// callers need it only for a rejection that they predict.
func (l *Log) Recover(ctx context.Context, ops []meta.Op, cause error) (Outcome, error) {
	if queue.Is(cause, queue.KindTooLarge) {
		return l.rollLargeHeads(ctx, ops, cause)
	}
	failed, ok := meta.AsConditionFailed(cause)
	if !ok {
		return Failed, cause
	}
	// A page of RollOps never fails first: if the page exists, the append before it fails with ReasonTrim.
	if _, isAppend := ops[failed.Index].(record.Append); !isAppend {
		return Conflict, cause
	}
	switch failed.Reason {
	case meta.ReasonTailFull:
		if err := l.makeRoom(ctx, headIn(failed)); err != nil {
			return Failed, err
		}
		return Retry, cause
	case meta.ReasonTrim:
		return Retry, cause
	case meta.ReasonSealed, meta.ReasonEpoch, meta.ReasonFenceEpoch, meta.ReasonAbsent:
		return StaleMap, cause
	default:
		return Failed, cause
	}
}

// rollLargeHeads rolls every head that ops append to, because the store does not say which record became too large. If
// all tails are empty already, the transaction itself is too large.
func (l *Log) rollLargeHeads(ctx context.Context, ops []meta.Op, cause error) (Outcome, error) {
	var rolled, missing atomic.Bool
	errs := make([]error, len(ops))
	parallel.For(len(ops), func(i int) {
		op, ok := ops[i].(record.Append)
		if !ok {
			return
		}
		switch head, err := l.Head(ctx, op.Segment); {
		case queue.Is(err, queue.KindNotFound):
			missing.Store(true)
		case err != nil:
			errs[i] = err
		case len(head.Tail) > 0:
			errs[i] = l.makeRoom(ctx, head)
			rolled.Store(true)
		}
	})
	switch err := cmp.Or(errs...); {
	case err != nil:
		return Failed, err
	case missing.Load():
		return StaleMap, cause
	case rolled.Load():
		return Retry, cause
	}
	return Failed, cause
}

// makeRoom rolls a full head. It ignores a retryable error: the next attempt rolls again if the head is still full, and
// the caller must not mistake the unknown outcome of a roll for that of its transaction.
//
// A throttled roll is retried. The canceled transaction before it has often used up the write units, and so would the next.
func (l *Log) makeRoom(ctx context.Context, head *record.Head) (err error) {
	retry := l.newRetry(maxAttempts)
	for range retry.Attempts(ctx) {
		if err = l.Roll(ctx, head); !queue.Is(err, queue.KindThrottled) {
			break
		}
	}
	if queue.Retryable(err) {
		return nil
	}
	return err
}
