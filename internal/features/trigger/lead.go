package trigger

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// recheckInterval is how often a dispatcher checks for messages that no head reveals: delayed messages, and those
	// that other consumers released.
	recheckInterval = time.Second
	// linger is how long a dispatcher waits for further messages. On Lambda this wait costs about as much as taking the
	// lease and writing the marks again.
	linger = 400 * time.Millisecond
	// runLinger replaces linger in Run, where waiting is free.
	runLinger = 2 * time.Second
)

// lead is the lease holder's main loop. It returns when there is no more work, the time is up or the lease is lost.
func (d *dispatcher) lead(ctx context.Context) error {
	// With several segments or asynchronous jobs even a single message leads here, and is no reason to linger.
	if !d.life.billed() || !d.view.async() && (len(d.view.m.Open) == 1 || d.heads.bySegment != nil) {
		d.heads.expectCommits()
	}
	d.heads.expire()
	d.backlog.beginTerm()
	var signal <-chan struct{}
	unsubscribe := func() {}
	defer func() { unsubscribe() }()
	for d.lease.held() {
		if (d.hosted() || !d.life.billed()) && (signal == nil || signaled(signal)) {
			unsubscribe()
			signal, unsubscribe = d.subscribe()
			d.heads.expire()
		}
		d.tasks.runResults()
		d.settler.publishExpiry()
		err := d.refresh(ctx)
		now := d.service.Clock.Millis()
		switch {
		case ctx.Err() != nil:
			return &queue.Error{Op: "dispatch", Subject: d.view.sub.Name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
		case !d.lease.held(), d.outOfTime(now), signaled(d.life.stop):
			return nil
		case err != nil:
			d.storeErrors.record(err)
		case d.self.claimsAtRisk(now):
			d.settler.releaseWaiting(ctx)
		case d.lease.valid(now) && d.view.topic.fresh(now):
			d.startWork(ctx, now)
		}
		d.settler.extend(ctx, now)
		d.cancels.check(ctx, now)
		if now >= d.settler.ackBy || d.handBack.active {
			d.settler.flushAcks(ctx)
		}
		if d.storeErrors.persistent() && d.jobs.running == 0 && d.self.heldUntil.Load() == 0 && !d.self.claimsAtRisk(now) {
			return d.storeErrors.last
		}
		if d.done(now) {
			return nil
		}
		select {
		case <-time.After(d.nextWakeup(now).Sub(now)):
		case <-d.tasks.resultReady:
		case <-signal:
		case <-d.life.woken: // possibly a pause, which does not wait for caches to expire in a single process
			d.view.topic.expire()
			d.running.exact = false
		case <-d.life.stop:
		}
	}
	return nil
}

// subscribe returns a channel that is closed after a commit, so that its messages need not wait for a poll.
func (d *dispatcher) subscribe() (signal <-chan struct{}, unsubscribe func()) {
	if d.hosted() {
		return d.life.host.heads.nextChange(), func() {}
	}
	return d.service.Consume.Hub.Wait(d.view.m.ID())
}

// startWork starts the calls and claims for which there is capacity.
func (d *dispatcher) startWork(ctx context.Context, now queue.Millis) {
	if d.caller.blockedCalls.Load() > 0 { // further calls would do work whose results cannot be stored
		d.settler.releaseWaiting(ctx)
		return
	}
	d.refusals.raise(d.view.config.Concurrency, now)
	calls := d.room(now)
	_, size := d.health.limits(now)
	if d.handBack.active {
		d.jobs.closeWindows()
	}
	d.caller.startCalls(ctx, now, calls, size)
	if d.view.async() && len(d.jobs.all) > calls || d.saturated(now) { // room may be hours away
		d.settler.releaseWaiting(ctx)
	}
	if size == 0 || d.handBack.active {
		return
	}
	d.claimer.recheck(now, d.heads.lingerUntil())
	if d.health.inCooldown() {
		d.prober.startProbes(ctx, now, calls)
	} else {
		d.claimer.startClaims(ctx, now, calls, size)
	}
}

// room returns how many calls this dispatcher may have in flight. It can be negative.
func (d *dispatcher) room(now queue.Millis) int {
	calls, _ := d.health.limits(now)
	return d.running.limit.apply(d.refusals.apply(calls)) - d.foreign.calls()
}

// saturated reports whether the claims of others use up the concurrency, and those who end them will report that.
func (d *dispatcher) saturated(now queue.Millis) bool {
	if d.view.async() {
		return d.running.current(now) && d.running.atMost > 0 && d.room(now) <= 0
	}
	return d.leavesForeignClaims(now) && d.room(now) <= 0
}

// leavesForeignClaims reports whether the dispatcher has waited long enough for the calls of others.
func (d *dispatcher) leavesForeignClaims(now queue.Millis) bool {
	return d.life.billed() && !d.hosted() && d.foreign.slow(now)
}

// roomDue returns when a saturated trigger gets room even if nothing is settled.
func (d *dispatcher) roomDue() queue.Millis {
	expiry := d.foreign.firstExpiry
	if d.view.async() {
		expiry = queue.Earlier(d.running.firstExpiry, d.running.limit.CheckAt)
	}
	if d.health.deferred(d.service.Clock.Millis()) {
		return d.health.DeferredUntil
	}
	return queue.Earlier(expiry, d.refusals.RaiseAt)
}

// refresh renews the lease, reloads the topic, polls the heads, counts the foreign claims and considers a hand-back, each
// when it is due.
func (d *dispatcher) refresh(ctx context.Context) error {
	now := d.service.Clock.Millis()
	if d.lease.renewalDue(now) || elapsed(d.lease.savedAt, recheckInterval, now) && d.health.changed() {
		if err := d.acquire(ctx); err != nil || !d.lease.held() {
			return err
		}
	}
	if woken := signaled(d.life.woken); woken || d.view.topic.reloadDue(now) {
		d.running.exact = d.running.exact && !woken
		if err := d.load(ctx); err != nil {
			return err
		}
	}
	if !d.view.active {
		return nil
	}
	if now >= d.nextPoll() || now < d.heads.polledAt {
		unmarked, err := d.poll(ctx)
		if err != nil {
			return err
		}
		_ = d.heads.mark(ctx, unmarked, now.Add(leaseDuration)) // a missing mark only causes needless events
	}
	if d.life.run != nil && d.self.claimsAtRisk(d.service.Clock.Millis()) { // a count would miss the calls whose claims have expired
		return nil
	}
	if d.view.async() {
		return d.refreshJobs(ctx, now)
	}
	if d.foreign.recountDue(now) || !d.foreign.counted() && d.backlog.claimed && d.claimer.claiming == 0 {
		fewer, err := d.foreign.count(ctx, d.jobs)
		if fewer {
			d.backlog.invalidate()
		}
		return err
	}
	return d.handBack.update(ctx, now)
}

// load reads the topic, and applies any changes of the subscription and its trigger.
func (d *dispatcher) load(ctx context.Context) error {
	changes, err := d.view.load(ctx)
	if changes.purged || changes.reconfigured {
		d.settler.releaseWaiting(ctx)
	}
	if changes.reconfigured {
		d.health.reconfigure()
		d.refusals.clear()
		d.running.limit.StartLimit = record.StartLimit{}
	}
	if changes.switchedMode {
		d.foreign.forget()
	}
	if changes.purged {
		d.running.exact = false
	}
	if changes != (triggerChanges{}) {
		d.backlog.invalidate()
	}
	return err
}

// nextPoll returns when to read the heads again.
func (d *dispatcher) nextPoll() queue.Millis {
	if d.backlog.ready > 0 && d.view.config.BatchWindow == 0 || !d.view.active { // further commits would affect only the marks
		return d.heads.polledAt.Add(recheckInterval)
	}
	if d.hosted() { // the host announces commits
		return d.heads.polledAt.Add(maxPollInterval)
	}
	return d.heads.nextPoll(d.view.m)
}

// poll adds new commits to the backlog estimate, and returns the segments that need an awake mark.
func (d *dispatcher) poll(ctx context.Context) (unmarked []queue.SegmentID, _ error) {
	changes, err := d.heads.poll(ctx, d.view.m)
	if changes.newSegment || changes.sealed {
		d.backlog.invalidate()
	}
	if changes.sealed {
		d.view.topic.expire() // to find the successors
	}
	if changes.committed > 0 {
		d.backlog.add(changes.committed)
		d.backlog.noteArrival()
		d.prober.noteCommit()
	}
	return changes.unmarked, err
}

// done reports whether the dispatcher has nothing left to wait for.
func (d *dispatcher) done(now queue.Millis) bool {
	switch {
	case !d.settler.idle():
		return false
	case !d.view.active, d.handBack.active:
		return true
	case d.saturated(now):
		return !unexpired(d.heads.lingerUntil(), now) && !d.worthWaitingFor(d.roomDue(), now)
	}
	return (d.drained(now) || d.blockedUntil(now) != 0) && !d.prober.sweeping(now)
}

// drained reports whether no message can be claimed now or soon.
func (d *dispatcher) drained(now queue.Millis) bool {
	waits := d.worthWaitingFor(d.backlog.due, now) || d.view.async() && unexpired(d.backlog.nextDelayed, now)
	if d.backlog.emptyScope != noScope { // retries may be due, but wait for the end of the cooldown
		waits = d.prober.probeWait(now) == 0 || unexpired(d.backlog.nextDelayed, now)
	}
	if !d.view.async() && !d.leavesForeignClaims(now) {
		waits = waits || d.backlog.atInFlightLimit || len(d.foreign.live) > 0
	}
	return d.backlog.empty && !unexpired(d.heads.lingerUntil(), now) && !waits
}

// worthWaitingFor reports whether the dispatcher should stay for work that is due at the given time. With an asynchronous trigger, that
// time is mostly the deadline of a job that will end sooner, or has ended already.
func (d *dispatcher) worthWaitingFor(at, now queue.Millis) bool {
	return at != 0 && at <= now.Add(lookaheadOf(d.view.sub))
}

// nextWakeup returns when the loop next has timed work to do.
func (d *dispatcher) nextWakeup(now queue.Millis) queue.Millis {
	h := d.health
	times := []queue.Millis{
		max(d.nextPoll(), now.Add(pollIntervalPerHead)), d.backlog.due, d.settler.ackBy, d.heads.lingerUntil(),
		h.RetryAt, h.ProbeAt, h.DeferredUntil, d.prober.sweep.nextAt, d.refusals.RaiseAt, d.cancels.nextCheck,
	}
	if d.view.async() {
		interval := d.running.interval()
		times = append(times, d.settled.polledAt.Add(interval), d.running.countedAt.Add(interval), d.claimer.pace.resumesAt(), d.running.limit.CheckAt)
	}
	if !d.view.active || d.storeErrors.last != nil {
		times[0] = 0
	}
	if j := d.jobs.openWindow(); j != nil {
		times = append(times, j.windowEnd)
	}
	next := now.Add(maxPollInterval)
	for _, at := range times {
		if at > now {
			next = min(next, at)
		}
	}
	return next
}

// storeErrors tracks for how long a dispatcher's store calls have been failing.
type storeErrors struct {
	clock queue.Clock
	// last is the last error, which occurred at lastAt. No claim has succeeded since firstAt.
	last            error
	firstAt, lastAt queue.Millis
}

func (e *storeErrors) record(err error) {
	e.lastAt = e.clock.Millis()
	if e.last == nil {
		e.firstAt = e.lastAt
	}
	e.last = err
}

func (e *storeErrors) clear() { e.last = nil }

// persistent reports whether the errors have lasted so long that the dispatcher should give up.
func (e *storeErrors) persistent() bool {
	return e.last != nil && e.lastAt.Sub(e.firstAt) > leaseDuration
}

// elapsed reports whether interval has passed since the given time, or the clock was set back.
func elapsed(since queue.Millis, interval time.Duration, now queue.Millis) bool {
	return now < since || now.Sub(since) >= interval
}
