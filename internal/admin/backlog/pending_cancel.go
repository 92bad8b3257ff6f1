package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file cancels the jobs of a job queue that have an offset, for their senders and for an operator's skip.

// CancelJob cancels a job that its caller has found unfinished. Errors are those of cursors.Store.Cancel.
func (s *Service) CancelJob(ctx context.Context, m *catalog.Map, sub *record.Subscription, id queue.MessageID) (cursors.JobCancel, error) {
	job := cursors.JobCancel{Offset: id.Offset}
	seg, err := s.Views.FindSegment(ctx, m, id.Segment)
	if err != nil || seg == nil {
		return job, err
	}
	if err := s.remindLeader(ctx, m, sub); err != nil {
		return job, err
	}
	err = s.Cursors.Cancel(ctx, cursors.LeafSearch{Map: m, Subscription: sub, Segment: seg}, &job)
	if job.Cancelled && s.PendingChanged != nil {
		s.PendingChanged(m, sub)
	}
	return job, err
}

// cancels reports whether the action cancels jobs.
func (c *pendingChanger) cancels() bool { return c.req.Action == ActionSkip && c.sub.JobQueue }

// cancel is write for an action that cancels jobs. Unless it fails, each of them is confirmed or excluded afterwards.
func (c *segmentChange) cancel(ctx context.Context, batch []pendingRange) (err error) {
	var jobs []*cursors.JobCancel
	for i := range batch {
		for off := batch[i].Lo; off < batch[i].Hi; off++ {
			// No claim has looked at a ready job yet, so it may have expired.
			exists := batch[i].state != PendingReady
			if !exists {
				if exists, err = describe(ctx, c.view, &PendingMessage{ID: queue.MessageID{Segment: c.seg.ID, Offset: off}}); err != nil {
					return err
				}
			}
			if exists {
				jobs = append(jobs, &cursors.JobCancel{Offset: off})
			} else {
				c.exclude([]record.OffsetRange{{Lo: off, Hi: off + 1}}, unchangedGone)
			}
		}
	}
	if c.req.DryRun {
		err = c.previewCancels(ctx, jobs)
	} else {
		err = c.s.Cursors.Cancel(ctx, cursors.LeafSearch{Map: c.m, Subscription: c.sub, Segment: c.seg}, jobs...)
	}
	for _, job := range jobs {
		switch offsets := []record.OffsetRange{{Lo: job.Offset, Hi: job.Offset + 1}}; {
		case job.Repeat:
			c.exclude(offsets, unchangedCancelled)
		case job.Cancelled:
			c.confirmed = append(c.confirmed, offsets...)
		case err == nil:
			c.exclude(offsets, unchangedFinished)
		}
	}
	c.confirmed = rangeset.Union(c.confirmed)
	return err
}

// previewCancels sets the results that the cancels of unfinished jobs would have.
func (c *segmentChange) previewCancels(ctx context.Context, jobs []*cursors.JobCancel) error {
	records := cursors.NewJobRecords(c.sub)
	for _, job := range jobs {
		records.WantMarks(c.seg.ID, record.OffsetRange{Lo: job.Offset, Hi: job.Offset + 1})
	}
	if err := c.s.Cursors.ReadJobRecords(ctx, records); err != nil {
		return err
	}
	for _, job := range jobs {
		job.Cancelled, job.Repeat = true, records.Marks(queue.MessageID{Segment: c.seg.ID, Offset: job.Offset}).IsCancelled(job.Offset)
	}
	return nil
}

// cancelledAmong returns the offsets of the cancelled jobs in a batch.
func (c *segmentChange) cancelledAmong(ctx context.Context, batch []pendingRange) (cancelled []record.OffsetRange, _ error) {
	records := cursors.NewJobRecords(c.sub)
	for i := range batch {
		records.WantMarks(c.seg.ID, batch[i].OffsetRange)
	}
	if err := c.s.Cursors.ReadJobRecords(ctx, records); err != nil {
		return nil, err
	}
	for i := range batch {
		for off := batch[i].Lo; off < batch[i].Hi; off++ {
			if records.Marks(queue.MessageID{Segment: c.seg.ID, Offset: off}).IsCancelled(off) {
				cancelled = rangeset.Append(cancelled, record.OffsetRange{Lo: off, Hi: off + 1})
			}
		}
	}
	return cancelled, nil
}

// endCancelled is write for the dead letters of cancelled jobs whose handlers have not stopped. A job ends in only one way, so they stay
// cancelled, but they lose their claims, which frees their keys.
func (c *segmentChange) endCancelled(ctx context.Context, cur *record.Cursor, jobs []record.OffsetRange) (after *record.Cursor, err error) {
	after = cur
	c.stayCancelled = rangeset.Union(append(c.stayCancelled, jobs...))
	if !c.req.DryRun {
		update := cursors.FinishDropped(cur, jobs)
		update.Wake = c.sub.WakeScope(c.m.Topic)
		commit := func(ops []meta.Op) (meta.Result, error) { return c.s.Cursors.WriteAtomically(ctx, ops) }
		settled := c.s.Cursors.Settle(ctx, c.sub, cursors.Settlement{Update: update, Read: cur, Commit: commit})
		after, err = settled.After, settled.Err
	}
	if err == nil {
		c.confirmed = rangeset.Union(append(c.confirmed, jobs...))
	}
	return after, err
}
