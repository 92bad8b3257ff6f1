package trigger

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// DefaultMaxHeldBytes is the default of Hooks.MaxHeldBytes.
	DefaultMaxHeldBytes = 64 << 20
	// A dispatcher has at most one claim in flight for each bytesPerClaim of Hooks.MaxHeldBytes, because the size of a
	// claim can only be estimated.
	bytesPerClaim = 1 << 20
	// After a call shorter than quickCall, the dispatcher prefetches one batch for each concurrent call. Otherwise it
	// would spend as long on claims as on calls.
	quickCall = time.Second
	// minClaimDuration is the shortest visibility timeout that a dispatcher claims with.
	minClaimDuration = 10 * time.Second
	// unwatchedClaimDuration is the shortest one in a function whose calls may be long. A claim is extended after a third of it, so its
	// expiry stays beyond the horizon, and no tick starts a second dispatcher to wait for that.
	unwatchedClaimDuration = 2 * time.Minute
)

// claimer decides how many messages to claim, and turns them into jobs.
type claimer struct {
	clock       queue.Clock
	self        *participant
	view        *triggerView
	tasks       *taskRunner
	jobs        *jobList
	backlog     *backlogEstimate
	foreign     *foreignClaims
	rate        *rateWaiter
	pace        *jobPace
	settler     *settler
	health      *targetHealth
	suspects    *suspects
	neighbors   *neighborhood
	storeErrors *storeErrors
	// maxHeldBytes bounds the bodies that the jobs hold or are claiming. The dispatchers of a host, if there is one, share it.
	maxHeldBytes int64
	host         *host

	// claiming counts the claims in flight.
	claiming int
	// recheckedAt is when recheck last invalidated the backlog estimate.
	recheckedAt queue.Millis
}

// recheck invalidates the backlog estimate when messages may have become claimable without a commit, and once more before
// the dispatcher exits at lingerUntil.
func (c *claimer) recheck(now, lingerUntil queue.Millis) {
	b := c.backlog
	due := b.due != 0 && now >= b.due
	beforeExit := c.settler.idle() && !b.empty && c.storeErrors.last == nil && now >= lingerUntil
	if due {
		b.due = 0
		if c.view.sub.HasRateLimit() { // the last search may have lacked only tokens
			b.noteArrival()
		}
	}
	if due || beforeExit || elapsed(c.recheckedAt, recheckInterval, now) {
		c.recheckedAt = now
		b.invalidate()
	}
}

// startClaims starts a claim of size messages for each of the calls for which there are messages and room.
func (c *claimer) startClaims(ctx context.Context, now queue.Millis, calls, size int) {
	searches, extraJobs := c.suspects.planClaims(now, calls)
	if j := c.jobs.openWindow(); j != nil {
		c.fillWindow(ctx, j, now, size, searches)
		return
	}
	maxJobs := c.jobLimit(calls, size, extraJobs)
	if c.neighbors.claimable() && c.foreign.counted() && c.hasRoom(maxJobs) && c.rate.nextToken(now) == 0 {
		c.claimNeighbors(ctx, size)
	}
	maxClaiming := max(1, int(c.heldBytesLimit()/bytesPerClaim))
	for c.backlog.ready > 0 && len(searches) > 0 && c.claiming < maxClaiming && c.hasRoom(maxJobs) && c.pace.take(now) {
		j := &job{}
		c.claimFor(ctx, j, size, searches)
		c.jobs.add(j)
	}
	c.pace.claiming = c.claiming > 0
}

// jobLimit returns how many jobs the dispatcher may have.
func (c *claimer) jobLimit(calls, size, extraJobs int) int {
	switch {
	case c.view.async() && c.foreign.counted(): // a claim's time runs from now, so none is made before there is room for its job
		return min(calls, maxHandOvers)
	case c.view.async():
		return 0
	case c.foreign.counted() && c.prefetches(size):
		return 2*calls + extraJobs
	case c.foreign.counted():
		return calls + extraJobs
	case c.claiming == 0 && !c.backlog.claimed: // the foreign claims are counted after exactly one claim
		return len(c.jobs.all) + 1
	}
	return 0
}

// hasRoom reports whether another job stays within maxJobs and the memory limit.
func (c *claimer) hasRoom(maxJobs int) bool {
	return len(c.jobs.all) < maxJobs && c.jobs.bytes()+int64(c.claiming)*c.backlog.lastBatchBytes < c.heldBytesLimit()
}

func (c *claimer) heldBytesLimit() int64 {
	if c.host != nil {
		return c.host.share(c.maxHeldBytes)
	}
	return c.maxHeldBytes
}

// prefetches reports whether to claim the next batch during a call. If the dispatcher dies, a prefetched message has used
// up a delivery, which must not be its only one. Under a rate limit, prefetched messages would add to a later burst, or
// waste their tokens if they are released.
func (c *claimer) prefetches(size int) bool {
	return c.health.lastCallQuick && c.health.Failures == 0 && !c.view.sub.Exhausted(1) && !c.view.sub.HasRateLimit() && c.gainsFromPrefetch(size)
}

// gainsFromPrefetch reports whether claiming during a call saves time. For a forward, that needs a full batch to be waiting.
// Otherwise the claim mostly skips the keys that are in flight, and their messages return as many small claims, each of which
// takes a transaction of its own. More messages arrive meanwhile, so the forward stays behind.
func (c *claimer) gainsFromPrefetch(size int) bool {
	return !appendsToTopic(&c.view.config) || c.backlog.ready >= size
}

// claimFirst claims with each search in turn until one finds messages or fails. It returns the last search it ran.
func claimFirst(
	ctx context.Context, consumer *consume.TriggerService, req consume.ClaimRequest, searches []search,
) (got consume.Claimed, last search, err error) {
	var acked []error
	for _, last = range searches {
		req.Selector = last.selector
		got, err = consumer.Claim(ctx, req)
		if req.Ack != nil {
			acked, req.Ack = got.Acked, nil
		}
		if err != nil || len(got.Deliveries) > 0 {
			break
		}
	}
	got.Acked = acked
	return got, last, err
}

// beginClaim marks a job as claiming, and returns a request on which the pending acks are piggybacked.
func (c *claimer) beginClaim(j *job, size int) consume.ClaimRequest {
	req := c.view.claimRequest(size)
	if c.view.async() {
		req.HandOver = c.foreign.running.handOver(c.jobs.count(func(other *job) bool { return other != j }))
	}
	req.Ack, j.acksExpire = c.settler.takeAcks()
	req.MaxBytes = c.view.consumer.MaxInlineBytes - j.bytes
	if c.host != nil {
		req.MaxBytes = min(req.MaxBytes, c.heldBytesLimit())
	}
	j.claiming = true
	j.subscription = cmp.Or(j.subscription, c.view.sub.ID)
	c.claiming++
	return req
}

// endClaim records the result of a claim, and resends the piggybacked acks that have failed.
func (c *claimer) endClaim(ctx context.Context, j *job, req consume.ClaimRequest, got consume.Claimed, err error) {
	b := c.backlog
	c.claiming--
	c.settler.settle(ctx, settlement{receipts: unsettled(req.Ack, got.Acked), expires: j.acksExpire})
	j.acksExpire = 0
	b.atInFlightLimit = queue.CodeOf(err) == queue.CodeTooManyInFlight
	if b.atInFlightLimit || err == nil {
		c.storeErrors.clear()
		b.claimed = true
	} else {
		c.storeErrors.record(err)
	}
}

// isQuiet reports whether an empty claim that starts now will show that no message is left. Handing a job over frees no message, unless
// it fails, and then a settlement follows.
func (c *claimer) isQuiet() bool {
	if c.view.async() {
		return c.claiming == 0 && len(c.settler.settling) == 0
	}
	return c.settler.idle()
}

// claimFor starts a claim for a job, and updates the backlog estimate with the result.
func (c *claimer) claimFor(ctx context.Context, j *job, size int, searches []search) {
	b, consumer := c.backlog, c.view.consumer
	expected, changes, arrivals, idle := min(b.ready, size), b.changes, b.arrivals, c.isQuiet()
	req := c.beginClaim(j, size)
	b.ready, b.empty = b.ready-expected, false
	c.tasks.spawn(func() func() {
		claimCtx, cancel := c.self.claimContext(ctx)
		defer cancel()
		got, last, err := claimFirst(claimCtx, consumer, req, searches)
		return func() {
			c.endClaim(ctx, j, req, got, err)
			if j.probe != noScope {
				j.probe, j.neverFailed = last.scope, last.selector != nil && last.selector.ExceptFailed
			}
			if searches[0].selector != nil && (last.selector == nil || len(got.Deliveries) == 0 && !got.More) && b.arrivals == arrivals {
				b.onlySuspectsAt = c.clock.Millis()
			}
			if len(got.Deliveries) == 0 && err == nil && c.view.sub.TracksKeys() { // many claims find all keys blocked
				c.pace.refund(c.clock.Millis())
			}
			had := len(j.messages)
			c.addDeliveries(ctx, j, got.Deliveries)
			found := len(got.Deliveries) > 0
			several := !c.view.async() || b.lastFound || len(c.jobs.all) > 1 // a settle usually frees one job
			b.lastFound = found
			switch {
			case found && b.unbounded && len(j.messages)-had == size && several:
				b.add(2 * size)
			case found && b.unbounded, got.More:
				b.add(max(1, expected))
			case found:
				b.add(max(0, expected-countFirstAttempts(j.messages[had:])))
			default:
				b.ready, b.unbounded = min(b.ready, b.changes-changes), false
				if last.scope != allMessages {
					b.emptyScope = last.scope
				}
				b.empty = idle && c.storeErrors.last == nil && b.changes == changes
				if b.empty {
					b.due = 0
					if c.rate.tokenIsUnneeded(ctx, b.nextDelayed) {
						got.Next = 0
					}
				}
			}
			b.due = queue.Earlier(b.due, got.Next)
			c.updateWindow(j)
		}
	})
}

// fillWindow claims for a job with an open batch window, once the job can be filled or the window closes.
func (c *claimer) fillWindow(ctx context.Context, j *job, now queue.Millis, size int, searches []search) {
	switch missing := size - len(j.messages); {
	case j.claiming:
	case len(searches) == 0:
		c.updateWindow(j)
	case c.backlog.ready >= missing || now >= j.windowEnd:
		c.claimFor(ctx, j, max(1, missing), searches)
	}
}

// updateWindow decides after a claim whether its job waits for more messages.
func (c *claimer) updateWindow(j *job) {
	now := c.clock.Millis()
	j.claiming = false
	if len(j.messages) == 0 {
		c.jobs.remove(j)
		return
	}
	c.backlog.lastBatchBytes = j.bytes
	// The window starts when the first message became claimable, so a backlog does not wait, and a handover does not
	// restart the window.
	j.windowEnd = queue.Earlier(j.windowEnd, min(now, j.messages[0].Visible).Add(c.view.config.BatchWindow))
	if expiry := c.view.expiry(j.messages...); expiry != 0 {
		j.windowEnd = min(j.windowEnd, expiry.Add(-expiryMargin))
	}
	if _, size := c.health.limits(now); now >= j.windowEnd || len(j.messages) >= size || 2*j.bytes > c.view.consumer.MaxInlineBytes {
		j.windowEnd = 0
	}
}

// addDeliveries adds claimed messages to a job. It releases those that cannot be delivered, and reports whether it
// released any.
func (c *claimer) addDeliveries(ctx context.Context, j *job, deliveries []logview.Delivery) (released bool) {
	now, toRelease := c.clock.Millis(), releases{ordered: c.view.sub.OrderedByKey()}
	reject := func(m *Message, opts consume.ReleaseOptions, problem string) {
		toRelease.add(m, opts)
		c.health.recordUndeliverable(fmt.Sprintf("message %s %s", m.ID, problem), now)
	}
	for i := range deliveries {
		eachMessage(&deliveries[i], c.view.sub.Trigger.Scope, func(m Message, err error) {
			m.RunAlone = runsAlone(&deliveries[i], c.view.sub)
			switch {
			case toRelease.addIfBlocked(&m):
			case err != nil:
				reject(&m, c.settler.retryOptions(&m, &outcome{reason: "payload_unreadable"}), "cannot be read")
			case m.Hops > c.view.config.MaxHops && c.view.config.SNS.Protocol == "": // an SNS subscriber has its own dead-letter queue
				opts := consume.ReleaseOptions{Reason: queue.ReasonMaxHops, DeadLetter: c.view.sub.DeadLetters(), HasDelay: true, Delay: time.Hour}
				reject(&m, opts, "has reached max_hops: does the target produce to its own topic?")
			default:
				j.messages, j.bytes = append(j.messages, m), j.bytes+int64(len(m.Body))
			}
		})
		c.view.noteExpiry(j, deliveries[i].ClaimExpires)
		c.pace.note(deliveries[i].Segment, now)
		j.expires = queue.Earlier(j.expires, deliveries[i].ClaimExpires)
		j.heldUntil = j.expires
		if !c.view.async() { // the claim of a job lasts for the job timeout
			j.extendAt = j.expires.Add(-c.view.claimDuration() * 2 / 3)
		}
		if j.excuse != 0 { // the new messages need it too
			j.extendAt = now
		}
	}
	c.settler.release(ctx, j, &toRelease)
	c.suspects.sortJob(j)
	return len(toRelease.sets) > 0
}
