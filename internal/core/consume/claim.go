package consume

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// A claim has three levels, with one file each. Each file is in call order, and no level calls the one above it.
//
//	claim.go         the request: find segments that may have messages, wait for a turn at their cursors, deliver
//	claim_cursor.go  one turn at a cursor (segmentTurn), for all requests that were waiting: read it, and claim from its records
//	claim_record.go  one attempt on a record of that cursor (recordAttempt): plan (package claimplan), and write the update
//
// A step that applies only to some subscriptions or deployments has a comment that begins with the feature's name.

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
	result, err := poll.run(ctx)

	// Seeks: one that has begun meanwhile may have missed the claims, which must then reach no consumer.
	for err == nil {
		reverted, checkErr := poll.revertIfMoved(ctx, &result)
		if checkErr != nil {
			return Claimed{}, checkErr
		}
		if !reverted {
			break
		}
		result, err = poll.run(ctx)
	}
	result.Settings = poll.sub
	if len(result.Acked) > 0 && poll.sub != nil {
		s.reportJobsEnded(ctx, poll.m, poll.sub, result.Acked, false)
	}

	// Completion: the end is announced before the consumer learns of it, and stops.
	if result.End && poll.sub.Policy().ReportsEnd && s.Ended != nil {
		s.Ended(ctx, poll.m, poll.sub)
	}

	// Ownership: the request counts towards the load of its topic.
	if s.router != nil && len(result.Deliveries) > 0 {
		s.router.Observe(result.Deliveries[0].ClaimedFrom)
	}
	return result, err
}

// run makes attempts until there are messages or the wait is over.
func (p *longPoll) run(ctx context.Context) (Claimed, error) {
	defer p.close()
	for {
		if err := p.open(ctx); err != nil {
			return p.abort(err)
		}

		// Ownership: if another server owns the topic, it waits and claims. If it fails to, this server takes over.
		if p.s.router != nil && p.findNewOwner(ctx) {
			if result, done, err := p.runAtOwner(ctx); done {
				return result, err
			}
			continue
		}

		// Completion: acks that are counted cannot share the claim's update. They go first, because they may unblock messages.
		if p.sub.Policy().CountsOutcomes {
			if p.finishAcks(ctx) && slices.ContainsFunc(p.acked, isThrottled) {
				// More messages would add to the overload, and a wait would keep the worker from repeating its acks.
				return Claimed{Subscription: p.sub.ID, Acked: p.acked, More: true}, nil
			}
		}

		p.s.consumers.NoteRequest(p.sub.ID, p.in.Consumer)
		p.Subscribe(p.m) // before the attempt reads, so that no signal is missed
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
	// If no body is readable, or all jobs are cancelled, an empty response would hide the messages behind them.
	for unreadable, passes := 0, 0; unreadable < 2 && passes < maxPassesOverCancels; passes++ {
		pass = p.newPass()
		pass.scanTopic(ctx)
		if len(pass.claims) == 0 && pass.refreshStaleMap(ctx) { // the messages may be in segments that the map lacked
			pass.scanTopic(ctx)
		}
		if len(pass.claims) == 0 {
			break
		}

		// The cursors are free again, so other long polls can claim while this one reads the bodies.
		p.stopWaiting(WakeFanOut)
		if deliveries, err := p.deliver(ctx, pass); len(deliveries) > 0 || err != nil {
			return pass, deliveries, err
		}
		if len(pass.claims) > 0 {
			unreadable++
		}
	}
	err := pass.emptyError(ctx)
	return pass, nil, err
}

// scanTopic claims from the segments that the subscription may read.
func (c *claimPass) scanTopic(ctx context.Context) {
	// Seeks: nothing is claimed while the live claims move to new cursors.
	if c.sub.Seek != nil {
		c.awaitSeek(ctx)
		return
	}

	// Rate limits and pauses: while no message may be delivered, the pass reads nothing.
	if c.sub.HasRateLimit() {
		c.noteRateLimit(c.s.Rates.EmptyUntil(c.sub, ratelimit.Total, c.now))
	}
	if c.atRateLimit || !c.req.drainOnly && (c.paused() || !c.checkResultTopic(ctx)) {
		return
	}

	// Delays: messages that are due move into their segments.
	if c.m.Topic.NeedsPromotion(c.now) {
		c.promoteDelayed(ctx)
	}

	// Ordering on DynamoDB: a pass that meets throttling leaves the store's capacity to acks and extensions.
	ctx = c.watchThrottling(ctx)

	// The loop repeats only for a subscription that reads archived segments, which it sees a few at a time.
	c.s.Cursors.LoadDrained(c.sub)
	for !c.superseded && len(c.claims) == 0 && ctx.Err() == nil {
		m, sub, err := c.m.ViewFor(ctx, c.sub)
		if err != nil {
			c.fail(err)
			return
		}
		c.m, c.sub = m, sub

		if !sub.TracksKeys() {
			c.scanSegments(ctx, m.Segments)
		} else {
			// Ordering and limits by key: a segment has to wait for its predecessors.
			for segs := range c.segmentsInKeyOrder(ctx) {
				if !c.scanSegments(ctx, segs) {
					break
				}
			}
		}

		c.forgetKept(ctx)
		if more := c.recordDrained(ctx); !more {
			return
		}
		if c.deadline.Passed() {
			c.leaveUnfinished()
			return
		}
	}
}

// scanSegments claims from one segment after another, and reports whether the pass should continue. A segment that fails
// does not stop the scan.
func (c *claimPass) scanSegments(ctx context.Context, segs []*record.Segment) bool {
	for turn := range c.upcomingTurns(ctx, segs) {
		if c.finished() || ctx.Err() != nil {
			return false
		}
		err := turn.readErr
		if err == nil {
			err = c.claimSegment(ctx, turn)
		}
		if errors.Is(err, errSubscriptionMoved) {
			c.superseded = true
			return false
		}
		c.noteSegmentResult(err)
	}
	return true
}

// claimSegment waits for a turn at the segment's cursor, and claims from it. The requests of this process that arrive during
// one turn share the next.
func (c *claimPass) claimSegment(ctx context.Context, turn *segmentTurn) error {
	w := &claimWaiter{pass: c, turn: turn}
	var err error
	switch {
	case c.req.selector.Span() != nil:
		// Triggers: a claim within a span reads other leaves than a group would, so it competes like another process.
		claimTogether(ctx, []*claimWaiter{w}, nil)
	case c.req.drainOnly:
		// Completion: the pass fails at the first deliverable message, which must not affect other requests.
		claimTogether(ctx, []*claimWaiter{w}, nil)
	case c.s.pacer != nil:
		// Pacing: a busy cursor has one turn in each commit interval, which acks share too.
		err = c.s.pacer.claim(ctx, w)
	default:
		err = c.s.claims.Do(ctx, cursorID{c.sub.ID, turn.seg.ID}, w, func(ctx context.Context, waiters []*claimWaiter) {
			claimTogether(ctx, waiters, nil)
		})
	}
	if err != nil {
		return meta.Canceled(ctx, "claim")
	}
	return w.err
}
