package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the path of a claim, in call order:
//
//	Claim         validates the request
//	run           makes attempts until there are messages or the wait is over
//	attempt       makes a pass over the topic, and delivers what it claimed
//	scanSegments  visits the segments in turn
//	claimSegment  claims from one segment, while no other request of this process does
//	read          1. reads the cursor, and the refs behind it
//	claimRecord   repeats the next two steps after a conflict
//	plan          2. selects messages
//	write         3. records them as claimed, with a conditional update of the cursor
//	deliver       4. reads the bodies, after the cursor is free for the next request
//
// Optional features attach at the seams that doc.go lists. Only two appear here, and both do nothing for a plain
// subscription: deadLetterExhausted, and the filter's SkipLimitReached.

// Claim returns messages of a subscription and hides them from other consumers for the visibility timeout. It scans the
// topic's segments, starting at a random one, until the request's limits are reached. If no message can be delivered now,
// it waits up to in.Wait. An empty result is not an error.
//
// A message whose payload is missing or damaged is not delivered, and affects no other message. It is retried after a
// delay, and each attempt counts as a delivery, so it eventually reaches the dead-letter topic.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; Invalid for a field that is out of range;
// Throttled with CodeTooManyInFlight if only the in-flight limit holds messages back; Canceled if ctx ends, in which
// case nothing stays claimed; a store's error if nothing could be claimed from another segment.
func (s *Service) Claim(ctx context.Context, in ClaimRequest) (Claimed, error) {
	poll, err := s.newLongPoll(ctx, &in)
	if err != nil {
		return Claimed{}, err
	}
	return poll.route(ctx) // calls run, on this server or on another
}

func (p *longPoll) run(ctx context.Context) (Claimed, error) {
	defer p.close()
	for {
		if err := p.open(ctx); err != nil {
			return p.abort(err)
		}
		pass, deliveries, err := p.attempt(ctx)
		if result, done, err := p.respondOrWait(ctx, pass, deliveries, err); done {
			return result, err
		}
	}
}

// attempt makes a pass over the topic and reads the bodies of the messages that it claimed. It always returns its last
// pass, even with an error.
func (p *longPoll) attempt(ctx context.Context) (*claimPass, []logview.Delivery, error) {
	var pass *claimPass
	for range 2 { // if no body is readable, an empty response would hide the healthy messages behind them
		pass = p.newPass()
		pass.scanTopic(ctx) // calls scanSegments
		if len(pass.claims) == 0 {
			break
		}
		p.leaveGroup(WakeFanOut) // other long polls can claim while this one reads
		if deliveries, err := p.deliver(ctx, pass); len(deliveries) > 0 || err != nil {
			return pass, deliveries, err
		}
	}
	err := pass.emptyError(ctx)
	return pass, nil, err
}

// scanSegments claims from one segment after another, and reports whether the pass should continue. A segment that fails
// does not stop the scan.
func (c *claimPass) scanSegments(ctx context.Context, segs []*record.Segment) bool {
	for cand := range c.candidates(ctx, segs) {
		if c.finished() || ctx.Err() != nil {
			return false
		}
		err := cand.err
		if err == nil {
			err = c.s.access.claim(ctx, c, cand) // waits for the cursor, and calls claimSegment
		}
		if errors.Is(err, errSubscriptionMoved) {
			c.superseded = true
			return false
		}
		c.noteSegmentResult(err)
	}
	return true
}

// claimSegment claims from one segment for the requests that were waiting for its cursor. A cursor is usually one record,
// and then the loop runs once and only claimRecord has work to do. A large cursor also has leaves, which hold the older
// messages and therefore come first.
func (g *claimGroup) claimSegment(ctx context.Context, cand *candidate) (result error) {
	if cand.view == nil { // unless it was read together with other segments
		if err := g.load(ctx, cand); err != nil { // calls read
			return err
		}
	}
	if ready, err := g.prepareSegment(ctx, cand); !ready {
		return err
	}
	defer g.s.storeExpired(ctx, g.sub, cand)
	defer g.noteIncompleteScan(cand)
	defer func() {
		g.finishYield(ctx, cand, result)
		g.reportSaturation(ctx, cand, result)
	}()
	for range cursors.MaxAttempts {
		wanted := g.MessagesLeft
		leavesHaveMore, err := g.claimLeaves(ctx, cand, true)
		if err != nil {
			return err
		}
		cand.scanTruncated = false
		if cand.cur, err = g.claimRecord(ctx, cand); err != nil {
			return err
		}
		if done, err := g.returnToLeaves(ctx, cand, leavesHaveMore); done {
			return err
		}
		// A scan that stopped at one of its limits without claiming anything has not shown that the segment is empty.
		if !cand.scanTruncated || g.MessagesLeft < wanted || g.SkipLimitReached() || cand.deadline.Passed() {
			return nil
		}
	}
	return nil
}

// read reads the first record of the segment's cursor, and the refs at which a claim would start. The cursor comes first,
// because it says whether those refs are in the head or in a page, and because a head that is read later cannot be behind it.
func (cand *candidate) read(ctx context.Context, s *Service, m *topics.Map, sub *record.Subscription, now queue.Millis) (err error) {
	view := s.Views.NewView(m, cand.seg, now).ForReader(sub.Name)
	if cand.cur, err = s.readCursor(ctx, record.CursorKey(sub.ID, cand.seg.ID), view); err != nil {
		return err
	}
	cand.view = view
	if cand.cur == nil { // the first claim that takes messages creates it, so that an empty poll writes nothing
		err = cand.view.LoadHead(ctx)
		cand.ahead = cand.view.IsBeyondHead(sub.Cut[cand.seg.ID])
		return err
	}
	_, _, err = cand.view.RefAt(ctx, max(cand.cur.Next, cand.view.Start))
	cand.ahead = cand.view.IsBeyondHead(cand.cur.Next)
	if queue.Is(err, queue.KindCorrupt) {
		return nil // a page is missing, which the scan handles
	}
	return err
}

// claimRecord claims from the cursor record cand.cur and returns its new state, or nil for a leaf that no longer
// exists.
func (g *claimGroup) claimRecord(ctx context.Context, cand *candidate) (*record.Cursor, error) {
	if err := g.revertExpired(ctx, cand); err != nil {
		return cand.cur, err
	}
	cur, err := g.deadLetterExhausted(ctx, cand)
	g.fail(err) // messages that cannot be moved now stay in the cursor, and others are still claimed
	contender, attemptCtx := g.s.Cursors.NewContender("claim", cand.seg.ID), ctx
	defer contender.Reset()
	for writes := 0; writes < cursors.MaxAttempts; {
		if cur == nil && cand.isLeaf() {
			return nil, nil // the leaf was deleted, so all of its messages are done
		}
		p, err := g.plan(attemptCtx, cand, cur) // calls claimPass.plan for each request of the group
		if err != nil {
			return cur, err
		}
		p.stampLastClaim(g.now)
		if !p.hasChanges() {
			g.noteFindings(p)
			return p.cur, nil
		}
		if p.discardable() && contender.ExpectsConflict(cur) { // only now, so that an empty poll locks nothing
			if attemptCtx, cur, err = contender.LockRecord(ctx, cur); err != nil {
				return cur, err
			}
			continue
		}

		var written bool
		if cur, written, err = g.write(attemptCtx, p); err != nil {
			return cur, err
		}
		if !written { // another process changed the record, so plan again from its current state
			g.conflicts++
			if g.yieldsAfterConflict(p) {
				return cur, errYielded
			}
			if attemptCtx, cur, err = contender.AwaitRecord(ctx, cur, g.contested...); err != nil {
				return cur, err
			}
			continue
		}

		p.cur = cur
		g.accept(p)
		g.noteFindings(p)
		if !g.scansAgain(p) {
			break
		}
		writes++
		contender.Reset()
	}
	return cur, nil
}

// plan selects the messages that one request claims from the record cur, within a budget. They come from two sources: the
// record's entries that are due again, and the new messages from its Next on. cur is nil if the cursor does not exist yet.
func (c *claimPass) plan(ctx context.Context, cand *candidate, cur *record.Cursor, b cursors.Budget) (_ *plan, err error) {
	p := newPlan(c.s, c.sub, cand, cur, b)
	p.pass = c
	if cur == nil {
		if err := p.view.LoadHead(ctx); err != nil {
			return nil, err
		}
		p.cur = cursors.Initial(c.sub, p.seg, p.view.Head)
		p.update.Create = p.cur
	}
	p.update.Leaf, p.update.From, p.update.To = p.cur.Leaf, p.cur.Next, p.cur.Next

	p.due, p.nextDue = cursors.DueEntries(c.sub, p.cur, c.now)
	if p.hasNew, err = cand.hasNewMessages(ctx, p.cur); err != nil || !p.hasNew && len(p.due) == 0 {
		return p, err
	}
	p.hasCandidates = true
	if err := p.prepareAdmission(ctx); err != nil {
		return nil, err
	}
	err = p.selectMessages(ctx) // for a plain request, selectOldest
	return p, err
}

// write writes the plan's update, which commits its claims, and returns the cursor record afterwards. The update's condition
// covers only the part of the record that the plan consumes, so that acks of other messages do not make it fail. If written
// is false the update did not take effect, and cur is the state to plan from again.
func (p *plan) write(ctx context.Context) (cur *record.Cursor, written bool, err error) {
	if cur, err = p.apply(ctx); err == nil {
		p.cand.noteExpired(p.sub, p.update.Done)
		return cur, true, nil
	}
	switch failed, conflict := meta.AsConditionFailed(err); {
	case conflict:
		return cursors.Current(failed), false, nil
	case errors.Is(err, errStaleSettings):
		cur, err = p.s.Cursors.Read(ctx, p.update.Target())
		return cur, false, err
	case queue.Is(err, queue.KindOutcomeUnknown), queue.Is(err, queue.KindCanceled):
		return p.resolveUnknownWrite(ctx, err, p.claims)
	}
	return nil, false, err
}

// resolveUnknownWrite finds out whether a plan's update took effect although its response was lost: if it did, the
// cursor holds the plan's random claim IDs. Unless it returns written, all claims of the write are reverted.
func (p *plan) resolveUnknownWrite(ctx context.Context, cause error, claims []plannedClaim) (cur *record.Cursor, written bool, err error) {
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	barrier := p.s.Meta.Barrier()
	if cur, err = p.s.Cursors.ReadWithRetry(cleanupCtx, p.update.Target()); err != nil {
		p.revertUnconfirmed(ctx, claims)
		return nil, false, cause
	}
	if ctx.Err() == nil && !queue.Is(cause, queue.KindCanceled) {
		if p.appliedIn(cur) {
			if err = barrier.Wait(ctx); err == nil { // the read may have seen a commit that is not durable yet
				return cur, true, nil
			}
		}
		p.revertUnconfirmed(ctx, claims) // if the update still arrives, it competes with the next plan like any other claim
		return cur, false, err
	}
	if p.appliedIn(cur) {
		p.s.revertClaims(ctx, claims)
	} else if !queue.Is(cause, queue.KindCanceled) { // a canceled write cannot arrive later
		p.revertUnconfirmed(ctx, claims)
	}
	return nil, false, &queue.Error{Op: "claim", Kind: queue.KindCanceled, Err: context.Cause(ctx)}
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
