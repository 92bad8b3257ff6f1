package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/detached"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// An unreadable payload is retried after firstUnreadableDelay, doubled with each delivery up to maxUnreadableDelay.
	firstUnreadableDelay = time.Second
	maxUnreadableDelay   = time.Minute
	// copyRetryDelay lets other messages pass one whose copy is not ready, or has no room on the disk.
	copyRetryDelay = 2 * time.Second
)

// claimFetch is the read of one run of a claim.
type claimFetch struct {
	logview.Fetch
	claim *plannedClaim
	// withheld are messages that were read, but must wait for an earlier message of their key that was not.
	withheld []record.OffsetRange
}

// deliver reads the messages that the pass has claimed, and releases those that it cannot read. Their delivery counts
// if the payload is missing or damaged, but not if the store failed. If ctx has ended, all claims are reverted.
//
// The bodies are read after the write, so that a claim which loses a conflict has read none.
func (c *claimPass) deliver(ctx context.Context) ([]logview.Delivery, error) {
	fetches, reads := c.planFetches(ctx)
	err := c.s.Views.FetchAll(ctx, reads, c.req.byReference)
	if ctx.Err() != nil {
		err = meta.Canceled(ctx, "claim")
	}
	if err != nil {
		c.s.revertClaims(ctx, c.claims)
		return nil, err
	}
	deliveries, err := c.collectDeliveries(fetches)
	c.releaseUndelivered(ctx, fetches)
	return deliveries, err
}

// planFetches returns a claimFetch for each run of the pass's claims, and pointers to their reads.
func (c *claimPass) planFetches(ctx context.Context) ([]claimFetch, []*logview.Fetch) {
	claims, n := c.claims, 0
	for i := range claims {
		n += len(claims[i].Runs)
	}
	all, fetches := make([]claimFetch, n), make([]*logview.Fetch, 0, n)
	for i := range claims {
		for j := range claims[i].Runs {
			f := &all[len(fetches)]
			f.claim, f.Run = &claims[i], &claims[i].Runs[j]
			f.ByReference = c.req.largeByReference && f.Run.Loc.Ref.Kind == record.RefPayload &&
				f.Run.Bytes > max(c.req.limits.BytesLeft, queue.DefaultClaimBytes)
			fetches = append(fetches, &f.Fetch)
		}
	}
	return all, fetches
}

// collectDeliveries returns the messages that were read, in the order of the response. It returns the error of a read only
// if there are none.
func (c *claimPass) collectDeliveries(fetches []claimFetch) (_ []logview.Delivery, err error) {
	if c.sub.OrderedByKey() {
		withholdBehindUnread(fetches)
	}
	deliveries := make([]logview.Delivery, 0, len(fetches))
	for n := range fetches {
		f := &fetches[n]
		claim := &f.claim.Claim
		for _, d := range f.Deliveries {
			d.Segment, d.ClaimedFrom = f.claim.seg.ID, f.claim.seg
			d.Claim, d.Attempt, d.ClaimExpires = claim.ID, claim.Attempt, claim.Parts[0].Expires
			d.LastAttempt, d.RunAlone = f.claim.sub.Exhausted(claim.Attempt), f.claim.RunsAlone(f.claim.sub)
			d.PreviousFailure, d.HasOwnJobID = f.claim.PreviousFailure(), logview.AssignsJobIDs(f.claim.m.Topic)
			if f.claim.sub.KeepFirstDelivery {
				d.FirstDelivered = claim.FirstDelivered
			}
			deliveries = appendWithProgress(deliveries, &d, f.claim.progress)
		}
		if !errors.Is(f.Err, detached.ErrPending) {
			err = cmp.Or(err, f.Err)
		}
	}
	if len(deliveries) == 0 {
		return nil, err
	}
	if c.sub.OrderedByKey() {
		slices.SortFunc(deliveries, func(a, b logview.Delivery) int {
			return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Offset, b.Offset))
		})
	}
	if c.req.isFIFO(c.sub) {
		deliveries = sortByMessageGroup(deliveries, c.claims)
	}
	return deliveries, nil
}

// segmentKey is a key within one segment.
type segmentKey struct {
	seg queue.SegmentID
	key logview.KeyHash
}

// keyInRun returns the key of a run's message. A run from a distributed leaf has no keys, and needs none: each of its messages is the
// only one of its key in the response.
func keyInRun(r *logview.Run, off queue.Offset) logview.KeyHash {
	if len(r.Keys) == 0 {
		return logview.NoKey
	}
	return r.Keys[off-r.Lo]
}

// withholdBehindUnread removes messages from the response if an earlier message of their key could not be read.
func withholdBehindUnread(fetches []claimFetch) {
	firstUnread := make(map[segmentKey]queue.Offset)
	noteUnread := func(r *logview.Run, unread record.OffsetRange) {
		for off := unread.Lo; off < unread.Hi; off++ {
			id := segmentKey{r.Segment, keyInRun(r, off)}
			if first, ok := firstUnread[id]; id.key != logview.NoKey && (!ok || off < first) {
				firstUnread[id] = off
			}
		}
	}
	for n := range fetches {
		f := &fetches[n]
		for _, r := range f.Unreadable {
			noteUnread(f.Run, r)
		}
		noteUnread(f.Run, f.Omitted)
		if f.Err != nil {
			noteUnread(f.Run, f.Run.OffsetRange)
		}
	}
	if len(firstUnread) == 0 {
		return
	}
	for n := range fetches {
		f := &fetches[n]
		var kept []logview.Delivery
		for i := range f.Deliveries {
			d := &f.Deliveries[i]
			from := 0
			for j := range d.Count {
				off := d.Offset + queue.Offset(j)
				first, ok := firstUnread[segmentKey{f.Run.Segment, keyInRun(f.Run, off)}]
				if !ok || off < first {
					continue
				}
				kept = d.AppendPart(kept, from, j)
				from = j + 1
				f.withheld = rangeset.Append(f.withheld, record.OffsetRange{Lo: off, Hi: off + 1})
			}
			kept = d.AppendPart(kept, from, d.Count)
		}
		f.Deliveries = kept
	}
}

// releaseUndelivered releases the messages that were claimed but are not in the response, with one update per claim.
func (c *claimPass) releaseUndelivered(ctx context.Context, fetches []claimFetch) {
	for n := range fetches {
		f := &fetches[n]
		pc := f.claim
		for _, r := range f.Unreadable {
			retryAt := c.now.Add(min(firstUnreadableDelay<<min(pc.Claim.Attempt-1, 10), maxUnreadableDelay))
			pc.undelivered = append(pc.undelivered, record.Retry{
				OffsetRange: r, Attempts: pc.Claim.Attempt, NotBefore: retryAt, Reason: cursors.ReasonUnreadable,
				FirstDelivered: pc.Claim.FirstDelivered,
			})
			c.noteDue(retryAt)
		}
		switch {
		case errors.Is(f.Err, detached.ErrPending), queue.Is(f.Err, queue.KindFull):
			retryAt := c.s.Clock.Millis().Add(copyRetryDelay)
			for _, retry := range pc.RetriesFor(f.Run.OffsetRange) {
				retry.NotBefore = retryAt
				pc.undelivered = append(pc.undelivered, retry)
			}
			c.noteDue(retryAt)
		case f.Err != nil:
			f.withheld = append(f.withheld, f.Run.OffsetRange)
		case f.Omitted.Len() > 0:
			f.withheld = append(f.withheld, f.Omitted)
		}
		for _, r := range f.withheld {
			pc.undelivered = append(pc.undelivered, pc.RetriesFor(r)...)
		}
	}
	if !slices.ContainsFunc(c.claims, func(pc plannedClaim) bool { return len(pc.undelivered) > 0 }) {
		return
	}
	parallel.For(len(c.claims), func(i int) {
		if pc := &c.claims[i]; len(pc.undelivered) > 0 {
			c.s.revertMessages(ctx, pc, pc.undelivered)
		}
	})
}
