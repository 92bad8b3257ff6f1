package trigger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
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
)

// backlogEstimate estimates the number of claimable messages, so that few claims come back empty.
type backlogEstimate struct {
	// ready is the number of messages to claim. If unbounded is set there may be any number more, and each claim that
	// fills its batch leads to two further claims.
	ready     int
	unbounded bool
	// changes increases whenever messages may have become claimable, so that a claim can detect changes during its run.
	changes int
	// empty is set if a claim found nothing, and nothing has happened since that claim started.
	empty bool
	// emptyScope is the scope in which a claim last found nothing, unless that scope was allMessages.
	emptyScope scope
	// onlySuspectsAt is when a search last found no messages other than suspects, or 0 if some may have arrived since.
	// arrivals counts the calls of noteArrival.
	onlySuspectsAt queue.Millis
	arrivals       int
	// claimed is set once a claim of this lease term has succeeded or hit max_in_flight, and atInFlightLimit if the
	// last claim hit max_in_flight. lastBatchBytes is the size of the last batch.
	claimed, atInFlightLimit bool
	lastBatchBytes           int64
}

// add records n committed messages.
func (b *backlogEstimate) add(n int) { b.ready, b.changes, b.empty = b.ready+n, b.changes+n, false }

// invalidate records that any number of messages may have become claimable.
func (b *backlogEstimate) invalidate() {
	b.ready, b.changes, b.empty, b.unbounded = max(b.ready, 1), b.changes+1, false, true
}

// noteArrival records that messages which are not suspect may have become claimable.
func (b *backlogEstimate) noteArrival() { b.onlySuspectsAt, b.arrivals = 0, b.arrivals+1 }

// widen records that claims may now take the messages of a scope. It invalidates the estimate if the last empty claim
// searched a narrower scope.
func (b *backlogEstimate) widen(to scope) {
	if b.emptyScope != noScope && b.emptyScope < to {
		b.emptyScope = noScope
		b.invalidate()
	}
}

// claimDuration returns the visibility timeout for claims and extensions. A timeout much longer than the target's would
// only delay redelivery when a dispatcher dies.
func (d *dispatcher) claimDuration() time.Duration {
	if appendsToTopic(&d.config) { // a claim that expires early causes no duplicate
		return minClaimDuration
	}
	return min(max(d.sub.VisibilityTimeout, minClaimDuration), d.config.Timeout+minClaimDuration)
}

func (d *dispatcher) claimRequest(messages int) consume.ClaimRequest {
	return consume.ClaimRequest{
		Topic: d.m.Name, Subscription: d.sub.Name, Consumer: d.config.ConsumerName(), MaxMessages: messages, Visibility: d.claimDuration(),
	}
}

// openWindow returns the first job whose batch window is open, or nil.
func (d *dispatcher) openWindow() *job {
	if i := slices.IndexFunc(d.jobs, func(j *job) bool { return j.windowEnd != 0 }); i >= 0 {
		return d.jobs[i]
	}
	return nil
}

// startClaims starts a claim for each call for which there are messages and capacity.
func (d *dispatcher) startClaims(ctx context.Context, now queue.Millis) {
	b := &d.backlog
	calls, size := d.capacity(now)
	if size == 0 {
		return
	}
	beforeExit := d.idle() && !b.empty && d.err == nil && now >= d.lingerUntil()
	if due := d.due != 0 && now >= d.due; due || beforeExit || elapsed(d.recheckedAt, recheckInterval, now) {
		d.recheckedAt = now
		if due {
			d.due = 0
		}
		if due && d.sub.HasRateLimit() { // the last search may have lacked only tokens
			b.noteArrival()
		}
		b.invalidate()
	}
	if d.inCooldown() {
		d.claimProbe(ctx, now, calls)
		d.advanceSweep(ctx, now, calls)
		return
	}
	excess := d.countJobs(func(j *job) bool { return j.suspect }) - d.suspectLimit(calls)
	suspectsBlocked := excess >= 0 && d.slowSuspects(now) > 0
	if !suspectsBlocked {
		b.widen(allMessages)
	}
	searches := d.searches(now, suspectsBlocked)
	// An open batch window makes no claim until it can be filled or it closes.
	if j := d.openWindow(); j != nil {
		if missing := size - len(j.messages); !j.claiming && len(searches) == 0 {
			d.updateWindow(j)
		} else if !j.claiming && (b.ready >= missing || now >= j.windowEnd) {
			d.claimFor(ctx, j, max(1, missing), searches)
		}
		return
	}
	// Prefetch. If the dispatcher dies, a prefetched message has used up a delivery, which must not be its only one. Under a
	// rate limit, prefetched messages would add to a later burst, or waste their tokens if they are released.
	if d.lastCallQuick && d.health.Failures == 0 && !d.sub.Exhausted(1) && !d.sub.HasRateLimit() && d.gainsFromPrefetch(size) {
		calls *= 2
	}
	if suspectsBlocked { // suspects beyond their share do not count against the other messages
		calls += max(excess, d.extraCalls(now))
	}
	if !d.foreignCounted {
		if d.claiming > 0 || b.claimed {
			return
		}
		calls = len(d.jobs) + 1
	}
	held := int64(d.claiming) * b.lastBatchBytes
	for _, j := range d.jobs {
		held += j.bytes
	}
	maxHeld := cmp.Or(d.MaxHeldBytes, DefaultMaxHeldBytes)
	maxClaiming := max(1, int(maxHeld/bytesPerClaim))
	if d.neighbors.claimable() && d.foreignCounted && len(d.jobs) < calls && held < maxHeld && d.nextToken(now) == 0 {
		d.claimNeighbors(ctx, size)
		held += b.lastBatchBytes
	}
	for ; b.ready > 0 && len(searches) > 0 && len(d.jobs) < calls && d.claiming < maxClaiming && held < maxHeld; held += b.lastBatchBytes {
		j := &job{}
		d.claimFor(ctx, j, size, searches)
		d.jobs = append(d.jobs, j)
	}
}

// gainsFromPrefetch reports whether claiming during a call saves time. For a forward, that needs a full batch to be waiting.
// Otherwise the claim mostly skips the keys that are in flight, and their messages return as many small claims, each of which
// takes a transaction of its own. More messages arrive meanwhile, so the forward stays behind.
func (d *dispatcher) gainsFromPrefetch(size int) bool {
	return !appendsToTopic(&d.config) || d.backlog.ready >= size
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
func (d *dispatcher) beginClaim(j *job, size int) consume.ClaimRequest {
	req, n := d.claimRequest(size), min(len(d.acks), queue.MaxClaimReceipts)
	req.Ack, d.acks, req.MaxBytes = d.acks[:n:n], d.acks[n:], d.consumer.MaxInlineBytes-j.bytes
	j.claiming, j.subscription = true, cmp.Or(j.subscription, d.sub.ID)
	d.claiming++
	return req
}

// endClaim records the result of a claim, and resends the piggybacked acks that have failed.
func (d *dispatcher) endClaim(ctx context.Context, req consume.ClaimRequest, got consume.Claimed, err error) {
	b := &d.backlog
	d.claiming--
	d.settle(ctx, unsettled(req.Ack, got.Acked), nil)
	b.atInFlightLimit = queue.CodeOf(err) == queue.CodeTooManyInFlight
	if b.atInFlightLimit || err == nil {
		d.err, b.claimed = nil, true
	} else {
		d.recordStoreError(err)
	}
}

// claimFor starts a claim for a job, and updates the backlog estimate with the result.
func (d *dispatcher) claimFor(ctx context.Context, j *job, size int, searches []search) {
	b, consumer := &d.backlog, d.consumer
	expected, changes, arrivals, idle := min(b.ready, size), b.changes, b.arrivals, d.idle()
	req := d.beginClaim(j, size)
	b.ready, b.empty = b.ready-expected, false
	d.spawn(func() func() {
		got, last, err := claimFirst(ctx, consumer, req, searches)
		return func() {
			d.endClaim(ctx, req, got, err)
			if j.probe != noScope {
				j.probe, j.neverFailed = last.scope, last.selector != nil && last.selector.ExceptFailed
			}
			if searches[0].selector != nil && (last.selector == nil || len(got.Deliveries) == 0 && !got.More) && b.arrivals == arrivals {
				b.onlySuspectsAt = d.Clock.Millis()
			}
			had := len(j.messages)
			d.addDeliveries(ctx, j, got.Deliveries)
			switch found := len(got.Deliveries) > 0; {
			case found && b.unbounded && len(j.messages)-had == size:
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
				b.empty = idle && d.err == nil && b.changes == changes
				if b.empty {
					d.due = 0
					if d.tokenIsUnneeded(ctx) {
						got.Next = 0
					}
				}
			}
			d.due = earlier(d.due, got.Next)
			d.updateWindow(j)
		}
	})
}

// updateWindow decides after a claim whether its job waits for more messages.
func (d *dispatcher) updateWindow(j *job) {
	now := d.Clock.Millis()
	j.claiming = false
	if len(j.messages) == 0 {
		d.removeJob(j)
		return
	}
	d.backlog.lastBatchBytes = j.bytes
	// The window starts when the first message became claimable, so a backlog does not wait, and a handover does not
	// restart the window.
	j.windowEnd = earlier(j.windowEnd, min(now, j.messages[0].Visible).Add(d.config.BatchWindow))
	if expiry := d.expiry(j.messages...); expiry != 0 {
		j.windowEnd = min(j.windowEnd, expiry.Add(-expiryMargin))
	}
	if _, size := d.limits(now); now >= j.windowEnd || len(j.messages) >= size || 2*j.bytes > d.consumer.MaxInlineBytes {
		j.windowEnd = 0
	}
}
