package consume

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the step between the update and the response that only the claims of a job queue take (see package jobqueue). One
// read finds the cancelled jobs and the progress of earlier attempts.

// maxPassesOverCancels limits the passes of one attempt that claim nothing but cancelled jobs. Each gets past a whole block.
const maxPassesOverCancels = 8

// checkJobs takes the cancelled jobs out of the pass's claims, and adds the progress of the others. After an error, nothing stays claimed.
func (c *claimPass) checkJobs(ctx context.Context) error {
	if !c.sub.Policy().Cancellable || c.claimsOnlyAppended { // such a job has not run before, and every cancel of it sees its claim
		return nil
	}
	records := c.jobRecords()
	err := c.s.Cursors.ReadJobRecords(ctx, records)
	if err == nil {
		err = c.endRetriedJobs(ctx, records)
	}
	if err != nil {
		c.s.revertClaims(ctx, c.claims)
		c.claims = nil
		return err
	}
	var marked []plannedClaim
	for i := range c.claims {
		pc := &c.claims[i]
		if offsets := pc.markedIn(records); len(offsets) > 0 {
			marked = append(marked, pc.cut(offsets))
		}
		for off, id := range c.mayHaveProgress(pc) {
			if value := records.Progress(id, c.now); value != nil {
				if pc.progress == nil {
					pc.progress = make(map[queue.Offset][]byte)
				}
				pc.progress[off] = value
			}
		}
	}
	if len(marked) == 0 {
		return nil
	}
	c.claims = slices.DeleteFunc(c.claims, func(pc plannedClaim) bool { return len(pc.Runs) == 0 })
	if err = c.endMarked(ctx, marked, records); err == nil {
		c.leaveUnfinished()
		return nil
	}
	c.s.revertClaims(ctx, marked) // the next claim tries again
	if len(c.claims) > 0 {
		return nil
	}
	return err
}

// jobRecords returns the records that checkJobs needs.
func (c *claimPass) jobRecords() *cursors.JobRecords {
	records := cursors.NewJobRecords(c.sub)
	for i := range c.claims {
		pc := &c.claims[i]
		for _, part := range pc.Claim.Parts {
			// Where jobs are being cancelled, the next block is read too, so that the claim which enters it knows what to skip.
			if c.s.Views.KnowsCancelsNear(c.sub, queue.MessageID{Segment: pc.seg.ID, Offset: part.Lo}) {
				part.Hi += record.CancelBlock
			}
			records.WantMarks(pc.seg.ID, part.OffsetRange)
		}
		for _, id := range c.mayHaveProgress(pc) {
			records.WantProgress(id)
		}
		for id := range c.mayBeReplayed(pc) {
			records.WantRetry(id)
		}
	}
	return records
}

// mayHaveProgress yields the jobs of a claim that may have run before, whether or not that was counted, each with an ID under which its
// progress may be stored. A retried job can come twice, and the later ID then has the newer value.
func (c *claimPass) mayHaveProgress(pc *plannedClaim) iter.Seq2[queue.Offset, queue.MessageID] {
	return func(yield func(queue.Offset, queue.MessageID) bool) {
		if c.sub.Policy().Forwards { // the header would become a part of the copy
			return
		}
		for i := range pc.Runs {
			if first, ok := firstIDOf(&pc.Runs[i]); ok && !yield(pc.Runs[i].Lo, first) {
				return
			}
		}
		for _, r := range pc.PreviousState() {
			for off := r.Lo; off < min(r.Hi, pc.FirstNew) && !cursors.IsDeferred(r); off++ {
				if !yield(off, queue.MessageID{Segment: pc.seg.ID, Offset: off}) {
					return
				}
			}
		}
	}
}

// firstIDOf returns the ID of a retried job's first message. Such a job has a ref of its own.
func firstIDOf(run *logview.Run) (_ queue.MessageID, retried bool) {
	if ref := run.Loc.Ref; ref != nil && batch.Headers(ref.Headers).IsRedriven(ref.Visible) {
		return logview.FirstMessageID(ref.Headers)
	}
	return queue.MessageID{}, false
}

// markedIn returns the claim's jobs whose cancels have been requested.
func (pc *plannedClaim) markedIn(records *cursors.JobRecords) (marked []record.OffsetRange) {
	for _, part := range pc.Claim.Parts {
		for off := part.Lo; off < part.Hi; off++ {
			if records.Marks(queue.MessageID{Segment: pc.seg.ID, Offset: off}).IsRequested(off) {
				marked = rangeset.Append(marked, record.OffsetRange{Lo: off, Hi: off + 1})
			}
		}
	}
	return marked
}

// endMarked takes claimed jobs out of their cursors. It confirms the cancels that are only requested, because their requests may have stopped.
func (c *claimPass) endMarked(ctx context.Context, marked []plannedClaim, records *cursors.JobRecords) error {
	for i := range marked {
		pc := &marked[i]
		var requested []*cursors.JobCancel
		for _, part := range pc.Claim.Parts {
			for off := part.Lo; off < part.Hi; off++ {
				if !records.Marks(queue.MessageID{Segment: pc.seg.ID, Offset: off}).IsCancelled(off) {
					requested = append(requested, &cursors.JobCancel{Offset: off, Undelivered: pc.Claim.ID})
				}
			}
		}
		// A job for which this comes too late has been purged, and may end as well.
		if err := c.s.Cursors.Cancel(ctx, cursors.LeafSearch{Map: pc.m, Subscription: pc.sub, Segment: pc.seg}, requested...); err != nil {
			return err
		}
	}
	return c.endUnrecorded(ctx, marked)
}

// endUnrecorded takes claimed jobs out of their cursors, without an outcome in the totals or the job index.
func (c *claimPass) endUnrecorded(ctx context.Context, claims []plannedClaim) error {
	sets, errs, err := c.s.receiptSets(ctx, c.m, c.sub, receiptsOfClaims(claims))
	if err != nil {
		return err
	}
	a := endCancelledAction()
	settleAll(ctx, sets, errs, a)
	settleCancelled(ctx, sets, errs, a) // a cancel that has read the cursor after the claim takes the job for a running one
	return cmp.Or(slices.DeleteFunc(errs, func(err error) bool { return queue.CodeOf(err) == queue.CodeClaimLost })...)
}

func receiptsOfClaims(claims []plannedClaim) (receipts []queue.Receipt) {
	for i := range claims {
		for _, part := range claims[i].Claim.Parts {
			receipts = append(receipts, queue.Receipt{Segment: claims[i].seg.ID, Claim: claims[i].Claim.ID, Lo: part.Lo, Hi: part.Hi})
		}
	}
	return receipts
}

// appendWithProgress appends a delivery to dst. Each job that has progress gets a delivery of its own.
func appendWithProgress(dst []logview.Delivery, d *logview.Delivery, progress map[queue.Offset][]byte) []logview.Delivery {
	from := 0
	for i := 0; i < d.Count && len(progress) > 0; i++ {
		if value := progress[d.Offset+queue.Offset(i)]; value != nil {
			dst = d.AppendPart(d.AppendPart(dst, from, i), i, i+1)
			dst[len(dst)-1].Progress, from = value, i+1
		}
	}
	return d.AppendPart(dst, from, d.Count)
}

// errCancelsFound ends a pass of Drain after which scans discard more jobs.
var errCancelsFound = errors.New("the next job has been cancelled")

// whyDrainStops returns the error for a plan of Drain that has found a message. In a job queue, it first reads the marks from there on.
func (p *plan) whyDrainStops(ctx context.Context) error {
	if !p.sub.Policy().Cancellable {
		return errDeliverable
	}
	next, blocks := p.claims[0].Claim.Parts[0].OffsetRange, 0
	for marks, err := range p.s.Cursors.MarksIn(ctx, p.sub, p.seg.ID, record.OffsetRange{Lo: next.Lo, Hi: queue.MaxOffset}) {
		if err != nil {
			return err
		}
		p.s.Views.NoteCancelled(marks)
		blocks++
		if blocks == meta.MaxQueryLimit {
			break
		}
	}
	if len(p.view.CancelledIn(next)) > 0 {
		return errCancelsFound
	}
	return errDeliverable
}
