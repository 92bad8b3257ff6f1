package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Undelivered tells the metrics how many of the messages of an ack were given up, or suppressed as duplicates.
type Undelivered struct{ Dropped, DeadLettered, Duplicates int }

// AckInTransaction acknowledges receipts of one claim atomically with the caller's writes. transact must write ack as
// the first ops of one transaction, and return the results. It may be called several times, but at most one of all
// transactions that acknowledge a message takes effect, because ack fails unless the claim holds all of its messages.
//
// It also succeeds if the messages are done already. In a leaf, however, an ack whose response was lost can fail with CodeClaimLost.
//
// Errors:
//   - CodeClaimLost: the claim no longer holds the messages.
//   - TooLarge: the messages are in several cursor records. Pass fewer receipts.
//   - Those of transact. After OutcomeUnknown it is safe to repeat the call, or to release the messages.
func (s *TriggerService) AckInTransaction(
	ctx context.Context, m *catalog.Map, sub *record.Subscription, receipts []queue.Receipt, undelivered Undelivered,
	transact func(ack []meta.Op) ([]meta.Result, error),
) error {
	sets, _, err := s.receiptSets(ctx, m, sub, receipts)
	if err != nil {
		return err
	}
	if len(sets) != 1 || len(sets[0].receipts) != len(receipts) {
		return claimLost(&receipts[0])
	}
	rs := sets[0]
	commit := func(ops []meta.Op) (meta.Result, error) {
		results, err := transact(ops)
		if err != nil {
			return meta.Result{}, err
		}
		return results[0], nil
	}
	for range cursors.MaxAttempts {
		ack := rs.newUpdate()
		ack.Done, ack.All = rs.ranges, true
		succeeded := rangeset.Len(rs.ranges) - undelivered.Dropped - undelivered.DeadLettered
		counts := sub.CountJobs(ack.Target(), record.JobCounts{Succeeded: uint64(succeeded), DeadLettered: uint64(undelivered.DeadLettered)})
		settled := rs.settleOnce(ctx, cursors.Settlement{Update: ack, Read: rs.leaf, Commit: commit, Ops: counts})
		err := settled.Err
		if settled.After != nil {
			rs.onAcked(undelivered)
			return err
		}
		failed, ok := meta.AsConditionFailed(err)
		if ackFailed := ok && failed.Index == 0; !ackFailed && !queue.Is(err, queue.KindOutcomeUnknown) {
			return err
		}
		if done, err := rs.locateClaim(ctx); done || err != nil {
			return err
		}
	}
	return &queue.Error{Op: "settle claim", Subject: string(rs.seg.ID), Kind: queue.KindOutcomeUnknown, Message: "the store did not confirm the write"}
}

func (rs *receiptSet) onAcked(undelivered Undelivered) {
	acked := 0
	for _, r := range rs.ranges {
		acked += r.Len()
	}
	rs.s.Finished(rs.sub, acked-undelivered.Dropped-undelivered.DeadLettered, undelivered.DeadLettered)
	if undelivered.DeadLettered > 0 && rs.s.DeadLettered != nil {
		rs.s.DeadLettered(undelivered.DeadLettered)
	}
	if undelivered.Dropped > 0 && rs.s.Dropped != nil {
		rs.s.Dropped(nil, uint64(undelivered.Dropped))
	}
	if undelivered.Duplicates > 0 && rs.s.Deduplicated != nil {
		rs.s.Deduplicated(rs.sub, undelivered.Duplicates)
	}
}

// locateClaim points rs to the cursor record that holds its messages, or reports that they are all done.
func (rs *receiptSet) locateClaim(ctx context.Context) (done bool, _ error) {
	barrier, first := rs.s.Meta.Barrier(), rs.ranges[0].Lo
	cur, err := rs.readRecordOf(ctx, first)
	switch {
	case err != nil:
		return false, err
	case cur == nil:
		return false, claimLost(&rs.receipts[0])
	case len(rangeset.Subtract(rs.ranges, rangeset.Union(cursors.HeldBy(cur, rs.claim)))) == 0:
		rs.leaf = cur
		return false, nil
	case cur.Claims[rs.claim].Holds(first):
		return false, &queue.Error{Op: "settle claim", Subject: string(rs.seg.ID), Kind: queue.KindTooLarge, Message: "the claim has been split"}
	case cur.Leaf == "" && len(rangeset.Subtract(rs.ranges, rangeset.Union(cursors.DoneIn(cur)))) == 0:
		return true, barrier.Wait(ctx)
	}
	return false, claimLost(&rs.receipts[0])
}
