package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/longpoll"
	"github.com/spillway-mq/spillway/internal/engine/move"
	"github.com/spillway-mq/spillway/internal/engine/ratelimit"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the path of a claim, in call order:
//
//	Claim          polls until there are messages or the wait is over
//	poll           makes one pass over the topic, and delivers what it claimed
//	scanTopic      promotes delayed messages, and chooses the segments to scan
//	scanSegments   visits the segments in turn
//	claimRouted    has the segment's owner run claimInTurn, if that is another server (forward.go)
//	claimInTurn    joins the queue of requests for a segment's cursor (doc.go compares the ways to the store)
//	claimTogether  forms a group of the requests that are waiting for one cursor, and applies rate limits
//	claimSegment   claims for the group from the cursor's overflow records (leaves), then from its first record
//	readCandidate  reads the cursor's first record, and the head or a page
//	claimRecord    plans an update of one record, and plans again after a conflict
//	plan           selects the messages for one request
//	writePlan      writes the update
//	deliver        reads the bodies, after the cursor is free for the next group
//
// The state is in three types: claimRequest, claimPass (both in claim_pass.go) and claimGroup (claim_group.go).

// Claim returns messages of a subscription and hides them from other consumers for the visibility timeout. It scans the
// topic's segments, starting at a random one, until the request's limits are reached. If no message is available, or
// only a rate limit or the in-flight limit holds messages back, it waits up to in.Wait. An empty result is not an
// error.
//
// A message whose payload is missing or damaged is not delivered, and affects no other message. It is retried after a
// delay, and each attempt counts as a delivery, so it eventually reaches the dead-letter topic.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; Invalid for a field that is out of range;
// Throttled with CodeTooManyInFlight if only the in-flight limit holds messages back; Canceled if ctx ends, in which
// case nothing stays claimed; a store's error if nothing could be claimed from another segment.
func (s *Service) Claim(ctx context.Context, in ClaimRequest) (Claimed, error) {
	req, err := s.newClaimRequest(&in)
	if err != nil {
		return Claimed{}, err
	}
	acks := newPiggybackedAcks(in.Ack) // only the first poll carries them
	var acked []error
	wait := &longPoll{Timer: longpoll.NewTimer(ctx, s.Clock, s.Hub, in.Wait), s: s}
	wait.EndEarly = in.EndWait
	defer wait.leaveGroup(0)
	origin := pollOrigin{began: s.Clock.Millis()}
	for {
		m, sub, err := s.openFor(ctx, &req)
		if err != nil {
			return Claimed{}, err
		}
		if in.EndIfReplaced && origin.replacedBy(sub) {
			return Claimed{Acked: acked}, nil
		}
		s.Presence.NoteRequest(sub.ID, in.Consumer)
		signal, unsubscribe := s.Hub.Wait(m.ID()) // before the poll, so that no signal is missed
		pass, deliveries, err := s.poll(ctx, &req, m, sub, acks, wait)
		empty, failed := len(deliveries) == 0, err != nil && !isTooManyInFlight(err)

		if acks != nil {
			pending := acks.pending()
			acked = s.finishAcks(ctx, &req, acks)
			acks = nil
			if pending && empty && !failed {
				unsubscribe()
				continue // the messages that were just acknowledged may have been blocking others
			}
		}

		if pass.superseded && empty && !failed {
			unsubscribe()
			continue // the next pass opens the subscription as it is now
		}

		end := err == nil && empty && !pass.paused() && pass.atEnd(ctx)
		if !empty || failed || end || wait.Expired() {
			unsubscribe()
			if empty && err == nil {
				s.Presence.NoteEmptyPoll(sub.ID, in.Consumer)
			}
			return Claimed{
				Deliveries: deliveries, Subscription: pass.sub.ID, Next: pass.nextDue, Acked: acked, End: end,
				Paused: empty && pass.paused(),
				More:   empty && !end && (pass.SkipLimitReached() || req.selector != nil && pass.advanced),

				DeliveryInterval: ratelimit.DeliveryInterval(pass.sub),
			}, err
		}
		if pass.SkipLimitReached() {
			unsubscribe()
			continue // there are more messages behind those that the filter skipped
		}
		handed := wait.sleepInGroup(ctx, pass, signal, isTooManyInFlight(err))
		unsubscribe()
		if handed != nil {
			s.Presence.NoteRequest(sub.ID, in.Consumer)
			if deliveries, err := handed.deliver(ctx); len(deliveries) > 0 || err != nil {
				return Claimed{Deliveries: deliveries, Subscription: handed.sub.ID, Next: handed.nextDue, Acked: acked}, err
			}
		}
		if ctx.Err() != nil {
			return Claimed{}, meta.Canceled(ctx, "claim")
		}
	}
}

// poll makes a pass over the topic and reads the bodies of the messages that it claimed. If none of them is readable it
// makes a second pass. It always returns the last pass, even with an error.
func (s *Service) poll(
	ctx context.Context, req *claimRequest, m *topics.Map, sub *record.Subscription, acks *piggybackedAcks, wait *longPoll,
) (*claimPass, []logview.Delivery, error) {
	var pass *claimPass
	for range 2 {
		pass = s.newClaimPass(req, m, sub, acks)
		pass.signaled = wait.Signaled
		pass.scanTopic(ctx)
		if pass.staleMap && !pass.superseded && len(pass.claims) == 0 { // the messages may be in segments that the map lacks
			if refreshed, err := s.Topics.Refresh(ctx, pass.m); err == nil {
				pass.m = refreshed
				pass.scanTopic(ctx)
			}
		}
		if len(pass.claims) == 0 {
			break
		}
		wait.leaveGroup(WakeFanOut)
		if deliveries, err := pass.deliver(ctx); len(deliveries) > 0 || err != nil {
			return pass, deliveries, err
		}
	}
	switch {
	case ctx.Err() != nil:
		return pass, nil, meta.Canceled(ctx, "claim")
	case pass.err != nil:
		return pass, nil, pass.err
	case len(pass.claims) == 0 && pass.atInFlightLimit:
		return pass, nil, tooManyInFlight(pass.sub)
	}
	return pass, nil, nil
}

// scanTopic promotes delayed messages that are due, and claims from the topic's segments.
func (c *claimPass) scanTopic(ctx context.Context) {
	c.noteRateLimit(c.s.Rates.EmptyUntil(c.sub, ratelimit.Total, c.now))
	if c.atRateLimit || c.paused() {
		return
	}
	if c.m.Topic.NeedsPromotion(c.now) {
		c.promoteDelayed(ctx)
	}
	c.s.Cursors.LoadDrained(c.sub)
	// The loop repeats only for a subscription that reads archived segments, which it sees a few at a time.
	for more := true; more && !c.superseded && len(c.claims) == 0 && ctx.Err() == nil; more = c.recordDrained(ctx) {
		m, sub, err := c.m.ViewFor(ctx, c.sub)
		if err != nil {
			c.fail(err)
			return
		}
		c.m, c.sub = m, sub
		if sub.TracksKeys() {
			c.scanInKeyOrder(ctx)
		} else {
			c.scanSegments(ctx, m.Segments)
		}
	}
}

// scanSegments claims from one segment after another, and reports whether the response has capacity left. A segment
// that fails does not stop the scan.
func (c *claimPass) scanSegments(ctx context.Context, segs []*record.Segment) bool {
	s := c.s
	first, width := c.startSegment(segs), 1
	for i := 0; i < len(segs); {
		var wave []*candidate
		for ; i < len(segs) && len(wave) < width; i++ {
			if seg := segs[(first+i)%len(segs)]; !s.Cursors.IsDrained(c.sub, seg) && c.req.selector.admitsSegment(seg.ID) {
				wave = append(wave, &candidate{seg: seg, owner: c.remoteOwner(seg)})
			}
		}
		if len(wave) > 1 {
			parallel.For(len(wave), func(j int) {
				if wave[j].owner == "" {
					wave[j].err = s.readCandidate(ctx, c.m, c.sub, c.now, wave[j])
				}
			})
		}
		claimsBefore := len(c.claims)
		for _, cand := range wave {
			if c.Satisfied() || c.atRateLimit || ctx.Err() != nil {
				return false
			}
			if cand.err != nil {
				c.fail(cand.err)
				continue
			}
			err := c.claimRouted(ctx, cand)
			if errors.Is(err, errSubscriptionMoved) {
				c.superseded = true
				return false
			}
			c.fail(err)
		}
		// While segments are empty, read more of them at once, so that a topic with many segments is quick to poll.
		// After a segment with messages, read the next one alone, because it may not be needed. Passes that have waited
		// for a paced cursor continue together, and share their reads instead.
		width = min(2*width, parallel.Limit)
		if len(c.claims) > claimsBefore || c.waited {
			width = 1
		}
	}
	return true
}

// claimInTurn claims from one segment. Requests that arrive while its cursor is being updated wait here, and share the
// next update.
func (c *claimPass) claimInTurn(ctx context.Context, cand *candidate) (err error) {
	waiter := &claimWaiter{pass: c, cand: cand}
	switch s := c.s; {
	case c.req.selector.span() != nil: // it reads other leaves than a group would, so it competes like another process
		s.claimTogether(ctx, []*claimWaiter{waiter}, nil)
	case s.pacer != nil:
		err = c.claimPaced(ctx, waiter)
	default:
		err = s.claims.Do(ctx, cursorID{c.sub.ID, cand.seg.ID}, waiter, func(ctx context.Context, waiters []*claimWaiter) {
			s.claimTogether(ctx, waiters, nil)
		})
	}
	if err != nil {
		return meta.Canceled(ctx, "claim")
	}
	return waiter.err
}

// claimTogether claims from one segment for all requests that are waiting for its cursor, and adds the acks of other
// requests to the update. No other request of this process claims from the cursor meanwhile. It returns the cursor as
// it left it, and whether it wrote a plan.
func (s *Service) claimTogether(ctx context.Context, waiters []*claimWaiter, acks []*piggybackedAcks) (_ *candidate, wrote bool) {
	first := waiters[0]
	cand := first.cand
	for _, w := range waiters {
		w.pass.restoreIsolation(cand.seg.ID)
	}
	if len(waiters) == 1 && first.pass.acks == nil && len(acks) == 0 {
		g := singleGroup(first.pass)
		first.err = g.claimWithinRate(ctx, cand)
		s.reportContention(ctx, g.m, g.conflicts, first.err)
		first.pass.noteEnd(cand)
		return cand, g.wrote
	}

	if len(waiters)+len(acks) > 1 {
		cand = &candidate{seg: cand.seg} // what the request read while it waited predates the last update
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, coalescedTimeout)
		defer cancel()
	}
	g := coalescedGroup(waiters, acks)
	err := g.claimWithinRate(ctx, cand)
	err = cmp.Or(err, g.err)
	s.reportContention(ctx, g.m, g.conflicts, err)
	g.reportTo(waiters, err)
	for _, w := range waiters {
		w.pass.noteEnd(cand)
	}
	return cand, g.wrote
}

// claimSegment claims from one segment: first from the cursor's leaves, if it has any, and then from its first record.
// The common case is a cursor without leaves, one call of claimRecord, and one iteration.
func (g *claimGroup) claimSegment(ctx context.Context, cand *candidate) error {
	s := g.s
	if cand.view == nil {
		if err := s.readCandidate(ctx, g.m, g.sub, g.now, cand); err != nil {
			return err
		}
	}
	if err := g.repairIfAhead(ctx, cand); err != nil {
		return err
	}
	if cursors.RoundRobin(g.sub) {
		if open, err := g.readAncestors(ctx, cand); !open {
			return err
		}
	}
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

		if cand.scanTruncated && cursors.RoundRobin(g.sub) {
			// Split now, while this process has cached the keys of the messages that it skipped.
			cand.cur, g.now, err = s.Cursors.SplitFirstRecord(ctx, g.sub, cand.view, cand.cur, g.now)
			if err != nil {
				return err
			}
		}
		if g.fifo() && leavesHaveMore && g.Satisfied() {
			s.cache.leavesFirst.Add(cursorID{g.sub.ID, cand.seg.ID}, struct{}{})
		}
		// Return to the leaves if the first record did not use the capacity that was reserved for it, or if a FIFO
		// claim has just moved groups to leaves.
		if (leavesHaveMore || g.fifo() && cand.scanTruncated) && !g.Satisfied() {
			if _, err := g.claimLeaves(ctx, cand, false); err != nil {
				return err
			}
			if err := s.flushLeafClaims(ctx, cand); err != nil || !g.fifo() {
				return err
			}
		}
		// Repeat only if the scan stopped early without claiming anything.
		if !cand.scanTruncated || g.MessagesLeft < wanted || g.SkipLimitReached() {
			return nil
		}
	}
	return nil
}

// readCandidate reads the first record of a segment's cursor, and the refs at which a claim would start.
func (s *Service) readCandidate(ctx context.Context, m *topics.Map, sub *record.Subscription, now queue.Millis, cand *candidate) (err error) {
	if cand.cur, err = s.Cursors.Read(ctx, record.CursorKey(sub.ID, cand.seg.ID)); err != nil {
		return err
	}
	cand.view = s.Views.NewView(m, cand.seg, now).ForReader(sub.Name)
	if cand.cur == nil {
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
	cur, err := g.deadLetterExhausted(ctx, cand)
	g.fail(err) // messages that cannot be moved now stay in the cursor, and others are still claimed
	for attempt := range cursors.MaxAttempts {
		if cur == nil && cand.cur != nil && cand.cur.Leaf != "" {
			return nil, nil // the leaf was deleted, so all of its messages are done
		}
		cand.allowance.Reset()
		p, err := g.plan(ctx, cand, cur)
		if err != nil {
			return cur, err
		}
		p.update.LeafClaims = cand.leafClaims
		p.stampLastClaim(g.now)
		if !p.hasChanges() {
			g.noteFindings(p)
			return p.cur, nil
		}

		var written bool
		if cur, written, err = g.s.writePlan(ctx, p); err != nil {
			return cur, err
		}
		if !written { // another process changed the record, so plan again from its current state
			if g.sub.RateLimit.IsSet() {
				return cur, errTokensTaken // all processes wake for the same token, so the bucket has probably changed too
			}
			g.conflicts++
			if attempt > 2 && !cursors.WaitToRetry(ctx, attempt-2) {
				return cur, meta.Canceled(ctx, "claim")
			}
			continue
		}

		cand.leafClaims = 0
		cand.allowance.Commit()
		p.cur = cur
		g.accept(p)
		g.noteFindings(p)
		if g.sub.TracksKeys() { // blocked messages may have to move to leaves before the next scan
			cand.scanTruncated = p.scanTruncated
			return cur, nil
		}
		if !p.scanTruncated || g.MessagesLeft <= 0 || g.SkipLimitReached() {
			return cur, nil
		}
	}
	return cur, &queue.Error{
		Op: "claim", Subject: string(cand.seg.ID), Kind: queue.KindThrottled, Message: "too many consumers at once",
	}
}

// plan plans what the request claims from the record cur, within a budget. cur is nil if the cursor does not exist yet.
//
// With ordering by key, a message is selected only if no message of its key is in flight and no earlier one was left
// behind. A plan therefore always has the first unfinished messages of a key. Of two plans for the same key only one
// can be written, because both consume the same part of the cursor.
func (c *claimPass) plan(ctx context.Context, cand *candidate, cur *record.Cursor, b cursors.Budget) (*plan, error) {
	p := &plan{
		Budget: b, pass: c, sub: c.sub, seg: cand.seg, view: cand.view, cur: cur, allowance: cand.allowance,
		inFlightElsewhere: cand.inFlightElsewhere, ancestors: cand.ancestors, aheadOfLeaf: cand.aheadOfLeaf,
		update: record.ClaimUpdate{Subscription: c.sub.ID, Segment: cand.seg.ID},
	}
	if cur == nil {
		if err := p.view.LoadHead(ctx); err != nil {
			return nil, err
		}
		p.cur = cursors.Initial(c.sub, p.seg, p.view.Head)
		p.update.Create = p.cur
	}
	p.update.Leaf, p.update.From, p.update.To = p.cur.Leaf, p.cur.Next, p.cur.Next

	due, nextDue := cursors.DueEntries(c.sub, p.cur, c.now)
	p.nextDue = nextDue
	hasNew, err := cand.hasNewMessages(ctx, p.cur)
	if err != nil || !hasNew && len(due) == 0 {
		return p, err
	}
	if c.req.isFIFO(c.sub) {
		err := p.planFIFO(ctx, cand, due, hasNew)
		return p, err
	}
	if err := p.deferFloods(ctx, cand, hasNew && c.req.selector.span() == nil); err != nil {
		return nil, err
	}
	sc, err := p.scanWithSelector(ctx, due, hasNew)
	if err != nil {
		return nil, err
	}
	p.adopt(sc)
	if sc.RateDue != 0 && !sc.AtInFlightLimit && !c.NonEmpty {
		cand.rateDue = p.nextDue
	}
	return p, nil
}

// writePlan writes a plan's conditional update, which commits its claims, and returns the cursor record afterwards. If
// written is false the update did not take effect, and cur is the state to plan from again.
func (s *Service) writePlan(ctx context.Context, p *plan) (cur *record.Cursor, written bool, err error) {
	if aged := p.view.AgedIn(p.update.Done); len(aged) == 0 {
		cur, err = s.applyWithTokens(ctx, &p.update, p.allowance)
	} else {
		from := move.Source{Subscription: p.sub, Segment: p.seg, View: p.view}
		cur, err = s.applyCountingAged(ctx, from, &p.update, aged, p.allowance)
	}
	if err == nil {
		return cur, true, nil
	}
	if failed, ok := meta.AsConditionFailed(err); ok {
		return cursors.Current(failed), false, nil
	}
	switch {
	case errors.Is(err, errTokensTaken) && p.update.Create == nil:
		return p.cur, false, err
	case errors.Is(err, errAgeChanged):
		cur, err = s.Cursors.Read(ctx, p.update.Target())
		return cur, false, err
	case queue.Is(err, queue.KindOutcomeUnknown), queue.Is(err, queue.KindCanceled):
		return s.resolveUnknownWrite(ctx, p, err)
	}
	return nil, false, err
}

// resolveUnknownWrite finds out whether a plan's update took effect although its response was lost: if it did, the
// cursor holds the plan's random claim IDs. If the caller has canceled meanwhile, those claims are reverted.
func (s *Service) resolveUnknownWrite(ctx context.Context, p *plan, cause error) (cur *record.Cursor, written bool, err error) {
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	barrier := s.Meta.Barrier()
	if cur, err = s.Cursors.ReadWithRetry(cleanupCtx, p.update.Target()); err != nil {
		return nil, false, cause // no consumer has the receipts, so the messages come back when the claims expire
	}
	if ctx.Err() == nil && !queue.Is(cause, queue.KindCanceled) {
		if !p.appliedIn(cur) {
			return cur, false, nil
		}
		err = barrier.Wait(ctx)
		return cur, err == nil, err
	}
	if p.appliedIn(cur) {
		s.revertClaims(ctx, p.claims)
	}
	return nil, false, &queue.Error{Op: "claim", Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}

// deliver reads the messages that the pass has claimed, and releases those that it cannot read. Their delivery counts
// if the payload is missing or damaged, but not if the store failed. If ctx has ended, all claims are reverted.
func (c *claimPass) deliver(ctx context.Context) ([]logview.Delivery, error) {
	s := c.s
	fetches, reads := newFetches(c.claims)
	if c.req.byReference && topics.ScopeOf(ctx) != "" {
		c.inlineBorrowed(fetches)
	}
	err := s.Views.FetchAll(ctx, reads, c.req.byReference)
	if ctx.Err() != nil {
		err = meta.Canceled(ctx, "claim")
	}
	if err != nil {
		s.revertClaims(ctx, c.claims)
		return nil, err
	}
	if c.sub.OrderedByKey() {
		withholdBehindUnread(fetches)
	}

	deliveries := make([]logview.Delivery, 0, len(fetches))
	for n := range fetches {
		f := &fetches[n]
		claim := &f.claim.claim
		for _, d := range f.Deliveries {
			d.Segment, d.ClaimedFrom = f.claim.seg.ID, f.claim.seg
			d.Claim, d.Attempt, d.ClaimExpires, d.FirstDelivered = claim.ID, claim.Attempt, claim.Parts[0].Expires, claim.FirstDelivered
			deliveries = append(deliveries, d)
		}
		err = cmp.Or(err, f.Err)
	}
	c.releaseUndelivered(ctx, fetches)
	if len(deliveries) == 0 {
		return nil, err
	}
	if c.sub.OrderedByKey() {
		slices.SortFunc(deliveries, func(a, b logview.Delivery) int {
			return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Offset, b.Offset))
		})
	}
	if c.req.isFIFO(c.sub) {
		deliveries = sortByGroup(deliveries, c.claims)
	}
	return deliveries, nil
}
