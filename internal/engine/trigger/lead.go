package trigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// recheckInterval is how often a dispatcher checks for messages that no head reveals: delayed messages, and those
	// that other consumers released.
	recheckInterval = time.Second
	// maxMapAge is how long calls may start on the basis of one read of the topic. It equals the time that a pause
	// waits for other processes. The topic is read again after reloadInterval.
	maxMapAge      = 2 * time.Second
	reloadInterval = 1500 * time.Millisecond
	// linger is how long a dispatcher waits for further messages. On Lambda this wait costs about as much as taking the
	// lease and writing the marks again.
	linger = 400 * time.Millisecond
	// runLinger replaces linger in Run, where waiting is free.
	runLinger = 2 * time.Second
)

// lead is the lease holder's main loop. It returns when there is no more work, the time is up or the lease is lost.
func (d *dispatcher) lead(ctx context.Context) error {
	if d.stop != nil || len(d.m.Open) == 1 || d.heads != nil { // with several segments even a single message leads here, and is no reason to linger
		d.lastCommit = d.Clock.Millis()
	}
	d.polledAt, d.due, d.backlog.claimed = 0, 0, false
	d.backlog.invalidate()
	// In Run, the hub announces this process's commits, so they need not wait for a poll.
	var signal <-chan struct{}
	unsubscribe := func() {}
	defer func() { unsubscribe() }()
	for d.leaseEnds != 0 {
		if d.stop != nil && (signal == nil || signaled(signal)) {
			unsubscribe()
			signal, unsubscribe = d.Consume.Hub.Wait(d.m.ID())
			d.polledAt = 0
		}
		d.runResults()
		err := d.refresh(ctx)
		now := d.Clock.Millis()
		switch {
		case ctx.Err() != nil:
			return &queue.Error{Op: "dispatch", Subject: d.sub.Name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
		case d.leaseEnds == 0, d.outOfTime(now), signaled(d.stop):
			return nil
		case err != nil:
			d.recordStoreError(err)
		case now < d.leaseEnds && now.Sub(d.loadedAt) <= maxMapAge && !d.outdated():
			d.startCalls(ctx, now)
			d.startClaims(ctx, now)
		}
		d.extend(ctx, now)
		if now >= d.ackBy {
			d.flushAcks(ctx)
		}
		if d.err != nil && d.lastFailure.Sub(d.failingSince) > leaseDuration && d.running == 0 {
			return d.err
		}
		if d.done(now) {
			return nil
		}
		select {
		case <-time.After(d.nextWakeup(now).Sub(now)):
		case <-d.resultReady:
		case <-signal:
		case <-d.woken: // possibly a pause, which does not wait for caches to expire in a single process
			d.loadedAt = 0
		case <-d.stop:
		}
	}
	return nil
}

func (d *dispatcher) recordStoreError(err error) {
	d.lastFailure = d.Clock.Millis()
	if d.err == nil {
		d.failingSince = d.lastFailure
	}
	d.err = err
}

// elapsed reports whether interval has passed since the given time, or the clock was set back.
func elapsed(since queue.Millis, interval time.Duration, now queue.Millis) bool {
	return now < since || now.Sub(since) >= interval
}

// refresh renews the lease, reloads the topic, polls the heads and counts the foreign claims, each when it is due.
func (d *dispatcher) refresh(ctx context.Context) error {
	now := d.Clock.Millis()
	if elapsed(d.savedAt, leaseDuration/2, now) || elapsed(d.savedAt, recheckInterval, now) && d.healthChanged() {
		if err := d.saveState(ctx, true); err != nil || d.leaseEnds == 0 {
			return err
		}
	}
	if signaled(d.woken) || d.outdated() || elapsed(d.loadedAt, reloadInterval, now) {
		if err := d.load(ctx); err != nil {
			return err
		}
	}
	if !d.active {
		return nil
	}
	if now >= d.nextPoll() || now < d.polledAt {
		unmarked, err := d.poll(ctx)
		if err != nil {
			return err
		}
		_ = d.mark(ctx, unmarked, now.Add(leaseDuration)) // a missing mark only causes needless events
	}
	if d.foreignCounted && len(d.foreign) > 0 && elapsed(d.countedAt, maxPollInterval, now) || !d.foreignCounted && d.backlog.claimed && d.claiming == 0 {
		return d.countForeignClaims(ctx)
	}
	return nil
}

// countForeignClaims finds the claims of dispatchers that have handed over, have died or work without the lease. Their
// calls count towards the concurrency. After this dispatcher's first claim their number can only decrease.
func (d *dispatcher) countForeignClaims(ctx context.Context) error {
	live, err := d.consumer.LiveClaims(ctx, d.m, d.sub)
	if err != nil {
		return err
	}
	if d.foreignCounted {
		maps.DeleteFunc(live, func(id queue.ClaimID, _ int) bool { return d.foreign[id] == 0 })
	}
	for _, j := range d.jobs {
		for i := range j.messages {
			delete(live, j.messages[i].Receipt.Claim)
		}
	}
	if len(live) < len(d.foreign) {
		d.backlog.invalidate()
	}
	d.foreign, d.foreignCounted, d.countedAt = live, true, d.Clock.Millis()
	return nil
}

// capacity returns the limits, minus the calls that other dispatchers still have in flight.
func (d *dispatcher) capacity(now queue.Millis) (calls, size int) {
	calls, size = d.limits(now)
	if !d.foreignCounted {
		return calls, size
	}
	for _, messages := range d.foreign {
		calls -= (messages + d.config.BatchSize - 1) / d.config.BatchSize
	}
	return calls, size
}

// startCalls starts the calls of the jobs that are ready, with suspects last.
func (d *dispatcher) startCalls(ctx context.Context, now queue.Millis) {
	calls, size := d.capacity(now)
	suspects, limit := d.runningSuspects(), d.suspectLimit(calls)
	if d.inCooldown() {
		limit = calls
	}
	if slices.ContainsFunc(d.jobs, func(j *job) bool {
		blocksOthers := j.suspect && suspects >= limit && d.backlog.atInFlightLimit // the job uses up max_in_flight
		return j.waiting() && (len(j.messages) > size || j.claimExpiring(now) || d.inCooldown() && !j.isProbe() || blocksOthers)
	}) {
		d.releaseWaiting(ctx)
	}
	if calls > 0 {
		calls += d.extraCalls(now)
	}
	for _, suspect := range []bool{false, true} {
		for _, j := range slices.Clone(d.jobs) {
			if !d.foreignCounted || d.running >= calls || suspect && suspects >= limit {
				return
			}
			if j.suspect == suspect && j.waiting() && j.windowEnd == 0 && d.dropStale(ctx, j, now) {
				d.startCall(ctx, j)
				if suspect {
					suspects++
				}
			}
		}
	}
}

func (d *dispatcher) idle() bool { return d.pending == 0 && len(d.jobs) == 0 && len(d.acks) == 0 }

// lingerUntil returns the time until which the dispatcher waits for another message.
func (d *dispatcher) lingerUntil() queue.Millis {
	if d.stop != nil {
		return d.lastCommit.Add(runLinger)
	}
	return d.lastCommit.Add(linger)
}

// done reports whether the dispatcher has nothing left to wait for.
func (d *dispatcher) done(now queue.Millis) bool {
	waits := beforeNextTick(d.due, now)
	if d.backlog.emptyScope != noScope { // retries may be due, but wait for the end of the cooldown
		waits = d.probeWait(now) == 0 || unexpired(d.nextDelayed, now)
	}
	drained := d.backlog.empty && !d.backlog.atInFlightLimit && !unexpired(d.lingerUntil(), now) && !waits && len(d.foreign) == 0
	return d.idle() && (!d.active || (drained || d.down(now)) && !d.sweeping(now))
}

// nextWakeup returns when the loop next has timed work to do.
func (d *dispatcher) nextWakeup(now queue.Millis) queue.Millis {
	h := &d.health
	times := []queue.Millis{
		max(d.nextPoll(), now.Add(pollIntervalPerHead)), d.due, d.ackBy, d.lingerUntil(), h.RetryAt, h.ProbeAt, h.DeferredUntil, d.sweep.nextAt,
	}
	if !d.active || d.err != nil {
		times[0] = 0
	}
	if j := d.openWindow(); j != nil {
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

// earlier returns the earlier of two times, ignoring 0.
func earlier(a, b queue.Millis) queue.Millis { return min(cmp.Or(a, b), cmp.Or(b, a)) }
