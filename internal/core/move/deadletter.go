package move

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The reasons of dead letters for which the consumer gave none.
const (
	ReasonMaxDeliveries = "max_deliveries"
	ReasonJobTimeout    = "job_timeout"
	ReasonRejected      = "rejected"
	ReasonOperator      = "operator"
)

// ReportDeadLetters reports that n messages were moved to a subscription's dead-letter topic.
func (s *Mover) ReportDeadLetters(sub *record.Subscription, n int) {
	s.Finished(sub, 0, n)
	if s.DeadLettered != nil && n > 0 {
		s.DeadLettered(n)
	}
}

// DeadLetterCommit returns CommitDeadLetters as the Commit of a cursors.Settlement. Only a claim calls CommitDeadLetters
// directly, because it maintains the index of the leaves itself.
func (s *Mover) DeadLetterCommit(ctx context.Context, from Source, msgs []Message) func([]meta.Op) (meta.Result, error) {
	return func(ops []meta.Op) (meta.Result, error) {
		after, err := s.CommitDeadLetters(ctx, from, ops[0], msgs, ops[1:]...)
		return meta.Result{Item: meta.Item{Record: after}}, err
	}
}

// CommitDeadLetters appends messages to the dead-letter topic and applies markDone in one transaction, together with
// the ops in extra, which must be unconditional, and with the subscription's totals. It returns the cursor record afterwards.
//
// markDone makes the move happen only once, because its condition no longer holds after an attempt has taken effect. It
// is the first op, so if the messages were already moved, by another process or by an attempt whose response was lost,
// its failed condition is the one that the store reports. No other op's *meta.ConditionFailed is returned.
func (s *Mover) CommitDeadLetters(
	ctx context.Context, from Source, markDone meta.Op, msgs []Message, extra ...meta.Op,
) (*record.Cursor, error) {
	dead, err := RequireWritable(s.Catalog.DeadLetterTopic(ctx, from.Map, from.Subscription))
	if err != nil {
		return nil, err
	}
	at := s.Clock.Millis()
	unknown := false // whether an earlier attempt may have moved the messages
	retry := backoff.Retry{Limit: cursors.MaxAttempts, Delay: backoff.Cursor, WaitAfterLast: true}
	for range retry.Attempts(ctx) {
		var appends, keepBytes []meta.Op
		if appends, keepBytes, err = s.Ops(ctx, from, msgs, dead, at); err != nil {
			return nil, err
		}
		ops := slices.Concat([]meta.Op{markDone}, appends, keepBytes, extra)
		ops = append(ops, OwnershipChecks(msgs, ops)...)
		ops = append(ops, s.endAsDeadLetters(from, markDone.Target(), msgs, dead, at)...)
		var guards []meta.Op
		if guards, err = s.CancelGuards(ctx, from, msgs); err != nil {
			return nil, queue.Unsure(err, unknown)
		}
		ops = append(ops, guards...)
		if len(ops) > meta.MaxTransactOps {
			return nil, queue.Unsure(queue.TooLarge("transaction", meta.MaxTransactOps, int64(len(ops))), unknown)
		}
		var results []meta.Result
		var outcome segment.Outcome
		results, outcome, err = s.Log.Transact(ctx, ops)
		if err == nil {
			s.Log.LocateJobs(ctx, ops, results)
			return cursors.After(results[0], nil)
		}

		failed, conditionFailed := meta.AsConditionFailed(err)
		var cur *record.Cursor
		var barrier meta.Barrier
		switch {
		case conditionFailed && failed.Index == 0:
			cur = cursors.Current(failed)
		case queue.Is(err, queue.KindOutcomeUnknown):
			unknown, barrier = true, s.Meta.Barrier()
			cur, _ = s.Cursors.ReadWithRetry(ctx, from.Cursor)
		}
		if unknown && cur != nil && !slices.ContainsFunc(msgs, func(msg Message) bool { return !cur.IsDone(msg.Offset) }) {
			// All of the messages are done, which counts as success: an attempt whose response was lost may have moved
			// them.
			if err := barrier.Wait(ctx); err != nil {
				return nil, err
			}
			return cur, nil
		}

		switch {
		case conditionFailed && failed.Index == 0:
			return nil, err
		case outcome == segment.Conflict:
			return nil, s.ForgetLocations(from, msgs, failed)
		case queue.Is(err, queue.KindTooLarge) && len(msgs) > 1:
			return nil, queue.Unsure(err, unknown) // the caller moves fewer messages
		case outcome == segment.Retry:
			err = appendRejected(dead, err)
		case outcome == segment.StaleMap:
			next, reloadErr := s.reloadDeadLetterTopic(ctx, from, dead)
			if reloadErr != nil {
				return nil, reloadErr
			}
			dead = next
			err = appendRejected(dead, err)
		case conditionFailed && failed.Reason == meta.ReasonDuplicate:
			// The cursor still had the message, so this is not a repeat of our own attempt. The message was moved before,
			// with the same headers and in the same millisecond, and the subscription has been rewound since.
			at++
			err = appendRejected(dead, err)
		case conditionFailed:
			return nil, appendRejected(dead, err)
		case !queue.Retryable(err), queue.Is(err, queue.KindCanceled):
			return nil, queue.Unsure(err, unknown)
		default:
			continue // the store is busy or unavailable
		}
		retry.SkipWait() // the cause of the rejection has been removed
	}
	return nil, queue.Unsure(err, unknown)
}

// RequireWritable passes on the result of looking up a dead-letter topic, but fails with Sealed if the topic accepts no
// messages.
func RequireWritable(m *catalog.Map, err error) (*catalog.Map, error) {
	if err != nil {
		return nil, err
	}
	if m.Topic.SealedOrFenced() || len(m.Open) == 0 {
		return nil, &queue.Error{
			Op: "move dead letter", Subject: m.Name, Kind: queue.KindSealed, Message: "the dead-letter topic is sealed or fenced",
		}
	}
	return m, nil
}

// reloadDeadLetterTopic returns the current map of the dead-letter topic, whose map dead is stale.
func (s *Mover) reloadDeadLetterTopic(ctx context.Context, from Source, dead *catalog.Map) (*catalog.Map, error) {
	next, err := RequireWritable(s.Catalog.Refresh(ctx, dead))
	if queue.Is(err, queue.KindNotFound) { // another topic may have taken its name
		next, err = RequireWritable(s.Catalog.DeadLetterTopic(ctx, from.Map, from.Subscription))
	}
	return next, err
}

// appendRejected is the error for an append to the dead-letter topic that a head rejected. It does not wrap the
// *meta.ConditionFailed, which callers would mistake for that of their own op.
func appendRejected(dead *catalog.Map, cause error) error {
	return &queue.Error{Op: "move dead letter", Subject: dead.Name, Kind: queue.KindThrottled, Message: cause.Error()}
}
