package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// minClaimTimeout is the least time that a claim request gets in addition to its wait.
const minClaimTimeout = 10 * time.Second

// claimPlan describes a claim request that is about to be sent.
type claimPlan struct {
	messages int
	// freeSlots is how many of the messages could start at once.
	freeSlots int
	wait      time.Duration
	// ahead means that no free slot depends on this claim, which therefore does not wait for messages.
	ahead bool
}

// claimResult is the outcome of one claim request.
type claimResult struct {
	plan     claimPlan // as it was sent
	messages int       // number of messages queued for handlers
	full     bool      // the response was limited by the requested number of messages or bytes
	err      error
	began    time.Time
	took     time.Duration
	requeues int   // leases.requeueCount when the request was sent
	progress int64 // consumerRun.progress when the request was sent
	// hadUnsettled is set if the run held messages when the claim began. They may be settled before its result is processed.
	hadUnsettled bool
	// inconclusive means that an empty result does not prove that the subscription is empty: piggybacked acks were
	// rejected, the messages were parked, the poll was ended early, or the server has more messages to skip.
	inconclusive bool
	paused       bool
	needsSlots   bool // as in ClaimOptions
	pollPause    announcedPause
	// deliveryInterval and keyInterval are as in ClaimOptions.
	deliveryInterval, keyInterval time.Duration
}

// claimPacing is the history that determines when the next claim is sent.
type claimPacing struct {
	inFlight int
	outage   outage
	// since is when the last result was processed. The failure of a request that began earlier adds no information.
	since    time.Time
	schedule pollSchedule
	// refusedSince is when the first claim began that the server has not let wait, since the last one that it has served.
	refusedSince time.Time
	// shortPolls counts the calls of backOffShortPoll that have waited since the last message.
	shortPolls int
	// backlog means that the last claim probably left messages behind.
	backlog bool
	// needsSlots means that the server has last attempts, which it gives only to free slots.
	needsSlots bool
	// The current pause lasts until pauseEnd, or until consumerRun.progress differs from pauseProgress.
	pauseEnd      time.Time
	pauseProgress int64
	done          bool
}

// claimLoop claims messages until the run should end, and waits for the requests in flight. It returns the time at which
// it stopped sending requests.
func (r *consumerRun) claimLoop() time.Time {
	results := make(chan claimResult, r.options.Claims)
	var p claimPacing
	if !r.adaptiveWait {
		p.schedule.explicitWait = &r.options.Wait
	}
	for r.ctx.Err() == nil {
		if p.inFlight == 0 && (p.done || r.limitReached()) {
			break
		}
		var due <-chan time.Time
		if delay := r.claimDelay(&p); delay > 0 {
			due = time.After(delay)
		} else if plan := r.planClaim(&p); plan.messages > 0 {
			p.inFlight++
			go func() { results <- r.claim(plan) }()
			continue
		}
		changed := r.changed
		if p.inFlight == r.options.Claims {
			changed = nil // only a result allows another claim
		}
		select {
		case c := <-results:
			p.inFlight--
			r.handleClaimResult(&p, c)
		case <-due:
		case <-changed:
		case <-r.ctx.Done():
		}
	}
	stopped := time.Now()
	for range p.inFlight {
		<-results
	}
	return stopped
}

func (r *consumerRun) limitReached() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.remaining == 0 && r.requested+r.held == 0
}

// claimDelay returns how long to postpone the next claim while an announced poll pause applies. Besides pausing,
// the run then gives its handlers time to finish a batch, so that one claim carries all of the batch's acks.
func (r *consumerRun) claimDelay(p *claimPacing) time.Duration {
	if !r.metered.Load() || p.backlog && (r.options.Claims > 1 || !r.adaptivePrefetch) {
		return 0
	}
	if p.schedule.pause > 0 && p.pauseProgress == r.progress.Load() {
		return time.Until(p.pauseEnd)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	slotStarved := p.backlog && r.busy+len(r.ready) < len(r.slots) && !r.finishingBatch()
	if r.held == 0 || slotStarved || r.member != nil && r.member.awaited() {
		return 0
	}
	return busyAckLinger - time.Since(r.lastArrival)
}

// finishingBatch reports whether the running handlers are likely to return within moments. The caller holds r.mu.
func (r *consumerRun) finishingBatch() bool {
	for started := range r.handlerStarts {
		if started.Before(r.lastArrival) {
			return false
		}
	}
	estimate := r.sizer.estimate(time.Now())
	return estimate > 0 && estimate < defaultAckLinger
}

// planClaim reserves capacity for the next claim. The plan has no messages if no claim should be sent now.
func (r *consumerRun) planClaim(p *claimPacing) claimPlan {
	if p.done || p.inFlight == r.options.Claims || r.waitingAcks.Load() > 0 {
		return claimPlan{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.suspendedBy() != nil {
		return claimPlan{}
	}
	var plan claimPlan
	if r.member != nil {
		plan = r.member.planClaim(p)
	} else {
		plan = r.planUnpooledClaim(p)
	}
	plan.freeSlots = max(0, r.freeSlots()-len(r.ready)-r.requested)
	if p.needsSlots && plan.freeSlots == 0 {
		return claimPlan{}
	}
	r.requested += plan.messages
	r.remaining -= int64(plan.messages)
	return plan
}

// freeSlots returns how many more handlers the run could start now. The caller holds r.mu.
func (r *consumerRun) freeSlots() int {
	if r.member != nil {
		return r.member.freeSlots()
	}
	return len(r.slots) - r.busy
}

// planUnpooledClaim returns the next claim of a run that does not share its slots. The caller holds r.mu.
func (r *consumerRun) planUnpooledClaim(p *claimPacing) (plan claimPlan) {
	if r.adaptivePrefetch || r.metered.Load() && p.inFlight > 0 {
		// A long poll without a free slot would take messages from idle consumers, including those that this run gives back.
		plan.ahead = p.inFlight > 0 || r.busy+len(r.ready) >= len(r.slots)
	}
	if plan.ahead && !p.backlog {
		return claimPlan{}
	}
	if !plan.ahead {
		plan.wait = p.schedule.wait()
	}
	plan.messages = r.claimSize()
	return plan
}

// claimSize returns how many messages to claim now, or 0 if a request is not worthwhile. A request is worthwhile if a
// slot is free, or if there is capacity for half a claim; replacing each message as it finishes would cost one request
// per message. Large bodies are not prefetched, to bound memory. The caller holds r.mu.
func (r *consumerRun) claimSize() int {
	capacity := r.capacity(time.Now())
	maxClaim := int(min(int64(min(r.options.MaxMessages, capacity)), r.remaining))
	occupied := r.requested + r.held
	if r.adaptivePrefetch {
		// A chain needs only one slot, however long it is, and must not keep other keys from the remaining slots.
		occupied = r.requested + r.busy + len(r.ready)
	}
	if occupied < len(r.slots) {
		return min(capacity-occupied, maxClaim)
	}
	free := capacity - r.requested - r.held
	if free < (maxClaim+1)/2 || r.bytes >= r.maxClaimBytes() || r.stalled() {
		return 0
	}
	return min(free, maxClaim)
}

// capacity returns how many messages the run should hold, including those that are being handled. The caller holds r.mu.
func (r *consumerRun) capacity(now time.Time) int {
	if r.adaptivePrefetch {
		return len(r.slots) + min(r.sizer.lookahead(r.handlerStarts, now), r.options.Prefetch)
	}
	return len(r.slots) + r.options.Prefetch
}

func (r *consumerRun) maxClaimBytes() int64 {
	return cmp.Or(r.options.MaxBytes, queue.DefaultClaimBytes)
}

// claim sends a claim request with the pending acks, and queues its messages for the handlers.
func (r *consumerRun) claim(plan claimPlan) claimResult {
	c := claimResult{
		plan: plan, began: time.Now(), progress: r.progress.Load(),
		requeues: r.leases.requeueCount(), hadUnsettled: r.leases.hasUnsettled(),
	}
	o := ClaimOptions{
		MaxMessages: plan.messages, MaxBytes: r.options.MaxBytes, VisibilityTimeout: r.leases.visibility,
		ByReference: r.options.ByReference, largeByReference: true, Paused: &c.paused, More: &c.inconclusive,
		PollPause: &c.pollPause.longest, PollPauseAfter: &c.pollPause.after,
		DeliveryInterval: &c.deliveryInterval, KeyInterval: &c.keyInterval, FreeSlots: &plan.freeSlots, NeedsSlots: &c.needsSlots,
	}
	acks := r.takePiggybacked()
	if len(acks) > 0 {
		o.Ack = &ClaimAck{Receipts: receiptsOf(acks)}
		if !r.metered.Load() {
			c.plan.wait = 0 // a long poll would delay the acks' results
		}
	}
	o.Wait = c.plan.wait
	if o.Wait > 0 {
		o.PollID = r.client.ids.ID()
	} else if len(acks) > 0 || plan.ahead {
		r.piggybacked.claims.Add(1)
		defer r.piggybacked.claims.Add(-1)
	}
	ctx, finish := r.claimContext(o)
	defer finish()
	endedByPool, endedByIsolation := r.member.trackPoll(ctx, o.PollID), r.registerPoll(ctx, o.PollID)
	messages, err := r.sendClaim(ctx, o)
	c.inconclusive = endedByPool() || c.inconclusive
	c.inconclusive = endedByIsolation() || c.inconclusive
	switch {
	case len(acks) == 0:
	case o.Ack.Results != nil:
		r.handlePiggybackResults(acks, o.Ack.Results)
	default:
		r.ackSeparately(acks)
	}
	c.full = len(messages) == plan.messages || 2*inlineBytes(messages) >= r.maxClaimBytes()
	deliveries := r.parkFailed(r.leases.add(messages, r.leases.renewAfterLongPoll(ctx, messages, c.began)))
	c.messages, c.err, c.took = len(deliveries), err, time.Since(c.began)
	c.inconclusive = c.inconclusive || c.needsSlots || len(deliveries) < len(messages)
	r.giveBack("", r.enqueue(deliveries, &c)...)
	return c
}

// sendClaim makes a single attempt, because claimLoop must be able to stop between attempts. A response that takes longer
// than the visibility timeout is not worth waiting for.
func (r *consumerRun) sendClaim(ctx context.Context, o ClaimOptions) ([]*Received, error) {
	timeout := min(max(r.leases.visibility, minClaimTimeout), r.client.retry.AttemptTimeout)
	messages, err := r.client.claimTraced(ctx, r.topic, r.subscription, o, RetryPolicy{Attempts: 1, AttemptTimeout: timeout})
	if errors.Is(err, ErrEndOfTopic) || errors.Is(err, ErrTooManyInFlight) || isWaitRefused(err) {
		r.health.recordRequest(nil)
	} else {
		r.health.recordRequest(err)
	}
	return messages, err
}

func inlineBytes(messages []*Received) (n int64) {
	for _, m := range messages {
		n += int64(len(m.Body))
	}
	return n
}

// handleClaimResult updates p with the result of a claim, and waits if the next claim needs a backoff.
func (r *consumerRun) handleClaimResult(p *claimPacing, c claimResult) {
	if r.ctx.Err() != nil || c.err != nil && c.began.Before(p.since) {
		return
	}
	defer func() { p.since = time.Now() }()
	if isWaitRefused(c.err) {
		if isOver := r.waitInsteadOfServer(p, c); !isOver {
			return
		}
		c.err, c.paused = nil, r.paused
	}
	if c.err != nil {
		p.schedule.recordFailure()
		r.handleClaimError(p, c)
		return
	}
	p.outage, p.refusedSince = outage{}, time.Time{}
	r.notePause(c.paused)
	p.schedule.recordResponse(c.messages, c.inconclusive || c.plan.ahead, c.pollPause, time.Now())
	r.metered.Store(r.adaptiveWait && p.schedule.isMetered())
	if c.plan.wait > 0 && c.messages == 0 && !c.inconclusive && !p.schedule.isMetered() {
		// The jobs after a quiet period may be slow, so measure again unless requests must be saved.
		r.mu.Lock()
		r.sizer.reset()
		r.mu.Unlock()
	}
	// The server may return part of a backlog. Where requests are free, any sizable response justifies another claim,
	// unless the server may have ended it to bound a key's share of the lookahead.
	p.backlog = c.full || !r.metered.Load() && c.keyInterval == 0 && c.messages > len(r.slots)
	p.needsSlots = c.needsSlots
	switch {
	case c.messages > 0:
		p.shortPolls, p.done, r.endOfTopic = 0, false, false
		r.foundEmpty = false
	case c.inconclusive || c.plan.ahead:
	case p.schedule.pause > 0:
		p.pauseEnd = time.Now().Add(p.schedule.pause)
		p.pauseProgress = c.progress
	case c.plan.wait < r.options.Wait: // a long poll follows
	case r.options.StopWhenEmpty && r.member != nil && p.inFlight > 0:
		// Another claim may have taken the last messages, and a pool that shuts down would give them back.
	case c.keyInterval > 0 && c.plan.freeSlots == 0:
		// The server keeps a key's last token for a claim that can start its message, so this response proves nothing.
		r.backOffShortPoll(p, c)
	case r.options.StopWhenEmpty && r.idle(c.requeues) && !r.leases.retriesAfter(c.began):
		r.foundEmpty = true
		if r.member == nil {
			p.done = true
			break
		}
		r.member.markEmpty() // the source keeps polling until the others are empty too
		r.backOffShortPoll(p, c)
	default:
		r.backOffShortPoll(p, c)
	}
}

// waitInsteadOfServer pauses after a claim that has found nothing, and that the server had no memory to hold. Once such claims
// have lasted as long as the wait, it returns true instead, and they count as one empty long poll.
func (r *consumerRun) waitInsteadOfServer(p *claimPacing, c claimResult) (isOver bool) {
	p.outage = outage{}
	if p.refusedSince.IsZero() {
		p.refusedSince = c.began
	}
	if r.options.StopWhenEmpty && time.Since(p.refusedSince) >= c.plan.wait {
		return true
	}
	r.await(r.client.retryDelay(1, c.err))
	return false
}

// backOffShortPoll waits after an empty claim, so that a server that does not long-poll is not polled in a tight loop.
func (r *consumerRun) backOffShortPoll(p *claimPacing, c claimResult) {
	if r.options.Wait == 0 || c.took < r.options.Wait/2 {
		p.shortPolls++
		r.await(r.client.retryDelay(p.shortPolls, nil))
	}
}

func (r *consumerRun) handleClaimError(p *claimPacing, c claimResult) {
	atLimit, unsettled := queue.CodeOf(c.err) == queue.CodeTooManyInFlight, r.leases.hasUnsettled()
	switch {
	case errors.Is(c.err, ErrEndOfTopic):
		r.endOfTopic, p.done = !r.options.StopWhenEmpty, true
	case atLimit && c.hadUnsettled && !unsettled:
		// Our messages have been settled since the claim began, so there may be capacity now.
	case atLimit && (unsettled || r.freeInFlightCapacity()):
		r.await(r.client.retryDelay(1, c.err)) // some of the messages in flight are ours, so capacity will free up
	default:
		p.outage.record()
		if isPermanent(c.err) && !isExternal(c.err) || r.outageEndsRun(p.outage, c.err) {
			r.fail(c.err)
			return
		}
		// As with other requests, a brief failure that the RetryPolicy covers is not reported.
		if p.outage.failures >= r.client.retry.Attempts || !retryable(c.err, true) || isExternal(c.err) || c.took >= minClaimTimeout {
			r.options.OnError(c.err)
		}
		sleepUntilDone(r.ctx, r.client.retryDelay(p.outage.failures, c.err))
	}
}

func (r *consumerRun) notePause(paused bool) {
	if paused != r.paused && r.options.OnPause != nil {
		r.paused = paused
		r.options.OnPause(paused)
	}
}

// await waits for d, or until r.changed is signaled or r.ctx ends.
func (r *consumerRun) await(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-r.changed:
	case <-r.ctx.Done():
	}
}

// idle reports whether all claimed messages are settled, and none has become claimable again since leases.requeueCount
// returned requeues.
func (r *consumerRun) idle(requeues int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.held == 0 && !r.leases.hasUnsettled() && r.leases.requeueCount() == requeues
}
