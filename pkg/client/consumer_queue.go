package client

import (
	"slices"
	"sync/atomic"
	"time"
)

// slot is the state of one of the Parallelism goroutines that call the handler.
type slot struct {
	// exit tells the run not to wait for the goroutine any longer. It may be called repeatedly.
	exit func()
	// completed is the message whose handler has just returned nil without reading its cancellation, or nil.
	completed atomic.Pointer[Received]

	// Guarded by consumerRun.mu:
	current   *delivery // nil between messages
	started   time.Time // when current was assigned
	followers *delivery // the chain of messages that wait for current because they have its key
}

// slotKey is the context key for the *slot of a handler.
type slotKey struct{}

// enqueue queues the messages that a claim has returned. The caller must give back the chains in surplus.
func (r *consumerRun) enqueue(ds []*delivery, c *claimResult) (surplus []*delivery) {
	now, n := time.Now(), c.plan.messages
	heads := ds
	if r.ordered {
		heads = chainByKey(ds)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.err == nil {
		r.sizer.deliveryInterval, r.sizer.keyInterval = c.deliveryInterval, c.keyInterval
	}
	r.requested -= n
	r.remaining += int64(n - len(ds))
	r.held += len(ds)
	for _, d := range ds {
		d.queued = now
		r.bytes += d.bytes
	}
	if len(ds) > 0 {
		r.lastArrival = now
	}
	if slices.ContainsFunc(ds, func(d *delivery) bool { return d.message.RunAlone }) {
		heads, surplus = r.separateIsolated(heads)
	}
	r.ready = append(r.ready, heads...)
	if r.suspendedBy() != nil {
		r.signalIsolation()
	}
	if r.member != nil {
		r.member.recordClaim(c)
		return surplus
	}
	for range min(len(heads), len(r.slots)) {
		r.readyChanged.Signal()
	}
	return surplus
}

// chainByKey links the deliveries that share a key, in order, and returns the first of each chain.
func chainByKey(ds []*delivery) []*delivery {
	first := ds[:0:0]
	last := make(map[string]*delivery)
	for _, d := range ds {
		key := string(d.message.Key)
		before := last[key]
		if key == "" || before == nil {
			first = append(first, d)
		} else {
			before.next = d
		}
		last[key] = d
	}
	return first
}

// dequeue waits for the next message of a slot. It returns nil when the run is ending.
func (r *consumerRun) dequeue(s *slot) *delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	for !r.canStart(s) && !r.queueClosed {
		r.readyChanged.Wait()
	}
	if r.queueClosed || r.ctx.Err() != nil {
		return nil
	}
	d := s.followers
	if d == nil {
		d = r.ready[0]
		r.ready[0] = nil
		r.ready = r.ready[1:]
		r.busy++
	}
	s.current, s.started, s.followers = d, time.Now(), d.next
	d.next = nil
	if r.member != nil {
		r.member.acquire(s.started)
	}
	return d
}

// canStart reports whether an idle worker may take its next follower, or else a message from the queue. The caller holds r.mu.
func (r *consumerRun) canStart(s *slot) bool {
	if i := r.suspendedBy(); i != nil {
		hasSlot := r.member == nil || r.member.freeSlots() > 0 && r.member.pool.remaining > 0
		return hasSlot && s.followers == nil && len(r.ready) > 0 && r.ready[0] == i.delivery
	}
	return s.followers != nil || len(r.ready) > 0 && (r.member == nil || r.member.pool.next() == r.member)
}

// vacate removes the current message from a slot. handled says whether the message counts as passed to a handler.
func (r *consumerRun) vacate(s *slot, handled bool) {
	now := time.Now()
	r.mu.Lock()
	if handled {
		r.sizer.record(now.Sub(s.started), now)
	}
	slowKey := r.removeSlowKey(s, now)
	r.dropHeld(s.current, handled)
	s.current = nil
	if r.member != nil {
		r.member.release(s, handled, now)
	}
	if s.followers == nil {
		r.busy--
	}
	r.mu.Unlock()
	r.giveBack("", slowKey)
}

// dropHeld removes a message from the held count. A message that was not handled does not count towards Limit. The
// caller holds r.mu.
func (r *consumerRun) dropHeld(d *delivery, handled bool) {
	r.held--
	r.bytes -= d.bytes
	if !handled {
		r.remaining++
	}
	r.signalProgress()
}

// takeFollowers removes and returns the messages that wait for the current message. The caller holds consumerRun.mu.
func (s *slot) takeFollowers() *delivery {
	chain := s.followers
	s.followers = nil
	return chain
}

// handlerStarts yields the start time of each running handler. The caller holds r.mu.
func (r *consumerRun) handlerStarts(yield func(time.Time) bool) {
	for i := range r.slots {
		if s := &r.slots[i]; s.current != nil && !yield(s.started) {
			return
		}
	}
}

// overdue reports whether a slot's handler is still running after its timeout or the loss of its claim. The caller
// holds r.mu.
func (r *consumerRun) overdue(s *slot) bool {
	if s.current == nil {
		return false
	}
	return s.current.result.deadline.hasPassed() || r.leases.isLost(s.current)
}

// stalled reports whether all slots are overdue. The caller holds r.mu.
func (r *consumerRun) stalled() bool {
	if r.member != nil {
		return r.member.pool.stalled()
	}
	for i := range r.slots {
		if !r.overdue(&r.slots[i]) {
			return false
		}
	}
	return true
}

// takeWaiting removes and returns the chains that wait in the queue or behind a handler. The caller holds r.mu.
func (r *consumerRun) takeWaiting() []*delivery {
	chains := r.ready
	r.ready = nil
	for i := range r.slots {
		if s := &r.slots[i]; s.followers != nil {
			if s.current == nil {
				r.busy--
			}
			chains = append(chains, s.takeFollowers())
		}
	}
	return chains
}

// closeQueue ends the idle workers, and returns the chains of all messages that have not started.
func (r *consumerRun) closeQueue() []*delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	chains := append(r.takeWaiting(), r.isolated)
	r.isolated, r.queueClosed = nil, true
	if r.member != nil {
		r.member.setBacklog(false)
	}
	r.readyChanged.Broadcast()
	return chains
}
