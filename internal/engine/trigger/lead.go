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
	// lookEvery is how often a dispatcher looks for what no head shows: delayed messages, and those that others gave back.
	lookEvery = time.Second
	// mapLife is how long calls begin by one read of the topic: as long as a pause waits for other processes. It is read again
	// after reloadEvery.
	mapLife     = 2 * time.Second
	reloadEvery = 1500 * time.Millisecond
	// linger is how long a dispatcher stays without messages: on Lambda that costs about as much as lease and marks.
	linger = 400 * time.Millisecond
	// runLinger is the same in Run, where time is free.
	runLinger = 2 * time.Second
)

// lead dispatches until there is nothing to stay for, the time is up or the lease is lost.
func (d *dispatcher) lead(ctx context.Context) error {
	if d.stop != nil || len(d.m.Open) == 1 || d.heads != nil { // with several segments, a single message brings it here
		d.busy = d.Clock.Millis()
	}
	d.polled, d.due, d.supply.claimed = 0, 0, false
	d.supply.doubt()
	// In Run the commits of this process need not wait for a poll.
	var signal <-chan struct{}
	leave := func() {}
	defer func() { leave() }()
	for d.leaseEnds != 0 {
		if d.stop != nil && (signal == nil || rung(signal)) {
			leave()
			signal, leave = d.Consume.Hub.Wait(d.m.ID())
			d.polled = 0
		}
		d.collect()
		err := d.upkeep(ctx)
		now := d.Clock.Millis()
		switch {
		case ctx.Err() != nil:
			return &queue.Error{Op: "dispatch", Subject: d.sub.Name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
		case d.leaseEnds == 0, d.late(now), rung(d.stop):
			return nil
		case err != nil:
			d.fail(err)
		case now < d.leaseEnds && now.Sub(d.loaded) <= mapLife && !d.outdated():
			d.launch(ctx, now)
			d.claim(ctx, now)
		}
		if d.extend(ctx, now); now >= d.ackBy {
			d.acknowledge(ctx)
		}
		if d.err != nil && d.failed.Sub(d.failing) > awakeFor && d.running == 0 {
			return d.err
		}
		if d.done(now) {
			return nil
		}
		select {
		case <-time.After(d.nextStep(now).Sub(now)):
		case <-d.bell:
		case <-signal:
		case <-d.woken: // a pause, perhaps, which a single process does not wait for
			d.loaded = 0
		case <-d.stop:
		}
	}
	return nil
}

func (d *dispatcher) fail(err error) {
	if d.failed = d.Clock.Millis(); d.err == nil {
		d.failing = d.failed
	}
	d.err = err
}

// past reports whether a pause has gone by since a time, or the clock was set back.
func past(since queue.Millis, pause time.Duration, now queue.Millis) bool {
	return now < since || now.Sub(since) >= pause
}

// upkeep reads and renews what is due.
func (d *dispatcher) upkeep(ctx context.Context) error {
	now := d.Clock.Millis()
	if past(d.saved, awakeFor/2, now) || past(d.saved, lookEvery, now) && d.news() {
		if err := d.save(ctx, true); err != nil || d.leaseEnds == 0 {
			return err
		}
	}
	if rung(d.woken) || d.outdated() || past(d.loaded, reloadEvery, now) {
		if err := d.load(ctx); err != nil {
			return err
		}
	}
	if !d.active {
		return nil
	}
	if now >= d.nextPoll() || now < d.polled {
		unmarked, err := d.poll(ctx)
		if err != nil {
			return err
		}
		_ = d.mark(ctx, unmarked, now.Add(awakeFor)) // without it commits wake dispatchers in vain
	}
	if d.counted && len(d.foreign) > 0 && past(d.recounted, pollLast, now) || !d.counted && d.supply.claimed && d.claiming == 0 {
		return d.count(ctx)
	}
	return nil
}

// count finds the claims of dispatchers that have handed over, have died, or work alone: their calls count towards the concurrency.
// After this one's first claim they only become fewer.
func (d *dispatcher) count(ctx context.Context) error {
	live, err := d.consumer.LiveClaims(ctx, d.m, d.sub)
	if err != nil {
		return err
	}
	if d.counted {
		maps.DeleteFunc(live, func(id queue.ClaimID, _ int) bool { return d.foreign[id] == 0 })
	}
	for _, j := range d.jobs {
		for i := range j.messages {
			delete(live, j.messages[i].Receipt.Claim)
		}
	}
	if len(live) < len(d.foreign) {
		d.supply.doubt()
	}
	d.foreign, d.counted, d.recounted = live, true, d.Clock.Millis()
	return nil
}

// room is allowed, less the calls of others.
func (d *dispatcher) room(now queue.Millis) (calls, size int) {
	calls, size = d.allowed(now)
	if !d.counted {
		return calls, size
	}
	for _, messages := range d.foreign {
		calls -= (messages + d.config.BatchSize - 1) / d.config.BatchSize
	}
	return calls, size
}

// launch begins the calls that are ready.
func (d *dispatcher) launch(ctx context.Context, now queue.Millis) {
	calls, size := d.room(now)
	suspects, limit := d.runningSuspects(), d.suspectLimit(calls)
	if d.resting() {
		limit = calls
	}
	if slices.ContainsFunc(d.jobs, func(j *job) bool {
		blocksOthers := j.suspect && suspects >= limit && d.supply.full // by using up max_in_flight
		return j.waits() && (len(j.messages) > size || j.lapsing(now) || d.resting() && j.probe == noScope || blocksOthers)
	}) {
		d.giveBack(ctx)
	}
	if calls > 0 {
		calls += d.extraCalls(now)
	}
	for _, suspect := range []bool{false, true} {
		for _, j := range slices.Clone(d.jobs) {
			if !d.counted || d.running >= calls || suspect && suspects >= limit {
				return
			}
			if j.suspect == suspect && j.waits() && j.closes == 0 && d.dropStale(ctx, j, now) {
				if d.call(ctx, j); suspect {
					suspects++
				}
			}
		}
	}
}

func (d *dispatcher) idle() bool { return d.pending == 0 && len(d.jobs) == 0 && len(d.acks) == 0 }

// lingers is until when the dispatcher waits for another message.
func (d *dispatcher) lingers() queue.Millis {
	if d.stop != nil {
		return d.busy.Add(runLinger)
	}
	return d.busy.Add(linger)
}

func (d *dispatcher) done(now queue.Millis) bool {
	waits := soon(d.due, now)
	if d.supply.exhausted != noScope { // retries may be due, and wait for the rest to end
		waits = d.probeWait(now) == 0 || holds(d.nextDelayed, now)
	}
	drained := d.supply.dry && !d.supply.full && !holds(d.lingers(), now) && !waits && len(d.foreign) == 0
	return d.idle() && (drained || !d.active || d.down(now))
}

// nextStep is when the loop has something to do by the clock.
func (d *dispatcher) nextStep(now queue.Millis) queue.Millis {
	h := &d.health
	times := []queue.Millis{max(d.nextPoll(), now.Add(pollShare)), d.due, d.ackBy, d.lingers(), h.RetryAt, h.ProbeAt, h.DeferredUntil}
	if !d.active || d.err != nil {
		times[0] = 0
	}
	if j := d.gathering(); j != nil {
		times = append(times, j.closes)
	}
	next := now.Add(pollLast)
	for _, at := range times {
		if at > now {
			next = min(next, at)
		}
	}
	return next
}

// earlier is the earlier of two times, of which 0 is none.
func earlier(a, b queue.Millis) queue.Millis { return min(cmp.Or(a, b), cmp.Or(b, a)) }
