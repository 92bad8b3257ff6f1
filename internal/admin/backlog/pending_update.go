package backlog

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file applies an operator's action to one cursor record. Messages in a claim are changed by the AckUpdate that
// their consumer would send, and all others by a ClaimUpdate. Both are conditional on the messages' state as it was read,
// so repeating an update is harmless.

// maxOperatorConflicts limits the consecutive updates of an operator's action that conflict. It is generous, because a
// consumer may claim and release a poison message as fast as the store allows.
const maxOperatorConflicts = 100

// changeRecord applies the action to the wanted messages that a record holds, and plans again from the record's current
// state after each conflict. cur is nil if the cursor does not exist. It returns the latest known state of the record, and
// the messages that were not found there: they are done, or have moved to a leaf.
func (c *segmentChange) changeRecord(
	ctx context.Context, cur *record.Cursor, wanted []record.OffsetRange,
) (absent []record.OffsetRange, latest *record.Cursor, _ error) {
	isLeaf := cur != nil && cur.Leaf != ""
	limit := move.MaxMessages
	var now queue.Millis
	retry := cursors.NewRetry()
	for conflicts, stale := 0, false; cur != nil || !isLeaf; {
		// After an update with an unknown outcome, cur may be stale. The time stands still until a response replaces cur, so
		// that the update is repeated even if the claim has expired since. Otherwise its messages would count as unchanged.
		if !stale {
			now = c.s.Clock.Millis()
		}
		batch := c.nextBatch(cur, wanted, now)
		if len(batch) == 0 {
			break
		}
		batch, after, err := c.write(ctx, cur, batch, limit)
		failed, conflict := meta.AsConditionFailed(err)
		switch {
		case err == nil:
			stale = stale && after == cur
			cur, conflicts = after, 0
			retry.Reset()
		case conflict, errors.Is(err, move.ErrRelocated):
			conflicts++
			if conflicts > maxOperatorConflicts {
				return nil, nil, c.tooManyConflicts()
			}
			if conflict {
				cur, stale = cursors.Current(failed), false
			}
		case queue.Is(err, queue.KindTooLarge) && c.req.Action == ActionDeadLetter && limit > 1:
			limit = 1 // the messages' headers do not fit into one head together
		default:
			if queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindCanceled) {
				c.uncertain, stale = append(c.uncertain, batch...), true
			}
			if !queue.Retryable(err) || queue.Is(err, queue.KindCanceled) || !retry.Next(ctx) {
				return nil, nil, err
			}
		}
	}
	return rangeset.Subtract(c.remaining(wanted), cursors.UnfinishedIn(cur)), cur, nil
}

// remaining returns the wanted messages that are neither changed for certain nor excluded.
func (c *segmentChange) remaining(wanted []record.OffsetRange) []record.OffsetRange {
	return rangeset.Subtract(rangeset.Subtract(wanted, c.confirmed), c.excluded)
}

// nextBatch returns wanted messages to which the action applies and which one update can change: those of one claim, or
// all that are in no claim.
func (c *segmentChange) nextBatch(cur *record.Cursor, wanted []record.OffsetRange, now queue.Millis) (batch []pendingRange) {
	cur = cmp.Or(cur, c.initial)
	if cur == nil {
		return nil
	}
	ranges := pendingRanges(c.sub, cur, now)
	if unclaimed := (record.OffsetRange{Lo: max(cur.Next, c.view.Start), Hi: c.unclaimedEnd}); cur.Leaf == "" && unclaimed.Lo < unclaimed.Hi {
		ranges = append(ranges, pendingRange{OffsetRange: unclaimed, state: PendingReady})
	}
	for _, r := range cutTo(ranges, c.remaining(wanted)) {
		switch why := c.unchangedReason(&r, now); {
		case why != "":
			c.explain(r.OffsetRange, why)
		case len(batch) == 0 || r.claim == batch[0].claim:
			batch = append(batch, cutTo([]pendingRange{r}, c.withoutRedelivered(&r))...)
		}
	}
	return batch
}

// withoutRedelivered returns the offsets of r, except for those that an uncertain release or retry may have made
// claimable. A consumer has claimed them since, and the action must not apply to the new delivery too.
func (c *segmentChange) withoutRedelivered(r *pendingRange) []record.OffsetRange {
	offsets := []record.OffsetRange{r.OffsetRange}
	for i := range c.uncertain {
		if old := &c.uncertain[i]; !c.req.Action.Finishes() && !old.sameEntry(r) {
			offsets = rangeset.Subtract(offsets, []record.OffsetRange{old.OffsetRange})
		}
	}
	return offsets
}

// sameEntry reports whether two ranges, from different reads of a cursor, stem from the same claim or the same release.
func (r *pendingRange) sameEntry(other *pendingRange) bool {
	if r.claim != nil && other.claim != nil {
		return r.claim.ID == other.claim.ID
	}
	return r.claim == other.claim && r.attempts == other.attempts && r.until == other.until
}

// write makes one update of cur for a batch, or for up to limit of its messages if they become dead letters. It returns
// the messages in the update, and the record afterwards.
func (c *segmentChange) write(
	ctx context.Context, cur *record.Cursor, batch []pendingRange, limit int,
) (written []pendingRange, after *record.Cursor, err error) {
	if c.cancels() {
		return batch, cur, c.cancel(ctx, batch)
	}
	if c.req.Action == ActionDeadLetter && c.sub.JobQueue && batch[0].state == PendingInFlight {
		cancelled, err := c.cancelledAmong(ctx, batch)
		if err != nil {
			return nil, cur, err
		}
		if len(cancelled) > 0 {
			after, err = c.endCancelled(ctx, cur, cancelled)
			return cutTo(batch, cancelled), after, err
		}
	}
	var msgs []move.Message
	if c.req.Action == ActionDeadLetter && (!c.req.DryRun || !c.req.All) { // a count of all messages reads no refs
		if batch, msgs, err = c.selectDeadLetters(ctx, batch, limit); err != nil || len(batch) == 0 {
			return nil, cur, err
		}
	}
	st := cursors.Settlement{Read: cur}
	if st.Update, err = c.update(ctx, cur, batch); err != nil {
		return nil, cur, err
	}
	switch {
	case c.req.DryRun:
		after = cur
	case len(msgs) > 0:
		from := move.Source{Map: c.m, Subscription: c.sub, Segment: c.seg, Cursor: st.Update.Target(), View: c.view}
		st.Commit = c.s.Mover.DeadLetterCommit(ctx, from, msgs)
		settled := c.s.Cursors.Settle(ctx, c.sub, st)
		after, err = settled.After, settled.Err
		if err == nil && cur != nil && cursors.MayHaveSplit(cur, after) {
			// After a lost response, messages that have moved to a leaf look as if they were done.
			c.uncertain = append(c.uncertain, batch...)
			return batch, after, nil
		}
		if _, conflict := meta.AsConditionFailed(err); !conflict { // the condition on a deleted leaf also fails with NotFound
			err = explainDeadLetterTopic(c.sub, err)
		}
	default:
		st.Commit = func(ops []meta.Op) (meta.Result, error) { return c.s.Cursors.WriteAtomically(ctx, ops) }
		settled := c.s.Cursors.Settle(ctx, c.sub, st)
		after, err = settled.After, settled.Err
	}
	if err == nil {
		c.confirmed = rangeset.Union(append(c.confirmed, offsetsOf(batch)...))
	}
	return batch, after, err
}

// selectDeadLetters returns up to limit messages of a batch that can be moved, both as ranges and one by one. It excludes
// those that cannot. The ones that have expired are left to the next claim, which counts them for retention.
func (c *segmentChange) selectDeadLetters(
	ctx context.Context, batch []pendingRange, limit int,
) (movable []pendingRange, msgs []move.Message, _ error) {
	sc := cursors.NewScanner(c.view, c.view.Now, cursors.Budget{MessagesLeft: limit})
	for i := 0; i < len(batch) && !sc.Finished(); i++ {
		r, sel := &batch[i], &cursors.Selection{Limit: limit}
		sc.Filter = nil
		if r.state == PendingReady {
			sc.Filter = c.sub.Filter.Headers
		}
		next, err := sc.ScanRange(ctx, sel, r.OffsetRange)
		switch {
		case err != nil && !logview.IsUnreadable(err):
			return nil, nil, err
		case next < r.Hi && !sc.Finished():
			c.exclude([]record.OffsetRange{{Lo: next, Hi: next + 1}}, unchangedUnreadable)
		}
		c.exclude(sel.Discarded, unchangedGone)
		movable = append(movable, cutTo(batch[i:i+1], rangeset.Subtract(sel.Consumed(), sel.Discarded))...)
		msgs = append(msgs, move.Selected(sel, r.attempts, cmp.Or(c.req.Reason, r.reason, move.ReasonOperator))...)
	}
	return movable, msgs, nil
}

// update returns the update of cur that applies the action to a batch.
func (c *segmentChange) update(ctx context.Context, cur *record.Cursor, batch []pendingRange) (meta.Op, error) {
	now := c.s.Clock.Millis()
	if batch[0].claim != nil {
		return c.claimedUpdate(cur, batch, now), nil
	}
	u := c.unclaimedUpdate(cur, batch, now)
	err := c.rankPassed(ctx, cmp.Or(cur, c.initial), &u, now)
	return u, err
}

// rankPassed lets the messages that u moves Next past keep their turn. In a fair subscription, only those that a claim would defer may look
// deferred, because no claim looks for other keys among them.
func (c *segmentChange) rankPassed(ctx context.Context, cur *record.Cursor, u *record.ClaimUpdate, now queue.Millis) (err error) {
	var floods []record.OffsetRange
	if passed := (record.OffsetRange{Lo: max(u.From, c.view.Start), Hi: u.To}); c.sub.Fair && !c.req.DryRun && passed.Lo < passed.Hi {
		if floods, err = c.s.FindFloods(ctx, c.sub, c.view, cur, passed); err != nil {
			return err
		}
	}
	switch {
	case c.sub.TracksKeys() && len(floods) == 0: // otherwise the next claim moves the floods to chains, which take turns
		cursors.MarkUnreached(u)
	case cursors.FairWithoutChains(c.sub):
		var retries []record.Retry
		for _, r := range u.AddRetries {
			if offsets := []record.OffsetRange{r.OffsetRange}; r.Lo < u.From {
				retries = append(retries, r)
			} else {
				retries = append(retries, cursors.RetriesFor(rangeset.Intersect(offsets, floods), r)...)
				retries = append(retries, cursors.RetriesFor(rangeset.Subtract(offsets, floods), record.Retry{NotBefore: now})...)
			}
		}
		u.AddRetries = retries
	}
	return nil
}

// claimedUpdate returns the update for messages of one claim.
func (c *segmentChange) claimedUpdate(cur *record.Cursor, batch []pendingRange, now queue.Millis) record.AckUpdate {
	claim := batch[0].claim
	ranges := offsetsOf(batch)
	u := record.AckUpdate{Subscription: c.sub.ID, Segment: c.seg.ID, Leaf: cur.Leaf, Claim: claim.ID, Wake: c.sub.WakeScope(c.m.Topic)}
	retry := record.Retry{Attempts: claim.Attempt, NotBefore: now, Reason: batch[0].reason, FirstDelivered: claim.FirstDelivered}
	switch c.req.Action {
	case ActionRelease:
		retry.Attempts--
		retry.FirstDelivered = c.sub.FirstDeliveredOfRelease(claim, batch[0].inFlightFor)
		u.Release = cursors.RetriesFor(ranges, retry)
	case ActionRetry: // the claim has expired, so nobody knows which of its messages failed
		for i := range batch {
			r := &batch[i]
			retry.OffsetRange, retry.Attempts, retry.Reason = r.OffsetRange, r.attempts, r.reason
			retry.Isolate = !c.sub.NoIsolation && r.reason == cursors.ReasonClaimExpired
			u.Release = append(u.Release, retry)
		}
	case ActionSkip, ActionDeadLetter:
		u.Done = ranges
	}
	u.All = true
	return u
}

// unclaimedUpdate returns the update for messages that are in retries, or that no claim has reached.
func (c *segmentChange) unclaimedUpdate(cur *record.Cursor, batch []pendingRange, now queue.Millis) record.ClaimUpdate {
	u := cursors.EmptyUpdate(cmp.Or(cur, c.initial))
	u.Wake = c.sub.WakeScope(c.m.Topic)
	if cur == nil {
		u.Create = c.initial
	}
	for i := range batch {
		r := &batch[i]
		if r.retry == nil {
			u.To = r.Hi
		} else if !slices.Contains(u.DropRetries, *r.retry) {
			u.DropRetries = append(u.DropRetries, *r.retry)
		}
		if c.req.Action.Finishes() {
			u.Done = append(u.Done, r.OffsetRange)
			continue
		}
		due := *r.retry
		due.OffsetRange, due.NotBefore = r.OffsetRange, now
		u.AddRetries = append(u.AddRetries, due)
	}
	// The other messages of the replaced retries stay as they are. Those that Next passes become retries without a
	// delivery, as when a claim skips them, unless they were truncated.
	passed := record.Retry{OffsetRange: record.OffsetRange{Lo: min(max(u.From, c.view.Start), u.To), Hi: u.To}}
	if u.From < passed.Lo {
		u.Done = append(u.Done, record.OffsetRange{Lo: u.From, Hi: passed.Lo})
	}
	changed := offsetsOf(batch)
	for _, retry := range append(slices.Clone(u.DropRetries), passed) {
		for _, rest := range rangeset.Subtract([]record.OffsetRange{retry.OffsetRange}, changed) {
			retry.OffsetRange = rest
			u.AddRetries = append(u.AddRetries, retry)
		}
	}
	return u
}

// exclude gives up on messages that the action cannot handle in any state.
func (c *segmentChange) exclude(ranges []record.OffsetRange, why string) {
	for _, r := range ranges {
		c.explain(r, why)
	}
	c.excluded = rangeset.Union(append(c.excluded, ranges...))
}

// explain records why the action does not apply to messages that a record still holds.
func (c *segmentChange) explain(r record.OffsetRange, why string) {
	if c.req.Action.Finishes() { // an uncertain update has evidently not finished them
		c.uncertain = cutTo(c.uncertain, []record.OffsetRange{{Hi: r.Lo}, {Lo: r.Hi, Hi: queue.MaxOffset}})
	}
	for off := r.Lo; off < r.Hi && !c.req.All; off++ {
		c.reasons[off] = why
	}
}

func (c *segmentChange) tooManyConflicts() error {
	return &queue.Error{
		Op: "change pending messages", Subject: string(c.seg.ID), Kind: queue.KindThrottled,
		Message: "consumers keep changing the messages; try again, or pause the subscription first",
	}
}
