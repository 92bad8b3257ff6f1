package client

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"
)

// maxReservation is how long free slots wait for the claim of the source whose turn it is.
const maxReservation = time.Second

// slotPool decides which source of a priority consumer starts the next handler.
//
// Weights use start-time fair queueing: a start advances the source's virtual time by 1/weight, and the source with the
// lowest virtual time is next. Without weights the virtual times stay 0, so the order of the sources decides.
//
// Unless a method of slotPool or poolMember says otherwise, its caller holds mu.
type slotPool struct {
	members []*poolMember
	size    int
	// stop and finish shut down all sources. finish is for a consumer that has done its work, and does not raise stopSignal.
	stop, finish context.CancelFunc
	stopSignal   *stopSignal
	ackGate      ackGate

	mu        sync.Mutex // is the consumerRun.mu of all sources; also guards the fields below and the members
	busy      int
	remaining int64   // how many more starts Limit allows
	clock     float64 // the virtual time of the latest start
}

// poolMember is the scheduling state of one source.
type poolMember struct {
	pool              *slotPool
	run               *consumerRun // nil until the subscription has been read
	step, virtualTime float64
	// The source occupies busy slots, and may occupy maxSlots.
	busy, maxSlots int
	// endPoll ends the source's open long poll. It is nil if there is none, or it is already ending.
	endPoll func()
	// recheckAt, unless zero, is when a source that could not poll for lack of a slot assumes a backlog.
	recheckAt time.Time
	// backlog means that the server probably has messages. The source then keeps its turn even if it holds none, and does
	// not long-poll.
	backlog bool
	// reservation clears backlog if free slots wait too long for a claim. It is nil until they begin to wait.
	reservation *time.Timer
	// outranked means that messages were given back, and none has started since.
	outranked bool
	// empty means that the source has ended, or has met the condition of StopWhenEmpty.
	empty bool
	// starts is the value of recentStarts at lastStart.
	starts    float64
	lastStart time.Time
}

// newSlotPool also returns the context of the sources. The caller must call stop.
func newSlotPool(ctx context.Context, sources []*Consumer) (*slotPool, context.Context) {
	o := sources[0].options
	p := &slotPool{size: o.Parallelism, remaining: cmp.Or(o.Limit, math.MaxInt64)}
	ctx, p.stop = context.WithCancel(ctx)
	p.stopSignal = newStopSignal(ctx)
	ctx, p.finish = context.WithCancel(ctx)
	for _, source := range sources {
		m := &poolMember{pool: p, backlog: true} // otherwise the first response would win, whatever its priority
		m.maxSlots = min(cmp.Or(source.maxParallelism, p.size), p.size)
		if source.weight > 0 {
			m.step = 1 / float64(source.weight)
		}
		p.members = append(p.members, m)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dispatch()
	return p, ctx
}

// next returns the source whose turn it is, or nil if no handler can start.
func (p *slotPool) next() (next *poolMember) {
	if p.busy == p.size || p.remaining == 0 {
		return nil
	}
	for _, m := range p.members {
		if (m.backlog || m.hasReady()) && m.busy < m.maxSlots && (next == nil || m.nextStart() < next.nextStart()) {
			next = m
		}
	}
	return next
}

// dispatch lets the next source start a handler, or claim messages if it has none. It must follow every change that can
// affect the result of next.
func (p *slotPool) dispatch() {
	switch m := p.next(); {
	case m == nil:
	case m.hasReady():
		m.run.readyChanged.Signal()
	default:
		m.reserve()
	}
}

// stalled reports whether all slots are overdue.
func (p *slotPool) stalled() bool {
	overdue := 0
	for _, m := range p.members {
		for i := 0; m.run != nil && i < len(m.run.slots); i++ {
			if m.run.overdue(&m.run.slots[i]) {
				overdue++
			}
		}
	}
	return overdue == p.size
}

// attach makes a run that has not started yet use the pool. It takes the lock.
func (m *poolMember) attach(r *consumerRun) {
	m.pool.mu.Lock()
	defer m.pool.mu.Unlock()
	r.member, r.mu, r.readyChanged.L, r.ackGate = m, &m.pool.mu, &m.pool.mu, &m.pool.ackGate
	m.run, r.sizer.slots = r, m.maxSlots
	r.leases.stopSignal = m.pool.stopSignal
}

// freeSlots returns how many of the pool's free slots the source may take.
func (m *poolMember) freeSlots() int { return min(m.pool.size-m.pool.busy, m.maxSlots-m.busy) }

func (m *poolMember) hasReady() bool { return m.run != nil && len(m.run.ready) > 0 }

// nextStart returns the virtual time of the source's next start. It is never in the past, so an idle source earns no credit.
func (m *poolMember) nextStart() float64 { return max(m.virtualTime, m.pool.clock) }

// awaited reports whether free slots are waiting for a claim of this source.
func (m *poolMember) awaited() bool { return m.pool.next() == m && !m.hasReady() }

// reserve wakes the source's claimLoop, and limits how long the free slots wait for it.
func (m *poolMember) reserve() {
	if m.run != nil {
		m.run.signalChange()
	}
	if m.reservation != nil {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(maxReservation, func() {
		m.pool.mu.Lock()
		defer m.pool.mu.Unlock()
		if m.reservation == timer {
			m.setBacklog(false)
		}
	})
	m.reservation = timer
}

// setBacklog sets m.backlog and ends the current reservation.
func (m *poolMember) setBacklog(backlog bool) {
	if m.reservation != nil {
		m.reservation.Stop()
	}
	if m.run != nil && m.backlog && !backlog {
		m.run.signalChange() // a long poll is due
	}
	m.backlog, m.reservation, m.recheckAt = backlog, nil, time.Time{}
	m.pool.dispatch()
}

// markUnavailable records that the subscription could not be read. It takes the lock.
func (m *poolMember) markUnavailable() {
	m.pool.mu.Lock()
	defer m.pool.mu.Unlock()
	m.setBacklog(false)
}

// markEmpty sets m.empty, and shuts down the consumer if all sources are empty. It takes the lock.
func (m *poolMember) markEmpty() {
	m.pool.mu.Lock()
	defer m.pool.mu.Unlock()
	m.empty = true
	m.setBacklog(false)
	if !slices.ContainsFunc(m.pool.members, func(other *poolMember) bool { return !other.empty }) {
		m.pool.finish()
	}
}

// acquire takes a slot for a message that has just left the queue.
func (m *poolMember) acquire(now time.Time) {
	p := m.pool
	p.busy++
	m.busy++
	p.remaining--
	p.clock = m.nextStart()
	m.virtualTime = p.clock + m.step
	m.starts, m.lastStart, m.outranked = m.recentStarts(now)+1, now, false
	m.run.signalChange()
	p.dispatch()
}

// release returns a slot to the pool. The next message with the same key has to compete for a slot again, so that a long
// chain does not delay urgent messages.
func (m *poolMember) release(s *slot, handled bool, now time.Time) {
	if chain := s.takeFollowers(); chain != nil {
		chain.queued = now
		m.run.ready = slices.Insert(m.run.ready, 0, chain)
	}
	p := m.pool
	p.busy--
	m.busy--
	if !handled {
		p.remaining++
	}
	if p.remaining == 0 && p.busy == 0 {
		p.finish()
	}
	p.dispatch()
}

// recentStarts estimates how many handlers the source has started within the horizon, as a count with exponential decay.
func (m *poolMember) recentStarts(now time.Time) float64 {
	return m.starts * math.Exp(-float64(now.Sub(m.lastStart))/float64(m.run.sizer.horizon))
}

// planClaim returns the source's next claim, which has no messages if none should be sent now. The lookahead follows the
// source's own starts, so a source that gets no slots leaves its backlog to other consumers.
func (m *poolMember) planClaim(p *claimPacing) (plan claimPlan) {
	r, now := m.run, time.Now()
	ahead := min(r.sizer.lookahead(r.handlerStarts, now), r.options.Prefetch, int(m.recentStarts(now)))
	free, slowLimit := m.freeSlots(), needsFreeSlot(&r.sizer)
	if slowLimit && m.step > 0 {
		free = min(free, 1) // the other slots may go to other sources
	}
	switch {
	case !m.backlog && slowLimit:
		if p.inFlight == 0 && len(r.ready) == 0 {
			plan = m.planSlowPoll(p, now)
		}
	case !m.backlog:
		// Poll even while all slots are busy, to know of an urgent message when one becomes free. An outranked source does
		// not, because it would receive the messages that it is about to give back.
		if p.inFlight == 0 && len(r.ready) < m.maxSlots && (!m.outranked || len(r.ready) == 0) {
			plan = claimPlan{messages: m.maxSlots - len(r.ready) + ahead, wait: p.schedule.wait()}
		}
	case m.awaited() && r.requested < free:
		plan.messages = free - r.requested + ahead
	case p.backlog && r.bytes < r.maxClaimBytes():
		waiting := r.requested + r.held - r.busy
		if n := ahead - waiting; 2*n >= min(ahead, r.options.MaxMessages) { // as in claimSize
			plan = claimPlan{messages: n, ahead: true}
		}
	}
	plan.messages = int(min(int64(min(plan.messages, r.options.MaxMessages)), r.remaining))
	return plan
}

// planSlowPoll returns the poll of a source that needsFreeSlot. It asks for one message, because other sources may take slots
// while it waits. Without a free slot, the source soon competes for one as if it had a backlog.
func (m *poolMember) planSlowPoll(p *claimPacing, now time.Time) claimPlan {
	if m.freeSlots() > 0 {
		m.recheckAt = time.Time{}
		return claimPlan{messages: 1, wait: p.schedule.wait()}
	}
	if m.recheckAt.IsZero() {
		m.recheckAt = now.Add(m.run.sizer.horizon)
	}
	return claimPlan{}
}

// trackPoll lets checkPoll end the long poll with the given ID. The caller calls finish after the response, and learns whether that
// happened. m may be nil, and id empty. Both functions take the lock.
func (m *poolMember) trackPoll(ctx context.Context, id string) (finish func() (ended bool)) {
	if m == nil || id == "" {
		return func() bool { return false }
	}
	m.pool.mu.Lock()
	defer m.pool.mu.Unlock()
	var ended bool
	m.endPoll = func() {
		ended, m.endPoll = true, nil
		go m.run.endPoll(ctx, id)
	}
	return func() bool {
		m.pool.mu.Lock()
		defer m.pool.mu.Unlock()
		m.endPoll = nil
		return ended
	}
}

// checkPoll ends the long poll of a source that needsFreeSlot and has none, and applies recheckAt.
func (m *poolMember) checkPoll() {
	if m.endPoll != nil && needsFreeSlot(&m.run.sizer) && m.freeSlots() == 0 {
		m.endPoll()
	}
	switch {
	case m.recheckAt.IsZero():
	case !time.Now().Before(m.recheckAt):
		m.setBacklog(true)
	case m.freeSlots() > 0:
		m.run.signalChange() // it may poll again
	}
}

// recordClaim updates the source after the messages of a claim have been queued. Only a full response indicates a backlog:
// a rate-limited subscription may return a few messages every time, and must not keep slots reserved.
func (m *poolMember) recordClaim(c *claimResult) {
	m.empty = m.empty && c.messages == 0
	// A claim ahead of the handlers does not see the messages of the keys that this run still holds.
	hidden := m.backlog && m.run.ordered && c.plan.ahead && c.err == nil
	// Under a rate limit per key, the server may end a response as soon as it fills the free slots.
	filledSlots := c.keyInterval > 0 && c.messages >= max(1, c.plan.freeSlots)
	m.setBacklog(c.full || hidden || filledSlots || c.needsSlots)
}

// removeStale removes and returns the chains that have waited too long for a slot.
func (m *poolMember) removeStale() (chains []*delivery) {
	r := m.run
	r.ready = slices.DeleteFunc(r.ready, func(d *delivery) bool {
		stale := r.isStale(d, time.Now())
		if stale {
			chains = append(chains, d)
		}
		return stale
	})
	if len(chains) > 0 {
		m.outranked, m.starts = true, 0
		// Slots must not wait for a long poll in flight, which returns only if no other consumer takes the messages.
		m.setBacklog(m.backlog || r.requested == 0)
	}
	return chains
}
