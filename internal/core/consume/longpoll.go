package consume

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides, between the attempts of a claim, whether it responds, tries again or sleeps.

// promotionPause returns how long a claim gives another process to promote or distribute messages, after n such pauses. The first lasts
// about one transaction.
func promotionPause(n int) time.Duration {
	pauses := [...]time.Duration{40 * time.Millisecond, 250 * time.Millisecond, time.Second}
	return pauses[min(n, len(pauses)-1)]
}

// shortPollPauses is how many of those pauses a claim without a wait makes. A client repeats its claim at once after a
// response with More, so they also keep idle workers from polling in a tight loop.
const shortPollPauses = 2

// errReplaced ends a request with ClaimRequest.EndIfReplaced, or one that another server has forwarded.
var errReplaced = errors.New("the subscription has been replaced")

// longPoll is one claim request, from its first attempt to its response. A request that does not wait is a long poll whose
// time is up from the start.
type longPoll struct {
	longpoll.Timer
	s      *Service
	in     *ClaimRequest
	req    claimRequest
	origin pollOrigin
	// peer is nil unless another server has forwarded the request.
	peer *peerPoll
	// owner is the result of Router.Owner when the request was last routed, or nil without a router.
	owner *ownership.ServerID
	// claimedAtOwner is set if the result's claims come from that server.
	claimedAtOwner bool

	// acks are the request's receipts until the first attempt has ended, and acked their results afterwards.
	acks  *piggybackedAcks
	acked []error

	// open sets these for each attempt.
	m   *catalog.Map
	sub *record.Subscription

	// waitsFor is the subscription in whose longPollCoordinator entry the claim last slept; empty before its first sleep.
	waitsFor queue.SubscriptionID
	// firstSleep is zero until the claim has slept.
	firstSleep time.Time
	// promotionPauses counts the consecutive pauses for a promotion.
	promotionPauses int
	// lastBackoff is the limit of the last sleep of backOff.
	lastBackoff time.Duration
	// dueAt is the time at which the last sleep expected messages, or 0.
	dueAt queue.Millis
	// tokenPause limits the next pause of backOffFromTokens.
	tokenPause time.Duration
}

func (s *Service) newLongPoll(ctx context.Context, in *ClaimRequest) (longPoll, error) {
	req, err := s.newClaimRequest(in)
	if err != nil {
		return longPoll{}, err
	}
	p := longPoll{Timer: longpoll.NewTimer(ctx, s.Clock, s.Hub, in.Wait), s: s, in: in, req: req, acks: newPiggybackedAcks(in.Ack)}
	p.EndEarly = in.EndWait
	p.origin.began = s.Clock.Millis()
	return p, nil
}

// open looks up the subscription for the next attempt. Each attempt does that anew, because the subscription may have been
// paused, moved or deleted while the request slept.
func (p *longPoll) open(ctx context.Context) (err error) {
	if p.m, p.sub, err = p.s.openFor(ctx, &p.req); err != nil {
		return err
	}
	if p.in.EndIfReplaced && p.origin.replacedBy(p.sub) || p.peer != nil && p.sub.ID != p.peer.subscription {
		return errReplaced
	}
	if p.peer != nil && p.ownerChanged() {
		return errOwnerChanged
	}
	return nil
}

// abort returns the result of a request whose open has failed.
func (p *longPoll) abort(err error) (Claimed, error) {
	if errors.Is(err, errReplaced) {
		return Claimed{Acked: p.acked}, nil
	}
	return Claimed{}, err
}

func (p *longPoll) newPass() *claimPass {
	pass := p.s.newClaimPass(&p.req, p.m, p.sub, p.acks)
	pass.signaled = p.Signaled
	pass.contention = contention{mayWait: !p.Expired(), lastBackoff: p.lastBackoff, awaitedDueTime: p.dueAt != 0 && p.dueAt <= pass.now}
	p.dueAt = 0
	pass.acceptsCached = p.s.RecordCache != nil && p.Remaining() > maxCachedAge
	return pass
}

// deliver reads the messages that a pass has claimed, unless that is the job of the server which forwarded the request.
func (p *longPoll) deliver(ctx context.Context, pass *claimPass) ([]logview.Delivery, error) {
	// Job queues: cancelled jobs leave the response, and the others get the progress of their last attempt.
	if err := pass.checkJobs(ctx); err != nil || len(pass.claims) == 0 {
		return nil, err
	}
	if p.peer != nil {
		p.peer.claims = pass.claims
		return nil, errSenderDelivers
	}
	return pass.deliver(ctx)
}

// respondOrWait takes the results of an attempt. It returns the request's result, or done=false once another attempt may
// find something.
func (p *longPoll) respondOrWait(ctx context.Context, pass *claimPass, deliveries []logview.Delivery, err error) (_ Claimed, done bool, _ error) {
	defer p.Unsubscribe()
	ackedAfterPass := p.finishAcks(ctx)
	switch {
	case len(deliveries) > 0, err != nil && !isTooManyInFlight(err): // an ack may lift that limit, so it is worth waiting for
		return p.response(pass, deliveries, false), true, err
	case ackedAfterPass && pass.yields == 0:
		return Claimed{}, false, nil // those messages may have been blocking others
	case pass.needsSlots(): // the worker may get a slot while this request waits
		return p.response(pass, nil, false), true, nil
	case pass.superseded:
		return Claimed{}, false, nil // the next attempt opens the subscription as it is now
	case pass.awaitsPromotion() && !pass.hasMore() && !p.req.longPoll && p.promotionPauses < shortPollPauses:
		if backoff.Sleep(ctx, promotionPause(p.promotionPauses)) != nil {
			return Claimed{}, true, meta.Canceled(ctx, "claim")
		}
		p.promotionPauses++
		return Claimed{}, false, nil
	}
	if end := err == nil && !p.in.WaitAtEnd && !pass.paused() && pass.atEnd(ctx); end || p.Expired() {
		return p.emptyResponse(pass, end, err), true, err
	}
	if p.backOff(ctx, pass) || pass.hasMore() {
		return Claimed{}, false, nil // the next pass continues where this one stopped
	}

	if handed := p.sleep(ctx, pass, isTooManyInFlight(err)); handed != nil {
		p.s.consumers.NoteRequest(p.sub.ID, p.in.Consumer)
		if deliveries, err := p.deliver(ctx, handed); len(deliveries) > 0 || err != nil {
			return p.response(handed, deliveries, false), true, err
		}
	}
	if ctx.Err() != nil {
		return Claimed{}, true, meta.Canceled(ctx, "claim")
	}
	if p.Expired() && p.Unchanged(pass.nextDue) { // a last attempt would find nothing
		return p.emptyResponse(pass, false, err), true, err
	}
	return Claimed{}, false, nil
}

func (p *longPoll) emptyResponse(pass *claimPass, end bool, err error) Claimed {
	if err == nil {
		p.s.consumers.NoteEmptyPoll(p.sub.ID, p.in.Consumer)
	}
	return p.response(pass, nil, end)
}

func (p *longPoll) response(pass *claimPass, deliveries []logview.Delivery, end bool) Claimed {
	empty := len(deliveries) == 0
	result := Claimed{
		Deliveries: deliveries, Subscription: pass.sub.ID, Next: pass.nextDue, Acked: p.acked, End: end,
		Paused: empty && pass.paused(), NeedsSlots: pass.needsSlots(),
		More: empty && !end && !pass.needsSlots() && (pass.hasMore() || pass.awaitsPromotion() || p.req.selector != nil && pass.advanced),
	}
	if sub := pass.sub; sub.HasRateLimit() {
		result.DeliveryInterval, result.KeyInterval = ratelimit.Interval(sub.RateLimit), ratelimit.Interval(sub.RateLimitPerKey)
		if p.in.FreeSlots == nil {
			result.DeliveryInterval, result.KeyInterval = max(result.DeliveryInterval, result.KeyInterval), 0
		}
	}
	return result
}

// sleep returns when a claim whose pass found nothing should poll again, or its time is up. If a producer has claimed messages
// for the poll meanwhile, it returns the pass that holds them.
func (p *longPoll) sleep(ctx context.Context, pass *claimPass, atInFlightLimit bool) *claimPass {
	// The request that finishes the last message may not know of the seal, and then sends no signal.
	awaitsEnd := pass.m.Topic.State == record.TopicSealed && !pass.paused() && !p.in.WaitAtEnd
	if awaitsEnd || pass.mayChangeWithoutSignal() {
		p.KeepPolling()
	}
	if pass.awaitsPromotion() {
		pass.noteDue(p.s.Clock.Millis().Add(promotionPause(p.promotionPauses)))
		p.promotionPauses++
	} else {
		p.promotionPauses = 0
	}
	p.dueAt = pass.nextDue
	for { // a poll that is woken only to take over from another has no reason to read
		handed := p.sleepUntilWoken(ctx, pass, atInFlightLimit)
		if handed != nil || !p.Unchanged(pass.nextDue) || p.Expired() || ctx.Err() != nil {
			return handed
		}
	}
}

// mayChangeWithoutSignal reports whether the next pass could find messages although there was no signal and nothing has
// become due. That is never the case for an idle, empty subscription.
func (c *claimPass) mayChangeWithoutSignal() bool {
	return c.incomplete || c.staleMap ||
		c.atInFlightLimit || // another process does not know that its acks are awaited
		c.atRateLimit // the poll ignores signals then, but must notice a new limit
}

// sleepUntilWoken sleeps once. If another long poll is already watching the subscription, this one sleeps until that one wakes it
// or its own time is up.
func (p *longPoll) sleepUntilWoken(ctx context.Context, pass *claimPass, atInFlightLimit bool) *claimPass {
	if p.waitsFor != pass.sub.ID {
		p.stopWaiting(0) // after a seek or the switch of a link, nobody would watch for the polls that stay behind
	}
	p.waitsFor, p.Signaled = pass.sub.ID, false
	woken, done := p.s.polls.join(p.waitsFor, atInFlightLimit)
	defer done()
	sleepCtx, wake := context.WithCancel(ctx)
	defer wake()
	if p.firstSleep.IsZero() {
		p.firstSleep = p.s.Clock()
	}
	var idle *idlePoll
	if woken == nil || p.s.RecordCache != nil { // without a cache, only the poller knows the current head and cursor
		idle = p.s.Handoffs.register(ctx, pass, p.Signal, p.firstSleep, wake)
	}
	if woken != nil {
		p.SleepUntilWoken(sleepCtx, woken)
		return p.s.Handoffs.collect(ctx, idle)
	}
	if pass.atRateLimit {
		p.Signal = nil // new messages and acks bring no tokens
	}
	due := pass.nextDue
	if due != 0 && pass.sub.HasRateLimit() {
		due = max(due, p.s.Clock.Millis()+1) // a token may have arrived during the pass
	}
	segments := len(pass.m.Open)
	if pass.crowdedIndex { // each entry would wake every worker, and reading the index costs as much as a segment
		due, segments = 0, segments+1
	}
	p.Sleep(sleepCtx, due, segments)
	if pass.sub.HasRateLimit() {
		p.backOffFromTokens(sleepCtx, pass)
	}
	return p.s.Handoffs.collect(ctx, idle)
}

// stopWaiting is called when a claim stops waiting. It wakes n other long polls, and at least one if none is polling.
func (p *longPoll) stopWaiting(n int) { p.s.polls.wake(p.waitsFor, n) }

// close passes the polling on to another long poll, if this one was polling for others.
func (p *longPoll) close() { p.stopWaiting(0) }

// pollOrigin is when a long poll began, and the subscription that it found then.
type pollOrigin struct {
	began queue.Millis
	sub   *record.Subscription
}

// replacedBy reports whether sub differs from the first subscription passed to it, and was created since the poll
// began. An older subscription does not count: it means that the first came from a stale cache, or that a link was
// switched. Subscriptions are compared by creation time, because a seek changes their ID.
func (o *pollOrigin) replacedBy(sub *record.Subscription) bool {
	if o.sub == nil {
		o.sub = sub
	}
	return (sub.Topic != o.sub.Topic || sub.Created != o.sub.Created) && sub.Created >= o.began
}
