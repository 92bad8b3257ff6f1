package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A cancel moves a running job to a claim of its own (cursors.CancelledClaim), so that its receipt seems lost. Only then does a request
// look there, and so other jobs pay nothing for cancels.

// ifCancelled says what an action does with a running job that has been cancelled.
type ifCancelled int

const (
	// staysLost does nothing.
	staysLost ifCancelled = iota
	// appliesAndTells applies the action, which keeps the job in flight. The result is CodeJobCancelled.
	appliesAndTells
	// endsQuietly takes the job out of its cursor, and succeeds. endsAndTells has the result CodeJobCancelled instead.
	endsQuietly
	endsAndTells
)

// ErrJobCancelled returns the error for a receipt whose job was cancelled.
func ErrJobCancelled(job queue.MessageID) error {
	return &queue.Error{
		Op: "settle claim", Subject: job.String(), Kind: queue.KindConflict, Code: queue.CodeJobCancelled, Message: "the job was cancelled",
	}
}

// IsJobCancelled reports whether err has CodeJobCancelled.
func IsJobCancelled(err error) bool { return err != nil && queue.CodeOf(err) == queue.CodeJobCancelled }

// endCancelledAction takes jobs out of their cursor whose cancels have been confirmed, and therefore counted and indexed.
func endCancelledAction() action {
	a := action{effect: finishes, plan: planAck, ifCancelled: endsQuietly, alreadyRecorded: true}
	a.alone = a.ackAlone()
	return a
}

// endHeldAction is like endCancelledAction, but fails for jobs that were done already, because those may have ended in any way.
func endHeldAction() action {
	a := endCancelledAction()
	a.alone = func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		before, _, err := rs.writeAlone(ctx, a, rs.ranges)
		return before, cursors.HeldBy(before, rs.claim), err
	}
	return a
}

// settleCancelled completes settleAll for the receipts that are lost because their jobs have been cancelled.
func settleCancelled(ctx context.Context, sets []*receiptSet, errs []error, a action) {
	if a.ifCancelled == staysLost || len(sets) == 0 || !sets[0].sub.Policy().Cancellable {
		return
	}
	var lost, moved []*receiptSet
	for _, rs := range sets {
		if twin := rs.inCancelledClaim(errs); len(twin.receipts) > 0 {
			lost, moved = append(lost, rs), append(moved, twin)
		}
	}
	switch {
	case a.ifCancelled == appliesAndTells:
		settleAll(ctx, moved, errs, a)
	case a.ifCancelled == endsQuietly && a.effect == finishes:
		settleAll(ctx, moved, errs, endCancelledAction())
	default:
		settleAll(ctx, moved, errs, endHeldAction())
	}
	for i, rs := range moved {
		for n, pos := range rs.positions {
			if errs[pos] == nil && a.ifCancelled != endsQuietly {
				errs[pos] = ErrJobCancelled(queue.MessageID{Segment: rs.seg.ID, Offset: rs.receipts[n].Lo})
			}
		}
		lost[i].claimMissing = lost[i].claimMissing && rs.claimMissing
	}
}

// inCancelledClaim returns the set that the lost receipts of rs form if their jobs have been cancelled.
func (rs *receiptSet) inCancelledClaim(errs []error) *receiptSet {
	twin := &receiptSet{s: rs.s, m: rs.m, sub: rs.sub, seg: rs.seg, claim: cursors.CancelledClaim(rs.claim), confirmed: rs.settled}
	for i, pos := range rs.positions {
		if r := rs.receipts[i]; errs[pos] != nil && queue.CodeOf(errs[pos]) == queue.CodeClaimLost {
			r.Claim = twin.claim
			twin.receipts, twin.positions = append(twin.receipts, r), append(twin.positions, pos)
			twin.ranges = append(twin.ranges, record.OffsetRange{Lo: r.Lo, Hi: r.Hi})
		}
	}
	twin.ranges = rangeset.Subtract(rangeset.Union(twin.ranges), rs.settled)
	return twin
}

// CheckCancels returns CodeJobCancelled for each receipt that names a cancelled job, with one read for all of them. It does not verify the
// claims. Errors are as for Ack, and CodeNotJobQueue.
func (s *Service) CheckCancels(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	m, sub, err := s.openWithProgress(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	sets, errs, err := s.receiptSets(ctx, m, sub, receipts)
	if err != nil {
		return nil, err
	}
	records := cursors.NewJobRecords(sub)
	for _, rs := range sets {
		for _, r := range rs.ranges {
			records.WantMarks(rs.seg.ID, r)
		}
	}
	if err := s.Cursors.ReadJobRecords(ctx, records); err != nil {
		return nil, err
	}
	for i, r := range receipts {
		for job := (queue.MessageID{Segment: r.Segment, Offset: r.Lo}); job.Offset < r.Hi && errs[i] == nil; job.Offset++ {
			if records.Marks(job).IsCancelled(job.Offset) {
				errs[i] = ErrJobCancelled(job)
			}
		}
	}
	return errs, nil
}

// endUnstarted frees the places of the cancelled jobs among those whose starts have failed. Their handlers will not settle them. If this
// fails, the claims expire.
func (s *Service) endUnstarted(ctx context.Context, req *StartRequest, results []Renewed) {
	_, sub, err := s.Views.OpenToConsume(ctx, req.Topic, req.Subscription)
	if err != nil || !sub.Policy().Cancellable {
		return
	}
	var receipts []queue.Receipt
	for i, r := range req.Receipts {
		if results[i].Err != nil && queue.CodeOf(results[i].Err) == queue.CodeClaimLost {
			r.Claim = cursors.CancelledClaim(r.Claim)
			receipts = append(receipts, r)
		}
	}
	if len(receipts) > 0 {
		a := endHeldAction()
		a.ifCancelled = staysLost
		_, _ = s.settle(ctx, req.Topic, req.Subscription, receipts, a)
	}
}
