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
	// maxAlone bounds the calls under way without a lease, each of which keeps a dispatcher waiting.
	maxAlone = 4
	// settleTime is what a dispatcher keeps of its time to settle its last calls.
	settleTime = 5 * time.Second
)

// dispatcher is one answer to an event.
type dispatcher struct {
	*Service
	id    meta.Version
	topic *pinned
	// stop and woken are nil unless it runs in Run. deadline is 0 unless its time is limited.
	stop, woken <-chan struct{}
	deadline    queue.Millis

	// These are as of loaded. A trigger that is gone or paused is not active.
	m            *topics.Map
	sub          *record.Subscription
	config       Config
	target       Target
	consumer     *consume.Service
	active, gone bool
	changesSeen  uint64

	state     *state
	leaseEnds queue.Millis
	health    record.TriggerHealth
	// called: it has made a call. quick: the last was a quickCall.
	called, quick bool
	// suspectSucceeded: the last call with suspects did. Before suspectsYieldUntil other messages are claimed first.
	suspectSucceeded   bool
	suspectsYieldUntil queue.Millis
	probation          probation
	// foreign are the live claims of earlier dispatchers, with their sizes. No call begins before they are counted.
	foreign map[queue.ClaimID]int
	counted bool

	heads  map[queue.SegmentID]*record.Head
	marked map[queue.SegmentID]bool
	supply supply
	// due is when there is something to do without a commit; 0 for never.
	due queue.Millis
	// nextDelayed is when the next delayed message is due, as of the last term's end.
	nextDelayed queue.Millis
	// When it last read the topic, wrote the state, read the heads, doubted the supply, counted claims, and saw a commit.
	loaded, saved, polled, looked, recounted, busy queue.Millis

	// jobs are claimed, and running of them are with the target. acks wait for a claim to carry them, until ackBy.
	jobs              []*job
	running, claiming int
	acks              []queue.Receipt
	ackBy             queue.Millis
	// released says that messages were given back; err is the store's last error, from failed; no claim has succeeded since failing.
	released        bool
	err             error
	failing, failed queue.Millis

	// pending counts the work in other goroutines, which rings bell when it has added to results.
	pending int
	bell    chan struct{}
	mu      sync.Mutex // guards results
	results []func()
}

func (s *Service) newDispatcher(e Event) *dispatcher {
	return &dispatcher{
		Service: s, id: meta.NewVersion(s.IDs), topic: &pinned{Service: s.Topics, event: e},
		marked: make(map[queue.SegmentID]bool), bell: make(chan struct{}, 1),
	}
}

// Dispatch sends a trigger's messages to its target until none waits or is due before the next tick. It returns at once if another
// dispatcher does, or the trigger is paused or gone. When a call would no longer fit before ctx's deadline it sends the event
// again, and finishes the calls under way.
//
// Errors: Invalid if not even a first call fits; the store's, and then the tick has another dispatcher go on.
func (s *Service) Dispatch(ctx context.Context, e Event) error {
	d := s.newDispatcher(e)
	if at, ok := ctx.Deadline(); ok {
		d.deadline = s.Clock.Millis().Add(time.Until(at))
	}
	return d.run(ctx)
}

func (d *dispatcher) run(ctx context.Context) error {
	changes, stopWatching := d.Waker.changes.watch(d.topic.event.TopicID)
	defer stopWatching()
	d.topic.changes = changes
	if err := d.load(ctx); err != nil || !d.active {
		return err
	}
	if d.late(d.loaded.Add(settleTime)) { // or it would hand over for ever
		return queue.Invalid("timeout", nil, "a call of %v does not fit into the dispatcher's %v", d.config.Timeout, d.deadline.Sub(d.loaded))
	}
	var err error
	more := d.alone(ctx)
	for {
		for more && err == nil {
			more, err = d.term(ctx)
		}
		d.released = false
		d.finish(ctx)
		if more = d.released && d.active; !more || err != nil || rung(d.stop) {
			break
		}
	}
	if sub := d.topic.last.Load().Subscriptions[d.sub.Name]; sub != nil && sub.Trigger != nil && sub.Trigger.ID != d.sub.Trigger.ID {
		d.Waker.wake(d.topic.event) // Run has given the new trigger's events to this dispatcher
	}
	if d.called && !d.gone && d.news() {
		err = cmp.Or(err, d.save(ctx, false))
	}
	return err
}

// late reports whether a call that began now might not be settled in time.
func (d *dispatcher) late(now queue.Millis) bool {
	return d.deadline != 0 && now.Add(d.config.Timeout+settleTime) > d.deadline
}

// alone begins the few calls that a quiet topic needs, without lease and marks, which would cost more than the messages. It reports
// whether there is more to do.
func (d *dispatcher) alone(ctx context.Context) (more bool) {
	if d.stop != nil || d.config.BatchWindow > 0 {
		return true
	}
	for range maxAlone {
		admitted := false
		got, err := d.consumer.ClaimIfQuiet(ctx, d.request(d.config.BatchSize), func(h *record.Head, claims, waiting int) bool {
			// The lease is read after the cursor: who takes it later either finds this claim, or has made it fail.
			admitted = h.AwakeUntil[d.sub.Trigger.ID] == 0 && claims+waiting <= min(d.config.Concurrency, maxAlone) &&
				(waiting == 0 || d.fetchState(ctx) == nil && d.state.Owner == 0 && d.health.Failures <= patience &&
					!deferred(&d.health, d.Clock.Millis()))
			return admitted
		})
		j := &job{subscription: d.sub.ID}
		refused := d.accept(ctx, j, got.Deliveries)
		if now := d.Clock.Millis(); len(j.messages) > 0 {
			if d.jobs = append(d.jobs, j); j.lapsing(now) || d.late(now) || now.Sub(d.loaded) > mapLife || !d.dropStale(ctx, j, now) {
				return true
			}
			d.call(ctx, j)
		}
		if !admitted || err != nil || refused {
			return true
		}
		if !got.More {
			return false
		}
	}
	return true
}

// term takes the lease, leads, and gives it up. It reports whether the last look has found more.
func (d *dispatcher) term(ctx context.Context) (more bool, _ error) {
	if d.late(d.Clock.Millis()) {
		d.Waker.wake(d.topic.event)
		return false, nil
	}
	if err := d.fetchState(ctx); err != nil {
		return false, err
	}
	if d.due = d.downUntil(d.Clock.Millis()); d.due != 0 {
		return false, d.renewMarks(ctx)
	}
	if err := d.save(ctx, true); err != nil {
		return false, err
	}
	err := d.lead(ctx)
	now := d.Clock.Millis()
	if d.rival(now) {
		d.due = d.state.Until
		return false, nil
	}
	d.giveBack(ctx)
	segments, until := slices.Sorted(maps.Keys(d.marked)), queue.Millis(0)
	if down := d.downUntil(now); d.active && down != 0 {
		segments, until, d.due = slices.Sorted(maps.Keys(d.heads)), min(down, now.Add(longestMark)), down
	} else if wait := d.probeWait(now); wait != 0 {
		d.due = wait
	}
	if err := cmp.Or(err, d.mark(ctx, segments, until), d.save(ctx, false)); err != nil || rung(d.stop) {
		return false, err
	}
	if d.late(now) {
		return true, nil
	}
	return d.lookAgain(ctx)
}

// lookAgain finds what came while marks or lease kept other dispatchers away.
func (d *dispatcher) lookAgain(ctx context.Context) (more bool, _ error) {
	if err := d.load(ctx); err != nil || !d.active {
		d.due = 0
		return false, err
	}
	now := d.Clock.Millis()
	if d.down(now) {
		return false, nil
	}
	// Delayed messages come first, as they move from there to the heads.
	_, next, err := d.Consume.Delay.Promote(ctx, d.m, now, 1)
	d.nextDelayed = next
	_, unread := d.poll(ctx)
	return !d.supply.dry || soon(next, now), cmp.Or(err, unread)
}

// finish waits for the calls under way and settles them.
func (d *dispatcher) finish(ctx context.Context) {
	var stopped queue.Millis
	for {
		now := d.collect()
		d.giveBack(ctx)
		d.acknowledge(ctx)
		if d.called && !d.gone && d.health.DeferredUntil > d.state.DeferredUntil {
			_ = d.save(ctx, false) // other dispatchers should not wait for the remaining calls to learn of it; run tries again
		}
		if d.extend(ctx, now); d.pending == 0 {
			return
		}
		if rung(d.stop) {
			stopped = cmp.Or(stopped, now)
		}
		for _, j := range d.jobs {
			if stopped != 0 && now.Sub(stopped) >= d.stopGrace() && j.cancel != nil {
				j.cancel()
			}
		}
		select {
		case <-d.bell:
		case <-time.After(lookEvery):
		}
	}
}

// spawn runs work in a goroutine, and what that returns in the loop.
func (d *dispatcher) spawn(work func() func()) {
	d.pending++
	go func() {
		d.Clock() // the simulator orders goroutines where they read the clock
		result := work()
		d.Clock()
		d.mu.Lock()
		defer d.mu.Unlock()
		d.results = append(d.results, result)
		ring(d.bell)
	}()
}

// collect runs what other goroutines have returned, and gives the time.
func (d *dispatcher) collect() queue.Millis {
	now := d.Clock.Millis()
	d.mu.Lock()
	results := d.results
	d.results = nil
	rung(d.bell)
	d.mu.Unlock()
	for _, result := range results {
		d.pending--
		result()
	}
	return now
}
