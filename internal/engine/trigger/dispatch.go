package trigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxLeaselessCalls bounds the calls in flight without a lease, each of which keeps a dispatcher waiting.
	maxLeaselessCalls = 4
	// settleTime is the time that a dispatcher reserves for settling its last calls.
	settleTime = 5 * time.Second
)

// dispatcher handles one Event: it claims a trigger's messages, calls the target and settles the messages.
type dispatcher struct {
	*Service
	id    meta.Version
	topic *pinnedTopic
	// stop and woken are nil unless Run started the dispatcher. deadline is 0 if there is no time limit.
	stop, woken <-chan struct{}
	deadline    queue.Millis

	// The topic and trigger as of loadedAt. A trigger that is gone or paused is not active.
	m            *topics.Map
	sub          *record.Subscription
	config       Config
	target       Target
	consumer     *consume.TriggerService
	active, gone bool
	changesSeen  uint64

	state     *state
	leaseEnds queue.Millis
	health    record.TriggerHealth
	// healthRecorded is set once the dispatcher has recorded a call or an undeliverable message in health. From then on
	// it keeps its own health instead of adopting the stored one.
	healthRecorded bool
	// lastCallQuick is set if the last call was shorter than quickCall.
	lastCallQuick bool
	// suspectSucceeded is set if the last call with suspects succeeded. Until suspectsYieldUntil, other messages are
	// claimed first.
	suspectSucceeded   bool
	suspectsYieldUntil queue.Millis
	probation          probation
	sweep              sweep
	neighbors          neighborhood
	// foreign holds the live claims of other dispatchers, with their message counts. The lease holder starts no call
	// until foreignCounted is set.
	foreign        map[queue.ClaimID]int
	foreignCounted bool

	heads   map[queue.SegmentID]*record.Head
	marked  map[queue.SegmentID]bool
	backlog backlogEstimate
	// due is when there is work to do even without a commit, or 0 for never.
	due queue.Millis
	// nextDelayed is when the next delayed message is due, as of the end of the last lease term.
	nextDelayed queue.Millis
	// neededToken is the time of a rate limit's token for which messages are known to wait.
	neededToken queue.Millis
	// When the dispatcher last read the topic, wrote the state, read the heads, invalidated the backlog estimate on
	// schedule, counted the foreign claims, and saw a commit.
	loadedAt, savedAt, polledAt, recheckedAt, countedAt, lastCommit queue.Millis

	// jobs holds all claimed messages. running counts the jobs in a call, claiming the claims in flight, and undoing the
	// releases in flight that undo a claim. acks wait until ackBy for a claim to piggyback on.
	jobs                       []*job
	running, claiming, undoing int
	acks                       []queue.Receipt
	ackBy                      queue.Millis
	// released is set when messages have been released. err is the last store error, which occurred at lastFailure. No
	// claim has succeeded since failingSince.
	released                  bool
	err                       error
	failingSince, lastFailure queue.Millis

	// pending counts the spawned goroutines. Each signals resultReady after it has appended to results.
	pending     int
	resultReady chan struct{}
	mu          sync.Mutex // guards results
	results     []func()
}

func (s *Service) newDispatcher(e Event) *dispatcher {
	return &dispatcher{
		Service: s, id: meta.NewVersion(s.IDs), topic: &pinnedTopic{Service: s.Topics, event: e},
		marked: make(map[queue.SegmentID]bool), resultReady: make(chan struct{}, 1),
	}
}

// Dispatch delivers a trigger's messages to its target until none is waiting or due before the next tick. It returns at
// once if another dispatcher holds the lease, or if the trigger is paused or gone. When a call would no longer fit
// before ctx's deadline, Dispatch sends the event again and finishes the calls in flight.
//
// It returns KindInvalid if not even the first call fits. After a store error, the next tick starts another dispatcher.
func (s *Service) Dispatch(ctx context.Context, e Event) error {
	d := s.newDispatcher(e)
	if at, ok := ctx.Deadline(); ok {
		d.deadline = s.Clock.Millis().Add(time.Until(at))
	}
	return d.run(ctx)
}

// run dispatches without the lease while the topic is quiet, and then in lease terms until no work is left.
func (d *dispatcher) run(ctx context.Context) error {
	changes, stopWatching := d.Waker.changes.watch(d.topic.event.TopicID)
	defer stopWatching()
	d.topic.changes = changes
	if err := d.load(ctx); err != nil || !d.active {
		return err
	}
	if d.outOfTime(d.loadedAt.Add(settleTime)) { // otherwise the dispatchers would hand over forever
		return queue.Invalid("timeout", nil, "a call of %v does not fit into the dispatcher's %v", d.config.Timeout, d.deadline.Sub(d.loadedAt))
	}
	var err error
	more := d.dispatchWithoutLease(ctx) || d.drain(ctx, true) || d.released
	for {
		for more && err == nil {
			more, err = d.runTerm(ctx)
		}
		d.released = false
		d.drain(ctx, false)
		more = d.released && d.active
		if !more || err != nil || signaled(d.stop) {
			break
		}
	}
	if sub := d.topic.last.Load().Subscriptions[d.sub.Name]; sub != nil && sub.Trigger != nil && sub.Trigger.ID != d.sub.Trigger.ID {
		d.Waker.wake(d.topic.event) // the trigger was recreated, and Run has routed its events to this dispatcher
	}
	if d.healthRecorded && !d.gone && d.healthChanged() {
		err = cmp.Or(err, d.saveState(ctx, false))
	}
	return err
}

// outOfTime reports whether a call that starts now might not be settled before the deadline.
func (d *dispatcher) outOfTime(now queue.Millis) bool {
	return d.deadline != 0 && now.Add(d.config.Timeout+settleTime) > d.deadline
}

// dispatchWithoutLease starts the few calls that a quiet topic needs. It skips the lease and the marks, which would
// cost more than the messages. It reports whether there is more to do.
func (d *dispatcher) dispatchWithoutLease(ctx context.Context) (more bool) {
	if d.stop != nil || d.config.BatchWindow > 0 {
		return true
	}
	for range maxLeaselessCalls {
		admitted := false
		got, err := d.consumer.ClaimIfQuiet(ctx, d.claimRequest(d.config.BatchSize), func(h *record.Head, claims, waiting int) bool {
			// Read the lease after the cursor: a dispatcher that takes the lease later either finds this claim or has
			// caused it to conflict.
			admitted = h.AwakeUntil[d.sub.Trigger.ID] == 0 && claims+waiting <= min(d.config.Concurrency, maxLeaselessCalls) &&
				(waiting == 0 || d.fetchState(ctx) == nil && d.state.Owner == 0 && d.health.Failures <= toleratedFailures &&
					!retryAfterActive(&d.health, d.Clock.Millis()))
			return admitted
		})
		j := &job{subscription: d.sub.ID}
		released := d.addDeliveries(ctx, j, got.Deliveries)
		if now := d.Clock.Millis(); len(j.messages) > 0 {
			d.jobs = append(d.jobs, j)
			if j.claimExpiring(now) || d.outOfTime(now) || now.Sub(d.loadedAt) > maxMapAge || !d.dropStale(ctx, j, now) {
				return true
			}
			d.startCall(ctx, j)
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
	if d.outOfTime(d.Clock.Millis()) {
		d.Waker.wake(d.topic.event)
		return false, nil
	}
	if err := d.fetchState(ctx); err != nil {
		return false, err
	}
	d.due = d.downUntil(d.Clock.Millis())
	if d.due != 0 {
		return false, d.renewMarks(ctx)
	}
	if err := d.saveState(ctx, true); err != nil {
		return false, err
	}
	err := d.lead(ctx)
	now := d.Clock.Millis()
	if d.leasedByOther(now) {
		d.due = d.state.Until
		return false, nil
	}
	d.releaseWaiting(ctx)
	segments, until := slices.Sorted(maps.Keys(d.marked)), queue.Millis(0)
	if down := d.downUntil(now); d.active && down != 0 {
		segments, until, d.due = slices.Sorted(maps.Keys(d.heads)), min(down, now.Add(maxMarkDuration)), down
	} else if wait := d.probeWait(now); wait != 0 {
		d.due = wait
	}
	if err := cmp.Or(err, d.mark(ctx, segments, until), d.saveState(ctx, false)); err != nil || signaled(d.stop) {
		return false, err
	}
	if d.outOfTime(now) {
		return true, nil
	}
	return d.finalPoll(ctx)
}

// finalPoll checks for messages that arrived while the marks or the lease kept other dispatchers away.
func (d *dispatcher) finalPoll(ctx context.Context) (more bool, _ error) {
	if err := d.load(ctx); err != nil || !d.active {
		d.due = 0
		return false, err
	}
	now := d.Clock.Millis()
	if d.down(now) {
		return false, nil
	}
	// Check the delayed messages first, because promotion moves them to the heads.
	_, next, err := d.Consume.Delay.Promote(ctx, d.m, now, 1)
	d.nextDelayed = next
	_, pollErr := d.poll(ctx)
	return !d.backlog.empty || beforeNextTick(next, now), cmp.Or(err, pollErr)
}

// drain waits for the calls in flight and settles them. With untilSplit, it returns true as soon as a failed batch waits
// to be delivered in parts, which needs the lease.
func (d *dispatcher) drain(ctx context.Context, untilSplit bool) bool {
	var stopped queue.Millis
	for {
		now := d.runResults()
		if untilSplit && slices.ContainsFunc(d.jobs, (*job).isSplit) {
			return true
		}
		d.releaseWaiting(ctx)
		d.flushAcks(ctx)
		if d.healthRecorded && !d.gone && d.health.DeferredUntil > d.state.DeferredUntil {
			_ = d.saveState(ctx, false) // publish a Retry-After now, not after the remaining calls; run retries on failure
		}
		d.extend(ctx, now)
		if d.pending == 0 {
			return false
		}
		if signaled(d.stop) {
			stopped = cmp.Or(stopped, now)
		}
		for _, j := range d.jobs {
			if stopped != 0 && now.Sub(stopped) >= d.stopGrace() && j.cancel != nil {
				j.cancel()
			}
		}
		select {
		case <-d.resultReady:
		case <-time.After(recheckInterval):
		}
	}
}

// spawn runs work in a new goroutine. The dispatcher's loop later runs the function that work returns.
func (d *dispatcher) spawn(work func() func()) {
	d.pending++
	go func() {
		d.Clock() // the simulator orders goroutines where they read the clock
		result := work()
		d.Clock()
		d.mu.Lock()
		defer d.mu.Unlock()
		d.results = append(d.results, result)
		notify(d.resultReady)
	}()
}

// runResults runs the functions that spawned goroutines have returned, and returns the time at which it started.
func (d *dispatcher) runResults() queue.Millis {
	now := d.Clock.Millis()
	d.mu.Lock()
	results := d.results
	d.results = nil
	signaled(d.resultReady)
	d.mu.Unlock()
	for _, result := range results {
		d.pending--
		result()
	}
	return now
}
