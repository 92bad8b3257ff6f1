package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the acks of a subscription that counts its jobs (docs/internals/results.md#totals-and-the-announcement). They are
// neither paced nor piggybacked, so each passes its cursors.Settlement.Jobs to cursors.Store.Settle.

// writeCountedAck is writeSettle for such an ack. Its update must name exactly the messages that it finishes, so after a conflict it
// continues with those that the claim still holds.
func (rs *receiptSet) writeCountedAck(ctx context.Context, u record.AckUpdate) (before *record.Cursor, unknown bool, err error) {
	retry := cursors.NewRetry()
	for range retry.Attempts(ctx) {
		settled := rs.settleOnce(ctx, cursors.Settlement{Update: u, Read: rs.leaf, Jobs: succeeded(u.Done)})
		err = settled.Err
		if settled.After != nil {
			return settled.Before, unknown, err
		}
		if failed, ok := meta.AsConditionFailed(err); ok {
			cur := cursors.Current(failed)
			u.Done = rangeset.Intersect(u.Done, cursors.HeldBy(cur, rs.claim))
			if len(u.Done) == 0 {
				return cur, unknown, nil
			}
			err = &queue.Error{Op: "settle claim", Subject: string(rs.seg.ID), Kind: queue.KindThrottled, Message: "too many consumers at once"}
			retry.SkipWait()
			continue
		}
		unknown = unknown || queue.Is(err, queue.KindOutcomeUnknown)
		if !queue.Retryable(err) || queue.Is(err, queue.KindCanceled) || rs.leavesRetryToClient(err) {
			break
		}
	}
	return nil, unknown, queue.Unsure(err, unknown)
}

// leavesRetryToClient reports whether a counted ack gives up after an error. DynamoDB's driver has already retried a throttled
// transaction, and each further attempt locks records and uses up write units that other acks need.
func (rs *receiptSet) leavesRetryToClient(err error) bool {
	return rs.sub.Policy().CountsOutcomes && rs.s.TuneForDynamoDB && queue.Is(err, queue.KindThrottled)
}

func succeeded(acked []record.OffsetRange) record.JobCounts {
	return record.JobCounts{Succeeded: uint64(rangeset.Len(acked))}
}

// jobs returns the outcomes of the acked messages. Those that were dropped count as removed.
func (u Undelivered) jobs(acked []record.OffsetRange) record.JobCounts {
	return record.JobCounts{Succeeded: uint64(rangeset.Len(acked) - u.Dropped - u.DeadLettered), DeadLettered: uint64(u.DeadLettered)}
}

// discardAction is an ack whose messages count as removed.
func discardAction(sub *record.Subscription) *action {
	if !sub.Policy().CountsOutcomes {
		return ackAction()
	}
	discard := func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		u := rs.newUpdate()
		u.Done = rs.ranges
		before, _, err := rs.writeSettle(ctx, u)
		return before, append(cursors.HeldBy(before, rs.claim), cursors.DoneIn(before)...), err
	}
	return &action{alone: discard, isAck: true, endsClaims: true, local: true}
}
