package trigger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxLeaselessCalls bounds the calls in flight without a lease, each of which keeps a dispatcher waiting.
	maxLeaselessCalls = 4
	// settleTime is the time that a dispatcher reserves for settling its last calls.
	settleTime = 5 * time.Second
)

// lifetime says how long a dispatcher may run.
type lifetime struct {
	// run, stop and woken are nil in a function. No call starts once stop is closed. deadline is 0 if there is no time limit.
	run         *runState
	stop, woken <-chan struct{}
	deadline    queue.Millis
	// host is nil unless a fan-out dispatcher runs this one.
	host *host
	// giveBack is nil except in TakeOver.
	giveBack <-chan struct{}
}

// billed reports whether the dispatcher runs in a function, which pays for the time that it waits.
func (l lifetime) billed() bool { return l.stop == nil }

// callContext returns the context for calls and settlements, given that of the dispatcher.
func (l lifetime) callContext(ctx context.Context) context.Context {
	if l.run == nil {
		return ctx
	}
	return l.run.calls
}

// shuttingDown reports whether calls get only Hooks.StopGrace to finish.
func (l lifetime) shuttingDown() bool { return l.run != nil && signaled(l.run.shutdown) }

// retryInterval returns the pause after a failed extension.
func (l lifetime) retryInterval() time.Duration {
	if l.billed() {
		return recheckInterval
	}
	return outageRetryInterval
}

// linger returns how long to wait for further messages.
func (l lifetime) linger() time.Duration {
	if l.billed() {
		return linger
	}
	return runLinger
}

// outOfTime reports whether further calls must be left to a successor.
func (l lifetime) outOfTime(now queue.Millis, timeout time.Duration) bool {
	return l.pastDeadline(now, timeout) || signaled(l.giveBack) || l.host != nil && l.host.retired.Load()
}

// pastDeadline reports whether a call that starts now might not be settled before the deadline.
func (l lifetime) pastDeadline(now queue.Millis, timeout time.Duration) bool {
	return l.deadline != 0 && now.Add(timeout+settleTime) > l.deadline
}

// dispatcher handles one Event. It decides when its parts act, and they hold all of the state. A part refers only to
// parts that are listed before it.
type dispatcher struct {
	service *Service
	life    lifetime
	self    *participant

	view        *triggerView
	lease       *lease
	heads       *headWatcher
	tasks       *taskRunner
	jobs        *jobList
	backlog     *backlogEstimate
	storeErrors *storeErrors
	running     *runningJobs
	foreign     *foreignClaims
	settled     *settleWatcher
	refusals    *refusalLimit
	rate        *rateWaiter
	health      *targetHealth
	settler     *settler
	claimer     *claimer
	prober      *prober
	handBack    *handBack
	caller      *caller
	cancels     *cancelWatcher
}

// newDispatcher returns the dispatcher for a view that has been loaded.
func (s *Service) newDispatcher(view *triggerView, life lifetime, self *participant) *dispatcher {
	id := view.sub.Trigger.ID
	d := &dispatcher{
		service: s, life: life, self: self, view: view, lease: newLease(self, life), heads: s.newHeadWatcher(id, life.linger()),
		tasks: newTaskRunner(s.Clock), jobs: &jobList{}, backlog: &backlogEstimate{}, storeErrors: &storeErrors{clock: s.Clock},
	}
	if life.host != nil {
		d.heads.markID = ""
		d.heads.read = life.host.heads.recent
	}
	d.running, d.settled, d.refusals = &runningJobs{clock: s.Clock, view: view, limit: &startLimit{view: view}}, &settleWatcher{}, &refusalLimit{}
	d.foreign = &foreignClaims{clock: s.Clock, view: view, lease: d.lease, running: d.running}
	d.rate = &rateWaiter{service: s, view: view, billed: life.billed()}
	d.health = &targetHealth{clock: s.Clock, logger: s.Logger, view: view, lease: d.lease}
	neighbors := &neighborhood{}
	suspects := &suspects{clock: s.Clock, view: view, jobs: d.jobs, backlog: d.backlog, health: d.health}
	d.settler = &settler{
		service: s, life: life, self: self, view: view, tasks: d.tasks, jobs: d.jobs, backlog: d.backlog, onUndo: neighbors.restore,
	}
	pace := &jobPace{view: view, disabled: s.NoJobPace, claimedAt: make(map[queue.SegmentID]queue.Millis)}
	d.claimer = &claimer{
		clock: s.Clock, view: view, tasks: d.tasks, jobs: d.jobs, backlog: d.backlog, foreign: d.foreign, rate: d.rate, pace: pace,
		settler: d.settler, health: d.health, suspects: suspects, neighbors: neighbors, storeErrors: d.storeErrors,
		self: self, host: life.host, maxHeldBytes: cmp.Or(s.MaxHeldBytes, DefaultMaxHeldBytes),
	}
	d.prober = &prober{
		view: view, tasks: d.tasks, jobs: d.jobs, backlog: d.backlog, foreign: d.foreign, rate: d.rate,
		settler: d.settler, claimer: d.claimer, health: d.health, neighbors: neighbors, storeErrors: d.storeErrors,
	}
	d.handBack = &handBack{
		service: s, host: life.host, view: view, heads: d.heads, jobs: d.jobs, foreign: d.foreign, health: d.health, neededAt: s.Clock.Millis(),
		unconfirmed: view.sub.Trigger.PendingConfirmation(),
	}
	d.caller = &caller{
		service: s, life: life, view: view, heads: d.heads, tasks: d.tasks, jobs: d.jobs, backlog: d.backlog,
		foreign: d.foreign, settler: d.settler, health: d.health, suspects: suspects, prober: d.prober, handBack: d.handBack,
		running: d.running, refusals: d.refusals,
	}
	d.cancels = &cancelWatcher{service: s, life: life, view: view, tasks: d.tasks, jobs: d.jobs}
	return d
}

// Dispatch delivers a trigger's messages to its target until none is waiting or due before the next tick. It returns at
// once if another dispatcher holds the lease, or if the trigger is paused or gone. When a call would no longer fit
// before ctx's deadline, Dispatch sends the event again and finishes the calls in flight.
//
// It returns KindInvalid if not even the first call fits. After a store error, the next tick starts another dispatcher.
func (s *Service) Dispatch(ctx context.Context, e Event) error {
	return s.dispatchInFunction(ctx, e, lifetime{})
}

// TakeOver is Dispatch for a topic's fan-out dispatcher, but takes the lease from the running one, which then exits. When
// giveBack is closed, it hands over as it does before its deadline.
func (s *Service) TakeOver(ctx context.Context, e Event, giveBack <-chan struct{}) error {
	return s.dispatchInFunction(ctx, e, lifetime{giveBack: giveBack})
}

func (s *Service) dispatchInFunction(ctx context.Context, e Event, life lifetime) error {
	if at, ok := ctx.Deadline(); ok {
		life.deadline = s.Clock.Millis().Add(time.Until(at))
	}
	_, err := s.dispatch(ctx, e, life)
	return err
}

// dispatch runs one dispatcher, and returns when the next one is due, or 0 if only a commit can bring more work.
func (s *Service) dispatch(ctx context.Context, e Event, life lifetime) (due queue.Millis, err error) {
	if e.Subscription == "" {
		return s.fanOut(ctx, e, life)
	}
	topic, unpin := s.pinTopic(e)
	defer unpin()
	return s.dispatchWith(ctx, e, topic.newView(), life)
}

func (s *Service) dispatchWith(ctx context.Context, e Event, topic *topicView, life lifetime) (due queue.Millis, err error) {
	view := &triggerView{event: e, topic: topic, consume: s.Consume, billed: life.billed()}
	if _, err := view.load(ctx); err != nil || !view.active {
		return 0, err
	}
	self := s.join(view.sub.Trigger.ID, life)
	defer self.leave()
	d := s.newDispatcher(view, life, self)
	err = d.run(ctx)
	if d.hosted() && d.outOfTime(s.Clock.Millis()) {
		return life.deadline, err
	}
	return d.backlog.due, err
}

// run dispatches without the lease while the topic is quiet, and then in lease terms until no work is left.
func (d *dispatcher) run(ctx context.Context) error {
	began := d.view.topic.loadedAt
	if d.hosted() {
		began = d.life.host.startedAt
	}
	if d.life.pastDeadline(began.Add(settleTime), d.view.config.Timeout) { // otherwise the dispatchers would hand over forever
		return queue.Invalid("timeout", nil, "a call of %v does not fit into the dispatcher's %v",
			d.view.config.Timeout, d.life.deadline.Sub(began))
	}
	var err error
	more := d.dispatchWithoutLease(ctx) || d.drain(ctx, true) || d.settler.released
	for {
		for more && err == nil {
			more, err = d.runTerm(ctx)
		}
		d.settler.released = false
		d.drain(ctx, false)
		more = d.settler.released && d.view.active
		if !more || err != nil || signaled(d.life.stop) {
			break
		}
	}
	if d.view.recreated() {
		d.requestSuccessor() // the trigger was recreated, and Run has routed its events to this dispatcher
	}
	if d.health.recorded && !d.view.gone && d.health.changed() {
		err = cmp.Or(err, d.lease.release(ctx, d.health.mergeInto))
	}
	return err
}

func (d *dispatcher) outOfTime(now queue.Millis) bool {
	return d.life.outOfTime(now, d.view.config.Timeout)
}

func (d *dispatcher) hosted() bool { return d.life.host != nil }

// requestSuccessor sends the event for another dispatcher, unless a host decides that.
func (d *dispatcher) requestSuccessor() {
	if !d.hosted() {
		d.service.Waker.wake(d.view.event)
	}
}

// dispatchWithoutLease starts the few calls that a quiet topic needs. It skips the lease and the marks, which would
// cost more than the messages. It reports whether there is more to do.
func (d *dispatcher) dispatchWithoutLease(ctx context.Context) (more bool) {
	if !d.life.billed() || d.hosted() || d.view.config.BatchWindow > 0 || d.view.async() {
		return true
	}
	for range maxLeaselessCalls {
		admitted := false
		got, err := d.view.consumer.ClaimIfQuiet(ctx, d.view.claimRequest(d.view.config.BatchSize), func(h *record.Head, claims, waiting int) bool {
			// Read the lease after the cursor: a dispatcher that takes the lease later either finds this claim or has
			// caused it to conflict.
			admitted = h.AwakeUntil[d.view.sub.Trigger.ID] == 0 && claims+waiting <= min(d.view.config.Concurrency, maxLeaselessCalls) &&
				(waiting == 0 || d.health.fetch(ctx) == nil && d.lease.state.Owner == 0 && d.health.Failures <= toleratedFailures &&
					!d.health.deferred(d.service.Clock.Millis()))
			return admitted
		})
		j := &job{subscription: d.view.sub.ID}
		released := d.claimer.addDeliveries(ctx, j, got.Deliveries)
		if now := d.service.Clock.Millis(); len(j.messages) > 0 {
			d.jobs.add(j)
			if slices.ContainsFunc(j.messages, func(m Message) bool { return m.RunAlone }) { // only the lease holder knows of all calls
				return true
			}
			if j.claimExpiring(now) || d.outOfTime(now) || now.Sub(d.view.topic.loadedAt) > maxMapAge || !d.caller.dropStale(ctx, j, now) {
				return true
			}
			d.caller.startCall(ctx, j)
		}
		if !admitted || err != nil || released {
			return true
		}
		if !got.More {
			return false
		}
	}
	return true
}

// runTerm takes the lease, leads, and releases the lease. It reports whether there is more to do.
func (d *dispatcher) runTerm(ctx context.Context) (more bool, _ error) {
	if d.outOfTime(d.service.Clock.Millis()) {
		d.requestSuccessor()
		return false, nil
	}
	if err := d.health.fetch(ctx); err != nil {
		return false, err
	}
	d.backlog.due = d.blockedUntil(d.service.Clock.Millis())
	if d.backlog.due != 0 {
		return false, d.renewMarks(ctx)
	}
	if err := d.acquire(ctx); err != nil {
		return false, err
	}
	err := d.lead(ctx)
	now := d.service.Clock.Millis()
	if until := d.lease.heldByOtherUntil(now); until != 0 {
		d.backlog.due = until
		if d.view.async() { // the event may stand for jobs that have ended, as after an operator's change
			d.service.OnSettled(ctx, d.view.m, d.view.sub, false)
		}
		return false, nil
	}
	d.settler.releaseWaiting(ctx)
	saturated := d.saturated(now)
	err = cmp.Or(err, d.leaveMarks(ctx, now, saturated))
	settled, releaseErr := d.release(ctx, saturated)
	err = cmp.Or(err, releaseErr)
	if signaled(d.life.stop) {
		d.service.Waker.Enqueue(eventOf(d.view.m, d.view.sub)) // another process can take the lease now, while the last calls finish
		return false, err
	}
	if err != nil {
		return false, err
	}
	if d.outOfTime(now) || (settled || d.missedRefusal()) && d.view.active {
		return true, nil
	}
	if saturated && d.view.active { // a commit would find no room either
		return false, nil
	}
	if !d.hosted() {
		return d.finalPoll(ctx)
	}
	if d.handBack.active || !d.view.active {
		d.backlog.due = 0
	}
	return false, nil
}

// leaveMarks removes the awake marks at the end of a term, or prolongs them if no message can be delivered for some time.
func (d *dispatcher) leaveMarks(ctx context.Context, now queue.Millis, saturated bool) error {
	if down := d.blockedUntil(now); d.view.active && down != 0 {
		d.backlog.due = down
		return d.heads.markAll(ctx, min(down, now.Add(maxMarkDuration)))
	}
	if saturated && d.view.active {
		d.backlog.due = d.roomDue()
		return d.heads.markBusy(ctx, now.Add(maxMarkDuration))
	}
	d.backlog.due = cmp.Or(d.prober.probeWait(now), d.backlog.due)
	return d.heads.unmark(ctx)
}

// renewMarks keeps commits from waking dispatchers during a Retry-After or a wait for a rate limit, which may last longer
// than any one mark.
func (d *dispatcher) renewMarks(ctx context.Context) error {
	now := d.service.Clock.Millis()
	until := d.rate.distantToken(now)
	if d.health.deferred(now) {
		until = d.health.DeferredUntil
	}
	if until == 0 {
		return nil
	}
	if _, err := d.poll(ctx); err != nil {
		return err
	}
	return d.heads.markAll(ctx, min(until, now.Add(maxMarkDuration)))
}

// blockedUntil returns when the target or the rate limit allows a delivery again, if that is too long to wait, or else 0.
func (d *dispatcher) blockedUntil(now queue.Millis) queue.Millis {
	return cmp.Or(d.health.downUntil(now), d.rate.distantToken(now))
}

// finalPoll checks for messages that arrived while the marks or the lease kept other dispatchers away.
func (d *dispatcher) finalPoll(ctx context.Context) (more bool, _ error) {
	if err := d.load(ctx); err != nil || !d.view.active {
		d.backlog.due = 0
		return false, err
	}
	now := d.service.Clock.Millis()
	if d.blockedUntil(now) != 0 {
		return false, nil
	}
	// Check the delayed messages first, because promotion moves them to the heads.
	_, next, err := d.service.Consume.Delay.Promote(ctx, d.view.m, now, 1)
	d.backlog.nextDelayed = next
	_, pollErr := d.poll(ctx)
	return !d.backlog.empty || beforeNextTick(next, now), cmp.Or(err, pollErr)
}

// drain waits for the calls in flight and settles them. With untilSplit, it returns true as soon as a failed batch waits
// to be delivered in parts, which needs the lease.
func (d *dispatcher) drain(ctx context.Context, untilSplit bool) bool {
	var stopped queue.Millis
	for {
		now := d.tasks.runResults()
		if untilSplit && slices.ContainsFunc(d.jobs.all, (*job).isSplit) {
			return true
		}
		d.settler.releaseWaiting(ctx)
		d.settler.flushAcks(ctx)
		if !d.view.gone && d.health.deferralUnsaved() {
			_ = d.lease.release(ctx, d.health.mergeInto) // publish a Retry-After now, not after the remaining calls; run retries on failure
		}
		d.settler.extend(ctx, now)
		d.cancels.check(ctx, now)
		d.settler.publishExpiry()
		d.reportSlowCalls(ctx)
		if d.tasks.pending == 0 {
			return false
		}
		if d.life.shuttingDown() {
			stopped = cmp.Or(stopped, now)
		}
		for _, j := range d.jobs.all {
			if stopped != 0 && now.Sub(stopped) >= d.service.stopGrace() && j.cancel != nil {
				j.cancel()
			}
		}
		select {
		case <-d.tasks.resultReady:
		case <-time.After(d.life.retryInterval()):
		}
	}
}
