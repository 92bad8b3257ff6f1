package backlog

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds out whether the jobs of an asynchronous trigger time out instead of being settled. Nothing stores the time of an
// acknowledgement. But jobs start roughly in the order of their offsets, so the timeouts that matter are those after the last settled
// message of each segment.

// settledScanRefs limits the refs of a segment that are examined to find its last settled message.
const settledScanRefs = 32

// Timeouts describes the jobs that have timed out since the last one that was settled. It is zero if there are none.
type Timeouts struct {
	// Messages counts the messages whose last finished attempt has timed out, and DeadLetters those among them that were moved.
	Messages, DeadLetters uint64
	// MostFailures is the largest number of failed deliveries of such a message that is still unfinished.
	MostFailures uint32
	// Last is about when the last job timed out.
	Last queue.Millis
	// NoneSettled is set if the subscription has never finished a message in another way.
	NoneSettled bool
	// Extended counts the running jobs that have outlived the job timeout, which shows that their handlers work.
	Extended uint64
}

// Timeouts examines the jobs of an asynchronous trigger. letters are the subscription's recent dead letters. It makes no store
// call unless a job has timed out. Then it usually reads one page of each segment, and with a filter up to settledScanRefs indexes.
// If a read fails, the messages that it concerns count as settled.
func (e *Examination) Timeouts(ctx context.Context, letters []DeadLetter) Timeouts {
	letters = slices.DeleteFunc(slices.Clone(letters), func(l DeadLetter) bool { return l.Reason != move.ReasonJobTimeout })
	hasTimeout := func(c *segmentCount) bool {
		return slices.ContainsFunc(c.ranges, func(r unfinishedRange) bool { return r.timedOut() })
	}
	if len(letters) == 0 && !slices.ContainsFunc(e.segments, hasTimeout) {
		return Timeouts{}
	}
	t := Timeouts{NoneSettled: true}
	var newestSettled queue.Millis
	for _, c := range e.segments {
		if c.err != nil || e.sub.StartsAfter(c.seg) {
			continue
		}
		unsettled := c.unfinishedOffsets()
		own := slices.DeleteFunc(slices.Clone(letters), func(l DeadLetter) bool { return l.source.Segment != c.seg.ID })
		for _, l := range own {
			unsettled = append(unsettled, record.OffsetRange{Lo: l.source.Offset, Hi: l.source.Offset + 1})
		}
		all := []record.OffsetRange{{Lo: min(e.sub.Cut[c.seg.ID], c.status.End), Hi: c.status.End}}
		end, visible := e.lastSettled(ctx, c, rangeset.Subtract(all, rangeset.Union(unsettled)))
		t.NoneSettled = t.NoneSettled && end == 0
		newestSettled = max(newestSettled, visible)
		t.addUnfinished(e, c, end)
		t.addDeadLetters(own, end)
	}
	if t.Messages == 0 || newestSettled > t.Last { // the first job after a repair may be in another segment
		return Timeouts{}
	}
	return t
}

// timedOut reports whether the last finished attempt of r's messages has ended with the expiry of their claim.
func (r *unfinishedRange) timedOut() bool {
	return r.existing > 0 && r.entry.reason == cursors.ReasonClaimExpired
}

// addUnfinished counts the unfinished messages of a segment that have timed out, from an offset on.
func (t *Timeouts) addUnfinished(e *Examination, c *segmentCount, from queue.Offset) {
	for i := range c.ranges {
		r := &c.ranges[i]
		if r.state == stateInFlight && r.entry.inFlightFor > e.sub.Trigger.JobTimeout {
			t.Extended += r.existing
			continue
		}
		if !r.timedOut() || r.Lo < from {
			continue
		}
		at := min(r.entry.until, e.Now)
		if r.state == stateInFlight {
			at = e.Now.Add(-r.entry.inFlightFor)
		}
		t.Messages += r.existing
		t.MostFailures = max(t.MostFailures, r.failures())
		t.Last = max(t.Last, at)
	}
}

// addDeadLetters counts the dead letters of a segment, from an offset on.
func (t *Timeouts) addDeadLetters(letters []DeadLetter, from queue.Offset) {
	for _, l := range letters {
		if l.source.Offset >= from {
			t.Messages++
			t.DeadLetters++
			t.Last = max(t.Last, l.MovedAt)
		}
	}
}

// lastSettled finds the last of the finished messages that the filter has not skipped. It returns the offset after that message and
// when the message became visible. Both are 0 if there is no such message, and the time also if it is unknown.
func (e *Examination) lastSettled(ctx context.Context, c *segmentCount, finished []record.OffsetRange) (end queue.Offset, visible queue.Millis) {
	refs := &readLimit{limit: settledScanRefs}
	for _, r := range slices.Backward(finished) {
		for r.Lo < r.Hi {
			if r.Hi <= c.view.Start || !refs.take() {
				return r.Hi, 0
			}
			loc, ok, err := c.view.ReadableRefAt(ctx, r.Hi-1)
			if err != nil || !ok {
				return r.Hi, 0
			}
			run := record.OffsetRange{Lo: max(r.Lo, loc.Offset), Hi: r.Hi}
			matching, err := e.matchingOffsets(ctx, c, loc, run)
			if err != nil {
				return r.Hi, 0
			}
			if len(matching) > 0 {
				return matching[len(matching)-1].Hi, loc.Ref.VisibleAt()
			}
			r.Hi = run.Lo
		}
	}
	return 0, 0
}
