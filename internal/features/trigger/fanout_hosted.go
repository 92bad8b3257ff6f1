package trigger

import (
	"cmp"
	"context"
	"maps"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxIdleRuns bounds how often a subscriber's dispatcher is started while nothing changes, so that a cursor which never
// settles cannot keep a function running.
const maxIdleRuns = 3

// hostedDispatchers runs an ordinary dispatcher, in a goroutine, for each subscriber that has work outside the cursor groups.
// Only the loop of its fanOut may use it.
type hostedDispatchers struct {
	service *Service
	event   Event
	billed  bool
	host    *host
	// lease is that of the fanOut.
	lease *lease
	tasks *taskRunner

	// byTrigger is keyed by the trigger's ID, because a dispatcher follows its subscription through a seek.
	byTrigger map[string]*hostedState
	// changes counts the commits and other events after which a subscriber may have new work. The last was at changedAt.
	changes   int
	changedAt queue.Millis
	// returned is set when a dispatcher returns. due is the earliest time to which a request was deferred, or 0.
	returned bool
	due      queue.Millis
	// err is the first error of a dispatcher in a function, which reports it as its own.
	err error
}

// hostedState describes the last dispatcher of a subscriber.
type hostedState struct {
	running bool
	// runs counts the dispatchers that were started while hostedDispatchers.changes had this value.
	runs, changes int
	// due is when the dispatcher wanted to run again. New messages start it earlier, but not before notBefore.
	due, notBefore queue.Millis
	// caughtUp is set if it returned with nothing left to wait for.
	caughtUp bool
	// leftAt is the message that the subscriber last left a group for.
	leftAt   queue.MessageID
	restarts restartPolicy
}

func (s *Service) newHostedDispatchers(e Event, topic *pinnedTopic, life lifetime, lease *lease, tasks *taskRunner) *hostedDispatchers {
	return &hostedDispatchers{
		service: s, event: e, billed: life.billed(), lease: lease, tasks: tasks, byTrigger: make(map[string]*hostedState),
		host: s.newHost(topic, life, canShare),
	}
}

func (h *hostedDispatchers) isRunning(sub *subscriber) bool {
	state := h.byTrigger[sub.Trigger.ID]
	return state != nil && state.running
}

func (h *hostedDispatchers) stateOf(sub *subscriber) *hostedState {
	if h.byTrigger[sub.Trigger.ID] == nil {
		h.byTrigger[sub.Trigger.ID] = &hostedState{}
	}
	return h.byTrigger[sub.Trigger.ID]
}

// keepOnly forgets the subscribers that are gone.
func (h *hostedDispatchers) keepOnly(set *subscriberSet) {
	current := make(map[string]bool, len(set.byID))
	for _, sub := range set.byID {
		current[sub.Trigger.ID] = true
	}
	maps.DeleteFunc(h.byTrigger, func(id string, state *hostedState) bool { return !state.running && !current[id] })
}

func (h *hostedDispatchers) noteChange() {
	h.changes++
	h.changedAt = h.service.Clock.Millis()
}

// poll reports whether the subscribers' cursors must be read again, which repeats the requests that were deferred.
func (h *hostedDispatchers) poll(now queue.Millis) bool {
	missedTick := elapsed(h.changedAt, horizon, now) // its event has found the lease taken
	if missedTick {
		h.noteChange()
	}
	if !missedTick && !h.returned && (h.due == 0 || now < h.due) {
		return false
	}
	h.returned, h.due = false, 0
	return true
}

// dueSoon reports whether a deferred request is worth waiting for, such as one that has found its lease taken.
func (h *hostedDispatchers) dueSoon(now queue.Millis) bool {
	return h.due != 0 && h.due.Sub(now) <= leaseDuration
}

// takeOver starts the dispatcher of a subscriber that has left a group before the given message.
func (h *hostedDispatchers) takeOver(ctx context.Context, sub *subscriber, at queue.MessageID) {
	*h.stateOf(sub) = hostedState{leftAt: at, running: h.isRunning(sub)} // it may have just left another segment's group
	h.request(ctx, sub)
}

// request starts the dispatcher of a subscriber with unfinished messages, unless the last one has shown that they must wait.
func (h *hostedDispatchers) request(ctx context.Context, sub *subscriber) {
	state := h.stateOf(sub)
	if state.running {
		return
	}
	if state.changes != h.changes {
		state.changes, state.runs, state.due = h.changes, 0, 0
	}
	switch at := max(state.due, state.notBefore); {
	case state.runs >= maxIdleRuns && (h.billed || state.due == 0):
	case at > h.service.Clock.Millis():
		h.due = queue.Earlier(h.due, at)
	case !h.lease.held(): // the holder would otherwise find the subscriber's lease taken, and wait for it to expire
		h.due = h.service.Clock.Millis()
	default:
		h.start(ctx, sub.Name, state)
	}
}

func (h *hostedDispatchers) start(ctx context.Context, subscription string, state *hostedState) {
	e := h.event
	e.Subscription = subscription
	state.running = true
	state.runs++
	h.tasks.spawn(func() func() {
		due, err := h.service.runHosted(ctx, e, h.host)
		return func() {
			now := h.service.Clock.Millis()
			h.returned = true
			state.running, state.due, state.caughtUp = false, due, due == 0 && err == nil
			switch {
			case err != nil && h.billed: // the next commit or tick tries again
				h.err = cmp.Or(h.err, err)
				state.runs, state.notBefore = maxIdleRuns, now.Add(restartDelay)
			case err != nil:
				state.due = state.restarts.afterFailure(h.service, e, err)
				state.notBefore = state.due
			case due != 0:
				state.notBefore = now.Add(recheckInterval)
			}
		}
	})
}
